//! Requests that declare an event, on the path of a route.

use serde_json::json;

use super::{http, sandbox, send};
use crate::support::Call;

/// The status of the function `raw`.
const ROUTED: u16 = 418;

/// One request for each way to emit an event of this type.
fn events(path: &str, name: &str) -> [Call; 4] {
    let event = json!({"specversion": "1.0", "type": name, "source": "/s", "id": "1"});
    let binary = Call::post(path, "x").header("ce-specversion", "1.0");
    let binary = binary.header("ce-type", name).header("ce-source", "/s");
    [
        Call::post(path, "x").header("event", name),
        binary.header("ce-id", "1"),
        Call::post(path, event.to_string()).header("content-type", "application/cloudevents+json"),
        Call::post(path, json!([event]).to_string())
            .header("content-type", "application/cloudevents-batch+json"),
    ]
}

#[tokio::test]
async fn raw_route_gets_events_unless_they_are_subscribed_on_its_path() {
    let on_hooks = |event: &str| json!({"event": event, "functionId": "g", "path": "/hooks"});
    let sandbox = sandbox(&[
        ("default", http("POST", "/", "raw")),
        ("default", http("POST", "/hooks", "raw")),
        ("default", http("POST", "/envelope", "f")),
        ("default", on_hooks("wanted")),
        ("default", on_hooks("user.*")),
        ("default", json!({"event": "push", "functionId": "g"})),
    ]);
    for (path, name, status) in [
        ("/hooks", "push", ROUTED),
        ("/hooks", "invoke", ROUTED),
        ("/hooks", "wanted", 202),
        ("/hooks", "user.created", 202),
        ("/", "other", 202),
        ("/envelope", "push", 202),
    ] {
        for (form, call) in events(path, name).into_iter().enumerate() {
            let answer = send(&sandbox, call).await;
            assert_eq!(answer.status, status, "{path} {name} {form}: {answer:?}");
        }
    }
}

#[tokio::test]
async fn raw_route_gets_invalid_events_with_their_headers() {
    let sandbox = sandbox(&[
        ("default", http("POST", "/hooks", "raw")),
        ("default", http("GET", "/hooks", "raw")),
    ]);
    for call in [
        Call::get("/hooks").header("event", "push"),
        Call::post("/hooks", "<a/>").header("content-type", "application/cloudevents+xml"),
        Call::post("/hooks", "x").header("ce-type", "push"),
    ] {
        let answer = send(&sandbox, call.header("origin", "http://a.example")).await;
        assert_eq!(answer.status, ROUTED, "{answer:?}");
        assert_eq!(answer.header("access-control-allow-origin"), None);
    }
    let requests = sandbox.node.requests.lock();
    let headers = &requests.last().unwrap().call.as_ref().unwrap().headers;
    assert_eq!(headers.get("ce-type").unwrap(), b"push");
}

#[tokio::test]
async fn route_in_a_format_of_aws_gets_events() {
    let sandbox = sandbox(&[("default", http("POST", "/*rest", "lambda-v2"))]);
    for (before, call) in events("/hooks", "push").into_iter().enumerate() {
        send(&sandbox, call).await;
        assert_eq!(sandbox.node.calls(), before + 1);
    }
}

#[tokio::test]
async fn preflight_follows_the_route_unless_an_event_is_subscribed_on_its_path() {
    let route = |path: &str| {
        let mut record = http("POST", path, "raw");
        record["cors"] = json!({"origins": ["http://own.example"]});
        ("default", record)
    };
    let event = json!({"event": "a", "functionId": "g", "path": "/both"});
    let sandbox = sandbox(&[route("/hooks"), route("/both"), ("default", event)]);
    for (path, is_allowed) in [("/hooks", false), ("/both", true)] {
        let call = Call::new("OPTIONS", path)
            .header("origin", "http://other.example")
            .header("access-control-request-method", "POST")
            .header("access-control-request-headers", "event");
        let answer = send(&sandbox, call).await;
        let allowed = answer.header("access-control-allow-origin");
        assert_eq!(allowed.is_some(), is_allowed, "{path}: {answer:?}");
    }
}

#[tokio::test]
async fn route_gets_every_request_with_its_idempotency_key() {
    let sandbox = sandbox(&[("default", http("POST", "/hooks", "raw"))]);
    for body in ["1", "1", "2"] {
        let call = Call::post("/hooks", body).header("event", "push");
        let answer = send(&sandbox, call.header("idempotency-key", "k")).await;
        assert_eq!(answer.status, ROUTED, "{answer:?}");
    }
    let requests = sandbox.node.requests.lock();
    let headers = &requests.last().unwrap().call.as_ref().unwrap().headers;
    assert_eq!(headers.get("idempotency-key").unwrap(), b"k");
}
