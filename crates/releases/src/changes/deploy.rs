//! Creates or replaces a single function, with a check. This is what `hearth up` does outside an application.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use catalog::replacement::{Replacement, ReplacementError};
use catalog::{Error, WrittenRecord};
use protocol::api::CheckResult;
use protocol::application::VersionCheck;
use protocol::event::is_json;
use protocol::hint::START_FAILED;
use protocol::invocation::Body;
use protocol::time::duration_ms;
use protocol::{Component, Effect, ErrorCode, Failure, Function, NodeId, Reason, Reply, Workload};
use serde_json::value::{RawValue, to_raw_value};
use support::clock::now_ms;
use tokio::time::Instant;

use super::workflow_check::WorkflowCheck;
use super::{Change, ChangeMode, ChangeService, FunctionUpdate};
use crate::node::UnstoredRecord;
use crate::node_verifier::{FailedCheck, NodeVerifier};
use crate::{Candidate, can_start_idle};

/// A record with its check. The check comes before the record is stored, unless the function is new or cannot run twice.
#[derive(Debug)]
pub struct FunctionDeploy {
    update: FunctionUpdate,
    check: VersionCheck,
    payload_text: Option<Bytes>,
    must_be_new: bool,
    /// Whether the new record's instances differ from the old ones.
    has_new_key: bool,
    began: Instant,
    began_ms: u64,
    result: Option<CheckResult>,
}

/// Whether the record is stored when it is checked.
enum Stage {
    /// The node has the standby instance.
    Unstored(Option<NodeId>),
    Stored {
        is_new: bool,
    },
}

impl FunctionDeploy {
    /// With `must_be_new`, the deploy fails if the function exists.
    pub fn new(update: FunctionUpdate, check: VersionCheck, must_be_new: bool) -> Self {
        Self {
            update,
            check,
            payload_text: None,
            must_be_new,
            has_new_key: false,
            began: Instant::now(),
            began_ms: now_ms(),
            result: None,
        }
    }

    /// Makes the check send this text as its payload. The parsed value has rounded numbers and sorted keys.
    pub fn with_payload_text(mut self, text: Option<Bytes>) -> Self {
        self.payload_text = text;
        self
    }

    /// The record, if it can be checked while the old one serves.
    fn unstored(&self) -> Option<Arc<Function>> {
        let after = &self.update.preview.as_ref()?.after;
        (!Workload::of(after).is_resident()).then(|| Arc::clone(after))
    }
}

impl Change for FunctionDeploy {
    type Stored = (WrittenRecord<Function>, CheckResult);

    async fn validate(&self, service: &ChangeService) -> Result<(), Error> {
        self.update.validate(service).await
    }

    async fn replacements(&mut self, service: &ChangeService) -> Result<Vec<Replacement>, Error> {
        if self.must_be_new {
            return Ok(Vec::new());
        }
        let Some(mut replacement) = self.update.plan(service).await? else {
            return Ok(Vec::new());
        };
        let function = &replacement.function;
        // The workflows of a paused function do not run.
        if function.is_durable() && function.is_paused() {
            self.check = VersionCheck::Starts;
        }
        let key = service
            .catalog()
            .registry()
            .load()
            .preview(function, &[])
            .key;
        self.has_new_key = replacement.replaces != [key];
        replacement.is_required = self.has_new_key
            && can_start_idle(function)
            && workflow_payload(function, &self.check).is_none();
        Ok(vec![replacement])
    }

    async fn explain(&self, service: &ChangeService, error: ReplacementError) -> Failure {
        let message = error.to_string();
        let failed = FailedCheck::from(Failure {
            message,
            ..error.failure
        });
        let verifier = NodeVerifier::new(service, ChangeMode::Graceful);
        let function = &self.update.function;
        rejection(
            verifier
                .add_output(failed, function, None, self.began_ms)
                .await,
        )
    }

    async fn check(&mut self, service: &ChangeService, node: Option<NodeId>) -> Result<(), Error> {
        let Some(function) = self.unstored() else {
            return Ok(());
        };
        // An unchanged program is called like any other, so that a deploy is no way around the limits on calls.
        let stage = if self.has_new_key {
            Stage::Unstored(node)
        } else {
            Stage::Stored { is_new: false }
        };
        let text = self.payload_text.clone();
        let checked = run_check(service, function, &self.check, text, stage, self.began_ms).await;
        let result = checked.map_err(|failed| Error::Application(rejection(failed)))?;
        self.result = Some(result);
        Ok(())
    }

    async fn store(self, service: &ChangeService, _: bool) -> Result<Self::Stored, Error> {
        let catalog = service.catalog();
        let update = self.update;
        let is_new = self.must_be_new || (update.preview.is_none() && update.expected.is_none());
        let stored = if is_new {
            Box::pin(catalog.create(update.function)).await?
        } else {
            Box::pin(update.store(service, self.result.is_some())).await?
        };
        let mut result = if let Some(result) = self.result {
            result
        } else {
            let function = Arc::clone(&stored.record);
            let stage = Stage::Stored { is_new };
            let text = self.payload_text;
            let checked =
                run_check(service, function, &self.check, text, stage, self.began_ms).await;
            checked.unwrap_or_else(|failed| CheckResult {
                error: Some(with_output(failed).message),
                ..CheckResult::default()
            })
        };
        result.duration_ms = duration_ms(self.began.elapsed());
        Ok((WrittenRecord { stored, is_new }, result))
    }
}

impl fmt::Display for FunctionDeploy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.update, f)
    }
}

