//! The statuses, messages and headers of errors.

use super::*;

fn check(code: ErrorCode, effect: Effect, expected: u16) {
    let error = Error::from(Failure::new(code, Component::Peer, effect, "why"));
    assert_eq!(error.status.as_u16(), expected, "{code} {effect:?}");
}

#[test]
fn every_code_has_its_status() {
    check(ErrorCode::InvalidRequest, Effect::Refused, 400);
    check(ErrorCode::FunctionNotFound, Effect::Refused, 404);
    check(ErrorCode::PayloadTooLarge, Effect::Refused, 413);
    check(ErrorCode::PayloadTooLarge, Effect::Finished, 502);
    check(ErrorCode::FunctionBusy, Effect::Refused, 429);
    check(ErrorCode::Overloaded, Effect::Refused, 503);
    check(ErrorCode::Draining, Effect::Refused, 503);
    check(ErrorCode::EngineUnavailable, Effect::Refused, 503);
    check(ErrorCode::FunctionFailed, Effect::Finished, 502);
    check(ErrorCode::MalformedAnswer, Effect::Finished, 502);
    check(ErrorCode::StartFailed, Effect::Refused, 502);
    check(ErrorCode::Unreachable, Effect::Refused, 502);
    check(ErrorCode::Interrupted, Effect::Interrupted, 502);
    check(ErrorCode::DeadlineExceeded, Effect::Interrupted, 504);
    check(ErrorCode::Internal, Effect::Refused, 500);
}

fn message(code: ErrorCode, effect: Effect, message: &str) -> String {
    Error::from(Failure::new(code, Component::Peer, effect, message)).functions_message()
}

#[test]
fn interrupted_message_says_once_that_function_may_have_run() {
    assert_eq!(
        message(
            ErrorCode::Interrupted,
            Effect::Interrupted,
            "node n2 was lost"
        ),
        "node n2 was lost; the function may have run"
    );
    let complete = "node n2 was lost, the function may have run";
    assert_eq!(
        message(ErrorCode::Interrupted, Effect::Interrupted, complete),
        complete
    );
    assert_eq!(
        message(ErrorCode::FunctionFailed, Effect::Finished, "exit code 1"),
        "exit code 1"
    );
}

/// docs/internals/event-gateway.md, section 7: three errors of AWS have messages of their own; other causes are not sent to the client.
#[test]
fn unknown_aws_credentials_are_reported_to_client() {
    let message = |said: &str, component| {
        let code = ErrorCode::Unreachable;
        let effect = Effect::Refused;
        let answered = protocol::FailureResponse {
            status: 403,
            said: said.to_owned(),
            retry_after_ms: None,
        };
        let failure = Failure {
            answered: Some(Box::new(answered)),
            ..Failure::new(code, component, effect, "AWS Lambda, function f in eu: why")
        };
        let failed = FailedInvocation {
            failure,
            is_forwarded: false,
            phases: protocol::Phases::default(),
            rate_limit_status: None,
        };
        let error = Error::function_call(failed);
        assert_eq!(error.status, StatusCode::INTERNAL_SERVER_ERROR);
        error.failure.message
    };
    for code in [
        "AccessDeniedException",
        "UnrecognizedClientException",
        "ExpiredTokenException",
    ] {
        let said = format!("{code}: for people");
        let expected = format!("Function call failed with {code}. ");
        let text = message(&said, Component::Provider);
        assert!(text.starts_with(&expected), "{text}");
        assert!(!text.contains("for people"), "{text}");
        assert_eq!(message(&said, Component::Function), CALL_FAILED);
    }
    let other = message("ResourceNotFoundException: no", Component::Provider);
    assert_eq!(other, CALL_FAILED);
}

#[test]
fn expired_aws_token_is_reported_to_client() {
    let message =
        "the call was not accepted: AWS Lambda, function f in eu: ExpiredTokenException: why";
    let code = ErrorCode::Unreachable;
    let component = Component::Provider;
    let failure = Failure::new(code, component, Effect::Refused, message);
    let text = call_failed(&failure);
    assert!(text.contains("ExpiredTokenException"), "{text}");
}

#[test]
fn retry_after_is_whole_seconds_and_never_zero() {
    let error = |code| Failure::new(code, Component::Peer, Effect::Refused, "why");
    let seconds = |failure: Failure| Error::from(failure).retry_after_seconds();
    assert_eq!(seconds(error(ErrorCode::Overloaded)), Some(1));
    assert_eq!(
        seconds(error(ErrorCode::FunctionBusy).retry_after_ms(2_001)),
        Some(3)
    );
    assert_eq!(
        seconds(error(ErrorCode::FunctionBusy).retry_after_ms(0)),
        Some(1)
    );
    assert_eq!(seconds(error(ErrorCode::Unreachable)), None);
    assert_eq!(
        seconds(error(ErrorCode::Unreachable).retry_after_ms(5_000)),
        Some(5)
    );
}

#[test]
fn reason_and_field_are_in_all_headers_but_only_in_our_own_body() {
    let failure = Failure::new(
        ErrorCode::Conflict,
        Component::Gateway,
        Effect::Refused,
        "why",
    );
    let plain = Error::from(failure.clone());
    let error = Error::from(
        failure
            .with_reason(Reason::HostTaken)
            .with_field("domains[0].\r\né"),
    );
    let id = "i".parse().unwrap();
    for format in [
        ErrorFormat::Functions,
        ErrorFormat::EventGateway,
        ErrorFormat::Aws,
    ] {
        let response = error.answer(format, &id, "n1");
        let plain_response = plain.answer(format, &id, "n1");
        for (name, value) in [
            ("x-hearth-reason", "host_taken"),
            ("x-hearth-field", "domains[0]"),
        ] {
            assert_eq!(response.headers()[name], value);
            assert!(!plain_response.headers().contains_key(name));
            assert!(!error.answer_visitor(&id).headers().contains_key(name));
            assert!(headers::EXPOSED.split(", ").any(|exposed| exposed == name));
        }
        let body = |error: &Error| -> serde_json::Value {
            serde_json::from_slice(&error.body(format, &id, "n1")).unwrap()
        };
        let mut expected = body(&plain);
        if format == ErrorFormat::Functions {
            expected["reason"] = "host_taken".into();
            expected["field"] = "domains[0]".into();
        }
        assert_eq!(body(&error), expected);
    }
}
