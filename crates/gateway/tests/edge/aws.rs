//! AWS Lambda's API at the edge: which callers are accepted, and how failed calls are reported.

use std::sync::Arc;

use catalog::Registry;
use catalog::testing::registry;
use protocol::{Component, Effect, ErrorCode, Function};
use serde_json::json;

use crate::support::{Answer, Call, Sandbox, failed, replied};

const INVOKE: &str = "/2015-03-31/functions/hello/invocations";

/// An edge whose node has the function `hello`.
fn sandbox() -> Sandbox {
    let sandbox = Sandbox::start();
    let record = br#"{"functionId":"hello","type":"http","provider":{"url":"http://a.example/b"}}"#;
    let hello = Function::parse("default", None, record).unwrap();
    let known: Registry = registry([hello], []);
    *sandbox.node.registry.lock() = Arc::new(known);
    sandbox
}

async fn send(sandbox: &Sandbox, call: Call) -> Answer {
    let answer = call.send(sandbox.addresses.functions).await;
    answer.has_common_headers();
    assert!(answer.header("x-amzn-requestid").is_some());
    answer
}

/// The console keeps its credential in the storage of this origin.
#[tokio::test]
async fn output_of_a_function_is_no_page_of_the_console_origin() {
    let sandbox = sandbox();
    sandbox
        .node
        .on_invoke(|_| async { Ok(replied(Some("text/html"), "<script>1</script>")) });
    let answer = send(&sandbox, Call::post(INVOKE, "{}")).await;
    assert_eq!(answer.status, 200);
    let policy = answer.header("content-security-policy").unwrap();
    assert!(policy.starts_with("default-src 'none';"), "{policy}");
    assert_eq!(answer.header("x-content-type-options"), Some("nosniff"));
    let form = Call::post(INVOKE, "{}").header("origin", "null");
    assert_eq!(send(&sandbox, form).await.status, 403);
    assert_eq!(send(&sandbox, Call::get(INVOKE)).await.status / 100, 4);
    assert_eq!(sandbox.node.calls(), 1);
}