async fn run_check(
    service: &ChangeService,
    function: Arc<Function>,
    check: &VersionCheck,
    payload_text: Option<Bytes>,
    stage: Stage,
    since_ms: u64,
) -> Result<CheckResult, FailedCheck> {
    let verifier = NodeVerifier::new(service, ChangeMode::Graceful);
    if let Some(payload) = workflow_payload(&function, check) {
        let workflow = WorkflowCheck {
            service: service.clone(),
            function: Arc::clone(&function),
            payload: payload_text.unwrap_or_else(|| payload.to_string().into()),
            is_stored: matches!(stage, Stage::Stored { .. }),
            keeps_running: matches!(stage, Stage::Stored { is_new: true }),
        };
        return match workflow.run().await {
            Ok(execution) => Ok(CheckResult {
                execution: Some(execution),
                ..CheckResult::default()
            }),
            Err(failure) => {
                let failed = verifier.add_output(failure.into(), &function, None, since_ms);
                Err(failed.await)
            }
        };
    }
    if *check == VersionCheck::Starts && !can_start_idle(&function) {
        return Ok(CheckResult::default());
    }
    let candidate = Candidate {
        function: Function::clone(&function),
        release: None,
        check: check.clone(),
        payload_text,
        accepts_any_status: false,
        host: None,
        unstored: match stage {
            Stage::Unstored(node) => Some(UnstoredRecord { function, node }),
            Stage::Stored { .. } => None,
        },
    };
    let passed = Box::pin(verifier.run_check(&candidate, since_ms)).await?;
    let mut result = CheckResult {
        node: passed.node,
        ..CheckResult::default()
    };
    match check {
        VersionCheck::Health(_) | VersionCheck::Responds(_) => {
            result.status = Some(passed.reply.status);
        }
        VersionCheck::Invoke(_) => result.result = Some(invocation_result(&passed.reply)?),
        VersionCheck::Starts => {}
    }
    Ok(result)
}

/// The input of the workflow that checks a durable function, if its check is one.
fn workflow_payload<'a>(
    function: &Function,
    check: &'a VersionCheck,
) -> Option<&'a serde_json::Value> {
    match check {
        VersionCheck::Invoke(payload) if function.is_durable() => Some(payload),
        _ => None,
    }
}

/// Converts a reply to JSON. Like `POST /invoke`, this fails if the reply wrongly claims to be JSON.
fn invocation_result(reply: &Reply) -> Result<Box<RawValue>, Failure> {
    let result = match &reply.body {
        Body::Whole(body) if !body.is_empty() => {
            if reply.content_type.as_deref().is_some_and(is_json) {
                serde_json::from_slice(body)
            } else {
                to_raw_value(&String::from_utf8_lossy(body))
            }
        }
        _ => to_raw_value(&()),
    };
    result.map_err(|error| {
        Failure::new(
            ErrorCode::MalformedAnswer,
            Component::Function,
            Effect::Finished,
            format!("the new version responded with invalid JSON: {error}"),
        )
    })
}

fn rejection(failed: FailedCheck) -> Failure {
    let mut failure = with_output(failed);
    failure.message = format!("nothing was changed, because {}", failure.message);
    failure.with_reason(Reason::CheckFailed)
}

/// Appends the output to the message, except for the lines that a message about a crash already quotes.
fn with_output(failed: FailedCheck) -> Failure {
    let mut failure = failed.failure;
    let output = failed.output.unwrap_or_default();
    let is_quoted = |line: &str| {
        let mut quoted = failure.message.lines();
        // The node's own line about a failed start repeats the cause.
        (line.starts_with(START_FAILED) && failure.message.contains(line))
            || quoted.any(|quoted| quoted.trim_end().ends_with(line.trim()))
    };
    let new: Vec<_> = output.lines().filter(|line| !is_quoted(line)).collect();
    if !new.is_empty() {
        failure.message = format!("{}\nlast output:\n{}", failure.message, new.join("\n"));
    }
    failure
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn result_keeps_json_as_it_is_and_quotes_other_responses() {
        let json = "application/json";
        let object = r#"{"b":12345678901234567890123,"a":1.0}"#;
        for (content_type, body, expected) in [
            (json, object, Some(object)),
            (json, "", Some("null")),
            (json, "{", None),
            ("text/plain", "{", Some(r#""{""#)),
        ] {
            let reply = Reply {
                content_type: Some(content_type.into()),
                body: Body::Whole(body.into()),
                ..Reply::default()
            };
            let result = invocation_result(&reply).ok();
            assert_eq!(result.as_deref().map(RawValue::get), expected, "{body}");
        }
    }

    #[test]
    fn cause_of_a_failed_start_is_not_repeated() {
        let message = format!("{START_FAILED}exit code 1: b");
        let code = ErrorCode::StartFailed;
        let failed = FailedCheck {
            failure: Failure::new(code, Component::Provider, Effect::Refused, message.clone()),
            output: Some(format!("b\n{START_FAILED}exit code 1")),
        };
        assert_eq!(with_output(failed).message, message);
    }

    #[test]
    fn output_is_appended_unless_the_message_quotes_it() {
        for (output, expected) in [
            (None, "exit code 1: b"),
            (Some("b"), "exit code 1: b"),
            (Some("a\nb"), "exit code 1: b\nlast output:\na"),
        ] {
            let code = ErrorCode::StartFailed;
            let message = "exit code 1: b";
            let failed = FailedCheck {
                failure: Failure::new(code, Component::Provider, Effect::Refused, message),
                output: output.map(str::to_owned),
            };
            assert_eq!(with_output(failed).message, expected);
        }
    }
}
