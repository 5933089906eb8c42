//! AWS's error objects for a Lambda function that failed outside its handler: it did not initialise, or its runtime exited.
//!
//! On AWS such a call succeeds, with a function error. Clients repeat a call that fails with 5xx, and would run the handler again.

use std::fmt::Display;

use serde_json::json;

use crate::execution::Trouble;
use crate::{Component, ErrorCode, Reason};

const EXIT_ERROR: &str = "Runtime.ExitError";

/// The error object, in JSON, for the failure of a function with the contract `lambda`; `None` for other kinds of failures.
pub fn to_object(error: &Trouble, id: impl Display) -> Option<String> {
    let is = |code: ErrorCode| error.code == code.as_str();
    let has_answer = error.status.is_some();
    let is_lost = is(ErrorCode::FunctionFailed)
        || is(ErrorCode::Interrupted)
        || is(ErrorCode::MalformedAnswer);
    // A failed start has a response only if the function caused it. The response is its error object, or else a
    // description of the cause.
    let (error_type, message) = if is(ErrorCode::StartFailed) && has_answer {
        if error.answer.starts_with('{') {
            return Some(error.answer.clone());
        }
        classify_start(error.reason, &error.answer)
    } else if is_lost && !has_answer && error.component == Component::Function.to_string() {
        classify_exit(&error.message)?
    } else {
        return None;
    };
    let message = format!("RequestId: {id} Error: {message}");
    Some(json!({"errorType": error_type, "errorMessage": message}).to_string())
}

fn classify_start(reason: Option<Reason>, cause: &str) -> (&'static str, String) {
    classify_exit(cause).unwrap_or_else(|| {
        let error_type = match reason {
            Some(Reason::InitTimeout) => "Sandbox.Timedout",
            Some(Reason::ExtensionInitFailed) => "Extension.InitError",
            _ => "Runtime.Unknown",
        };
        (error_type, cause.to_owned())
    })
}

/// Reads the cause from its description. The texts for exit codes are AWS's.
fn classify_exit(cause: &str) -> Option<(&'static str, String)> {
    for (mark, error_type) in [
        ("(Extension.Crash)", "Extension.Crash"),
        ("over limits.memoryMb", "Runtime.OutOfMemory"),
        ("out of disk space", EXIT_ERROR),
    ] {
        if cause.contains(mark) {
            return Some((error_type, cause.to_owned()));
        }
    }
    let (_, rest) = cause.split_once("exit code ")?;
    let digits = rest.split(|c: char| !c.is_ascii_digit()).next()?;
    let message = match digits.parse::<u8>().ok()? {
        0 => "Runtime exited without providing a reason".to_owned(),
        code => match signal_name(code) {
            Some(name) => format!("Runtime exited with error: signal: {name}"),
            None => format!("Runtime exited with error: exit status {code}"),
        },
    };
    Some((EXIT_ERROR, message))
}

/// AWS's name of the signal that an exit code stands for. As in a shell, the code is 128 plus the signal's number.
fn signal_name(exit_code: u8) -> Option<&'static str> {
    match exit_code.checked_sub(128)? {
        4 => Some("illegal instruction"),
        6 => Some("aborted"),
        7 => Some("bus error"),
        8 => Some("floating point exception"),
        9 => Some("killed"),
        11 => Some("segmentation fault"),
        15 => Some("terminated"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::{Effect, Failure, FailureResponse};

    fn of_run(code: ErrorCode, message: &str) -> Failure {
        Failure::new(code, Component::Function, Effect::Interrupted, message)
    }

    fn of_start(said: Option<&str>) -> Failure {
        let answered = said.map(|said| FailureResponse {
            status: 500,
            said: said.to_owned(),
            retry_after_ms: None,
        });
        let code = ErrorCode::StartFailed;
        let message = "its output has exit code 9";
        Failure {
            answered: answered.map(Box::new),
            ..Failure::new(code, Component::Provider, Effect::Refused, message)
        }
    }

    fn object(failure: &Failure) -> Option<Value> {
        let text = to_object(&failure.into(), "id")?;
        Some(serde_json::from_str(&text).unwrap())
    }

    #[test]
    fn failures_of_the_runtime_have_aws_error_types() {
        let start = |said| of_start(Some(said));
        let died = |message| of_run(ErrorCode::FunctionFailed, message);
        let lost = |message| of_run(ErrorCode::Interrupted, message);
        for (failure, expected) in [
            (start(r#"{"errorType":"KeyError"}"#), "KeyError"),
            (start("exit code 127"), EXIT_ERROR),
            (start("it did not ask in time"), "Runtime.Unknown"),
            (start("a exited (Extension.Crash)"), "Extension.Crash"),
            (
                start("slow").with_reason(Reason::InitTimeout),
                "Sandbox.Timedout",
            ),
            (
                start("no").with_reason(Reason::ExtensionInitFailed),
                "Extension.InitError",
            ),
            (died("ended with exit code 3"), EXIT_ERROR),
            (died("over limits.memoryMb of 9 MiB"), "Runtime.OutOfMemory"),
            (lost("ended with exit code 137"), EXIT_ERROR),
        ] {
            assert_eq!(object(&failure).unwrap()["errorType"], expected);
        }
        assert_eq!(
            object(&lost("ended with exit code 0")).unwrap()["errorMessage"],
            "RequestId: id Error: Runtime exited without providing a reason"
        );
    }

    #[test]
    fn runtime_that_a_signal_ended_is_reported_with_its_name() {
        for (code, expected) in [
            (9, "exit status 9"),
            (128, "exit status 128"),
            (137, "signal: killed"),
            (139, "signal: segmentation fault"),
            (255, "exit status 255"),
        ] {
            let cause = format!("ended with exit code {code}");
            assert_eq!(
                object(&of_run(ErrorCode::Interrupted, &cause)).unwrap()["errorMessage"],
                format!("RequestId: id Error: Runtime exited with error: {expected}")
            );
        }
    }

    #[test]
    fn failures_of_the_node_are_no_function_errors() {
        assert_eq!(object(&of_start(None)), None);
        for message in ["the instance was stopped", "ended with exit code -1"] {
            assert_eq!(object(&of_run(ErrorCode::Interrupted, message)), None);
        }
    }
}
