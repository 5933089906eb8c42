//! The events API, rule by rule: each case names the section of Event Gateway's behaviour that it tests.

use std::sync::Arc;

use actors::invoker::{CompletedInvocation, FailedInvocation, Request};
use bytes::Bytes;
use catalog::testing::registry;
use protocol::invocation::Headers;
use protocol::{Component, Effect, ErrorCode, Function, Reply, Subscription};
use serde_json::{Value, json};

use crate::support::{Answer, Call, Sandbox, failed, replied};

mod authorized;
mod cloud_events;
mod compressed;
mod cors;
mod dispatch;
mod formats;
mod http_events;
mod invoke;
mod lambda;
mod precedence;
mod responses;
mod shapes;
pub(crate) mod streams;
mod system_events;
mod typed;

/// The functions of a space. Their ids name their type and event format.
fn functions(space: &str) -> Vec<Function> {
    let webhook = json!({"type": "http", "provider": {"url": "http://a.example/b"}});
    let process = json!({"type": "process", "provider": {"command": ["x"]}});
    let lambda = json!({"type": "process", "provider": {"command": ["x"], "contract": "lambda"}});
    let records = [
        ("f", webhook.clone(), None),
        ("g", webhook.clone(), None),
        ("answers", webhook, None),
        ("binary", process.clone(), None),
        ("pooled-envelope", process.clone(), Some("envelope")),
        (
            "structured",
            process.clone(),
            Some("cloudevents-structured"),
        ),
        ("raw", process, Some("raw")),
        ("lambda-answers", lambda.clone(), None),
        ("lambda-raw", lambda.clone(), Some("raw")),
        ("lambda-v2", lambda, Some("apigateway-v2")),
    ];
    let record = |(id, mut record, format): (&str, Value, Option<&str>)| {
        record["space"] = json!(space);
        record["functionId"] = json!(id);
        if let Some(format) = format {
            record["eventFormat"] = json!(format);
        }
        serde_json::from_value(record).unwrap()
    };
    records.into_iter().map(record).collect()
}

/// An edge whose node has these subscriptions, each with its space, as records that a client sends.
pub(crate) fn sandbox(subscriptions: &[(&str, Value)]) -> Sandbox {
    let sandbox = Sandbox::start();
    subscribe(&sandbox, subscriptions);
    sandbox
}

pub(crate) fn subscribe(sandbox: &Sandbox, subscriptions: &[(&str, Value)]) {
    let parse = |(space, record): &(&str, Value)| {
        Subscription::parse(space, record.to_string().as_bytes()).unwrap()
    };
    let functions = ["default", "other"].into_iter().flat_map(functions);
    let known = registry(functions, subscriptions.iter().map(parse));
    *sandbox.node.registry.lock() = Arc::new(known);
    sandbox.node.on_invoke(async |request| run(request));
}

/// Runs a function. One with the envelope format returns the envelope that it got; the function `answers` returns the body of the
/// request unchanged.
fn run(request: Request) -> Result<CompletedInvocation, Box<FailedInvocation>> {
    match request.function_id.as_str() {
        "answers" | "lambda-answers" => {
            let envelope: Value = serde_json::from_slice(&request.payload).unwrap();
            let body = &envelope["data"]["body"];
            Ok(replied(None, body.to_string()))
        }
        "f" | "g" | "pooled-envelope" => {
            let envelope = String::from_utf8(request.payload.to_vec()).unwrap();
            let object = json!({"headers": {"X-Function": request.function_id, "X-Space": request.space}, "body": envelope});
            Ok(replied(None, object.to_string()))
        }
        _ => {
            let header = |name: &str, value: &str| {
                (name.to_owned(), Bytes::copy_from_slice(value.as_bytes()))
            };
            let reply = Reply {
                status: 418,
                content_type: Some("text/x-own".to_owned()),
                headers: Headers::from_iter([
                    header("set-cookie", "a=1"),
                    header("set-cookie", "b=2"),
                    header("x-hearth-node", "evil"),
                ]),
                body: request.payload.into(),
                ..Reply::default()
            };
            Ok(CompletedInvocation {
                reply,
                ..replied(None, "")
            })
        }
    }
}

/// An `http` subscription.
pub(crate) fn http(method: &str, path: &str, function: &str) -> Value {
    json!({"event": "http", "method": method, "path": path, "functionId": function})
}

pub(crate) async fn send(sandbox: &Sandbox, call: Call) -> Answer {
    let answer = call.send(sandbox.addresses.events).await;
    for name in ["x-hearth-invocation", "x-hearth-node"] {
        assert!(answer.header(name).is_some(), "{answer:?}");
    }
    answer
}

/// Checks that a request is rejected with this status and message, in Event Gateway's format.
pub(crate) async fn refused(sandbox: &Sandbox, call: Call, status: u16, message: &str) {
    let answer = send(sandbox, call).await;
    answer.has_common_headers();
    let expected = json!({"errors": [{"message": message}]}).to_string() + "\n";
    assert_eq!((answer.status, answer.text()), (status, expected.as_str()));
    assert_eq!(
        answer.header("content-type"),
        Some("application/json"),
        "section 2"
    );
}

/// The envelope that the function `f` or `g` got and returned.
pub(crate) async fn envelope(sandbox: &Sandbox, call: Call) -> Value {
    let answer = send(sandbox, call).await;
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.json()
}

pub(crate) fn function_error() -> Box<FailedInvocation> {
    failed(
        ErrorCode::FunctionFailed,
        Component::Function,
        Effect::Finished,
    )
}
