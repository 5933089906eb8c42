//! Subscriptions and destinations that name an alias call the version that it selects.

use protocol::Version;
use serde_json::{Value, json};

use crate::support::{Call, Sandbox, eventually};

/// Changes a record of the space `default`, and lets events see the change.
async fn change(sandbox: &Sandbox, method: &str, below: &str, body: &Value) {
    let call = Call::new(method, &format!("/v1/spaces/default/{below}"));
    let answer = sandbox.admin(call.body(body.to_string())).await;
    assert!(answer.status < 300, "{method} {below}: {}", answer.text());
    *sandbox.node.registry.lock() = sandbox.node.records().registry.get();
}

/// Version 1 of `f` is `raw` and notifies `g:live`. Version 2 is `raw` too. The current record takes envelopes. `f:live` stands for
/// version 1, with version 2 as its canary.
async fn start() -> Sandbox {
    let sandbox = Sandbox::start();
    let function = |id: &str, format: &str, delivery: Value| {
        let provider = json!({"url": "http://a.example"});
        json!({"functionId": id, "type": "http", "provider": provider, "eventFormat": format, "delivery": delivery})
    };
    let notifying = json!({"onSuccess": {"function": "g", "alias": "live"}});
    let canary = json!({"version": 1, "canary": {"header": "x-canary", "version": 2}});
    for (method, below, body) in [
        ("POST", "functions", function("g", "envelope", json!({}))),
        ("POST", "functions/g/versions", json!({})),
        ("PUT", "functions/g/aliases/live", json!({"version": 1})),
        ("POST", "functions", function("f", "raw", notifying)),
        ("POST", "functions/f/versions", json!({})),
        ("PUT", "functions/f", function("f", "raw", json!({}))),
        ("POST", "functions/f/versions", json!({})),
        ("PUT", "functions/f", function("f", "envelope", json!({}))),
        ("PUT", "functions/f/aliases/live", canary),
    ] {
        change(&sandbox, method, below, &body).await;
    }
    sandbox
}

async fn subscribe(sandbox: &Sandbox, mut record: Value) {
    record["functionId"] = json!("f");
    record["alias"] = json!("live");
    change(sandbox, "POST", "subscriptions", &record).await;
}

/// The calls so far, each as `function:version`, with 0 for the current record.
fn calls(sandbox: &Sandbox) -> Vec<String> {
    let requests = sandbox.node.requests.lock();
    let calls = requests.iter().map(|request| {
        let version = request.version.map_or(0, Version::number);
        format!("{}:{version}", request.function_id)
    });
    calls.collect()
}

#[tokio::test]
async fn route_follows_its_alias_in_the_format_of_the_version() {
    let sandbox = start().await;
    let route = json!({"event": "http", "method": "POST", "path": "/a"});
    subscribe(&sandbox, route).await;
    // Only a function that takes requests as they were sent gets malformed JSON.
    let post = || Call::post("/a", "{").header("content-type", "application/json");
    let events = sandbox.addresses.events;
    let answer = post().send(events).await;
    assert_eq!((answer.status, answer.text()), (200, "{"));
    assert_eq!(answer.header("x-hearth-version"), Some("1"));
    post().header("x-canary", "1").send(events).await;

    let live = "functions/f/aliases/live";
    change(&sandbox, "PUT", live, &json!({"version": 2})).await;
    post().send(events).await;
    change(&sandbox, "POST", &format!("{live}/rollback"), &json!({})).await;
    post().send(events).await;
    assert_eq!(calls(&sandbox), ["f:1", "f:2", "f:2", "f:1"]);
}

#[tokio::test]
async fn invoke_subscription_of_an_alias_opens_only_that_alias() {
    let sandbox = start().await;
    subscribe(&sandbox, json!({"event": "invoke"})).await;
    for (name, status) in [
        ("f", 200),
        ("f:live", 200),
        ("f:2", 404),
        ("f:$LATEST", 404),
    ] {
        let call = Call::post("/", "x")
            .header("event", "invoke")
            .header("function-id", name);
        let answer = call.send(sandbox.addresses.events).await;
        assert_eq!(answer.status, status, "{name}");
    }
    assert_eq!(calls(&sandbox), ["f:1", "f:1"]);
}

#[tokio::test]
async fn queued_event_has_the_format_and_destinations_of_the_version() {
    let sandbox = start().await;
    subscribe(&sandbox, json!({"event": "order"})).await;
    let call = Call::post("/", "x")
        .header("event", "order")
        .header("content-type", "text/plain");
    assert_eq!(call.send(sandbox.addresses.events).await.status, 202);
    eventually("the destination is called", || sandbox.node.calls() == 2).await;
    assert_eq!(calls(&sandbox), ["f:1", "g:1"]);
    let payload = sandbox.node.requests.lock()[0].payload.clone();
    assert_eq!(payload, "x");
}

#[tokio::test]
async fn invalid_or_unknown_alias_is_refused() {
    let sandbox = start().await;
    for (kind, record, expected) in [
        (
            "subscriptions",
            json!({"event": "a", "functionId": "f", "alias": "2"}),
            "cannot be only digits",
        ),
        (
            "subscriptions",
            json!({"event": "a", "functionId": "f", "alias": "x"}),
            "expected an alias that",
        ),
        (
            "schedules",
            json!({"scheduleId": "s", "every": "1h", "eventType": "a", "alias": "live"}),
            "an alias requires functionId",
        ),
    ] {
        let call = Call::post(&format!("/v1/spaces/default/{kind}"), record.to_string());
        let answer = sandbox.admin(call).await;
        assert_eq!(answer.status, 400, "{record}");
        assert!(answer.text().contains(expected), "{}", answer.text());
    }
}

#[tokio::test]
async fn creating_an_alias_does_not_replace_one() {
    let sandbox = start().await;
    for (name, status, version) in [("live", 409, 1), ("next", 201, 2)] {
        let path = format!("/v1/spaces/default/functions/f/aliases/{name}");
        let create = Call::new("PUT", &path).body(json!({"version": 2}).to_string());
        let created = sandbox.admin(create.header("if-none-match", "*")).await;
        assert_eq!(created.status, status, "{}", created.text());
        let stored = sandbox.admin(Call::get(&path)).await.json();
        assert_eq!(stored["version"], version);
    }
}