#[tokio::test]
async fn aws_invoke_returns_bare_payload() {
    let sandbox = sandbox();
    let answer = send(&sandbox, Call::post(INVOKE, r#"{"b": 1.0}"#)).await;
    assert_eq!((answer.status, answer.text()), (200, r#"{"b": 1.0}"#));
    assert_eq!(answer.header("x-amz-executed-version"), Some("$LATEST"));
    assert_eq!(answer.header("x-amz-function-error"), None);
    let requests = sandbox.node.requests.lock();
    assert_eq!(
        answer.header("x-amzn-requestid"),
        Some(requests[0].id.as_str())
    );
}

#[tokio::test]
async fn asynchronous_invoke_continues_the_chain_in_its_trace_header() {
    let sandbox = sandbox();
    let call = Call::post(INVOKE, "{}").header("x-amz-invocation-type", "Event");
    let call = call.header("x-amzn-trace-id", "Root=1-a-b;Lineage=68656172:4");
    assert_eq!(send(&sandbox, call).await.status, 202);
    crate::support::eventually("it was called", || sandbox.node.calls() == 1).await;
    let requests = sandbox.node.requests.lock();
    assert_eq!(requests[0].trace.chain.as_ref().unwrap().hops, 5);
}

#[tokio::test]
async fn without_auth_aws_paths_require_loopback_host() {
    let sandbox = sandbox();
    for (name, value) in [("host", "evil.example"), ("origin", "https://evil.example")] {
        let answer = send(&sandbox, Call::post(INVOKE, "{}").header(name, value)).await;
        assert_eq!(answer.status, 403, "{value}");
        assert_eq!(
            answer.header("x-amzn-errortype"),
            Some("AccessDeniedException")
        );
        assert!(answer.json()["Message"].as_str().unwrap().contains(value));
    }
    assert_eq!(sandbox.node.calls(), 0);
}

#[tokio::test]
async fn function_errors_differ_from_service_errors() {
    let sandbox = sandbox();
    let function = Component::Function;
    let provider = Component::Provider;
    for (code, component, effect, status, expected_type) in [
        (
            ErrorCode::FunctionFailed,
            function,
            Effect::Finished,
            200,
            "Function.Failed",
        ),
        (
            ErrorCode::DeadlineExceeded,
            function,
            Effect::Interrupted,
            200,
            "Sandbox.Timedout",
        ),
        (
            ErrorCode::PayloadTooLarge,
            function,
            Effect::Finished,
            200,
            "Function.ResponseSizeTooLarge",
        ),
        (
            ErrorCode::FunctionBusy,
            provider,
            Effect::Refused,
            429,
            "TooManyRequestsException",
        ),
        (
            ErrorCode::Overloaded,
            provider,
            Effect::Refused,
            503,
            "ServiceException",
        ),
        (
            ErrorCode::Interrupted,
            Component::Peer,
            Effect::Interrupted,
            502,
            "ServiceException",
        ),
        (
            ErrorCode::StartFailed,
            provider,
            Effect::Refused,
            502,
            "ServiceException",
        ),
    ] {
        sandbox
            .node
            .on_invoke(move |_| async move { Err(failed(code, component, effect)) });
        let answer = Call::post(INVOKE, "{}")
            .send(sandbox.addresses.functions)
            .await;
        let error = answer.header("x-hearth-error").unwrap();
        assert_eq!(error, format!("{code};{component}"));
        assert_eq!(answer.status, status, "{code}");
        let is_of_function = status == 200;
        let expected = is_of_function.then_some("Unhandled");
        assert_eq!(answer.header("x-amz-function-error"), expected, "{code}");
        let error_type = if is_of_function {
            answer.json()["errorType"].as_str().unwrap().to_owned()
        } else {
            answer.header("x-amzn-errortype").unwrap().to_owned()
        };
        assert_eq!(error_type, expected_type, "{code}");
    }
}

#[tokio::test]
async fn missing_resources_return_aws_errors() {
    let sandbox = sandbox();
    let check = async |call: Call, status: u16, kind: &str, body: serde_json::Value| {
        let answer = send(&sandbox, call).await;
        assert_eq!(answer.status, status, "{}", answer.text());
        assert_eq!(answer.header("x-amzn-errortype"), Some(kind));
        assert_eq!(answer.json(), body);
    };
    let arn = "arn:aws:lambda:us-east-1:000000000000:function:nothing";
    check(
        Call::post("/2015-03-31/functions/nothing/invocations", "{}"),
        404,
        "ResourceNotFoundException",
        json!({"Type": "User", "Message": format!("Function not found: {arn}")}),
    )
    .await;
    let answer = send(&sandbox, Call::new("PATCH", INVOKE)).await;
    assert_eq!(answer.status, 405);
    assert_eq!(answer.header("allow"), Some("POST"));
    let answer = send(&sandbox, Call::get("/2025-11-30/capacity-providers")).await;
    assert_eq!(
        answer.header("x-amzn-errortype"),
        Some("UnknownOperationException")
    );
    assert_eq!(sandbox.node.calls(), 0);
}

#[tokio::test]
async fn call_for_another_service_is_refused_in_its_protocol() {
    let sandbox = sandbox();
    let form = "application/x-www-form-urlencoded; charset=utf-8";
    for (service, path, content_type, start) in [
        ("cloudformation", "/", form, "<ErrorResponse><Error>"),
        ("ec2", "/", form, "<Response><Errors><Error>"),
        ("s3", "/bucket/key", form, "<Error><Code>"),
        (
            "route53",
            "/2013-04-01/hostedzone",
            "text/xml",
            "<ErrorResponse><Error>",
        ),
        ("logs", "/", "application/x-amz-json-1.1", r#"{"__type":"#),
    ] {
        let signature = format!(
            "AWS4-HMAC-SHA256 Credential=K/20260102/eu-west-1/{service}/aws4_request, Signature=0"
        );
        let call = Call::post(path, "a").header("authorization", &signature);
        let answer = send(&sandbox, call.header("content-type", content_type)).await;
        let text = answer.text();
        assert_eq!(answer.status, 400, "{text}");
        assert!(
            text.starts_with(start) && text.contains(&format!("is for {service}.")),
            "{text}"
        );
    }
}

/// A payload of the given size.
fn text(bytes: usize) -> String {
    format!("\"{}\"", "x".repeat(bytes - 2))
}

#[tokio::test]
async fn payload_up_to_aws_limit_is_accepted() {
    let sandbox = sandbox();
    let largest = 6 * 1024 * 1024;
    for (kind, bytes, message) in [
        ("RequestResponse", largest, None),
        (
            "RequestResponse",
            largest + 1,
            Some("Request must be smaller than 6291456 bytes for the InvokeFunction operation"),
        ),
        (
            "Event",
            1_048_577,
            Some(
                "1048577 byte payload is too large for the Event invocation type (limit 1048576 bytes)",
            ),
        ),
    ] {
        let call = Call::post(INVOKE, text(bytes)).header("x-amz-invocation-type", kind);
        let answer = send(&sandbox, call).await;
        let Some(message) = message else {
            assert_eq!((answer.status, answer.text().len()), (200, bytes));
            continue;
        };
        assert_eq!(answer.status, 413, "{kind} {bytes}");
        let error = answer.header("x-amzn-errortype");
        assert_eq!(error, Some("RequestEntityTooLargeException"));
        assert_eq!(answer.json(), json!({"Message": message}));
    }
}

#[tokio::test]
async fn answer_of_aws_full_size_is_passed_on() {
    let largest = 6 * 1024 * 1024 + 100;
    let sandbox = Sandbox::with(|settings| {
        // The node echoes the payload.
        settings.limits.body_max = bytesize::ByteSize::mib(7);
        settings.lambda.payload_max = bytesize::ByteSize::mib(7);
    });
    let record = br#"{"functionId":"hello","type":"http","provider":{"url":"http://a.example/b"}}"#;
    let hello = Function::parse("default", None, record).unwrap();
    *sandbox.node.registry.lock() = Arc::new(registry([hello], []));
    let answer = send(&sandbox, Call::post(INVOKE, text(largest))).await;
    assert_eq!((answer.status, answer.text().len()), (200, largest));
}

#[tokio::test]
async fn too_large_answer_is_function_error() {
    let sandbox = Sandbox::with(|settings| {
        settings.lambda.answer_max = bytesize::ByteSize::b(10);
    });
    let record = br#"{"functionId":"hello","type":"http","provider":{"url":"http://a.example/b"}}"#;
    let hello = Function::parse("default", None, record).unwrap();
    *sandbox.node.registry.lock() = Arc::new(registry([hello], []));
    let answer = send(&sandbox, Call::post(INVOKE, text(10))).await;
    assert_eq!((answer.status, answer.text().len()), (200, 10));
    assert_eq!(answer.header("x-amz-function-error"), None);
    let answer = send(&sandbox, Call::post(INVOKE, text(11))).await;
    assert_eq!(answer.status, 200);
    assert_eq!(answer.header("x-amz-function-error"), Some("Unhandled"));
    let message = "Response payload size exceeded maximum allowed payload size (10 bytes).";
    let error = json!({"errorMessage": message, "errorType": "Function.ResponseSizeTooLarge"});
    assert_eq!(answer.json(), error);
}

#[tokio::test]
async fn payload_over_aws_limit_is_refused() {
    let sandbox = Sandbox::with(|settings| {
        settings.lambda.payload_max = bytesize::ByteSize::b(10);
        settings.lambda.event_payload_max = bytesize::ByteSize::b(4);
    });
    let record = br#"{"functionId":"hello","type":"http","provider":{"url":"http://a.example/b"}}"#;
    let hello = Function::parse("default", None, record).unwrap();
    *sandbox.node.registry.lock() = Arc::new(registry([hello], []));
    for (kind, payload, expected) in [
        ("RequestResponse", "\"12345678\"", 200),
        ("RequestResponse", "\"123456789\"", 413),
        ("Event", "\"123\"", 413),
        ("DryRun", "\"123\"", 204),
        ("Other", "{}", 400),
    ] {
        let call = Call::post(INVOKE, payload).header("x-amz-invocation-type", kind);
        let answer = send(&sandbox, call).await;
        assert_eq!(answer.status, expected, "{kind} {payload}");
    }
}
