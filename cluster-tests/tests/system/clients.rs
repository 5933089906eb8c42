//! Third-party clients against a cluster of three nodes: the programs of `clients/`, which alternate between the nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_tests::program::{self, library, run};
use cluster_tests::{Node, Record, Sandbox, eventually};
use reqwest::Method;
use serde_json::{Value, json};

/// How long events may take to reach a function whose first instance has to start, on a busy machine.
const DELIVERED: Duration = Duration::from_secs(30);

/// The dialect of Event Gateway 0.6 to 0.7: every method of the SDK.
#[tokio::test(flavor = "multi_thread")]
async fn event_gateway_sdk_0_3_works() {
    let sandbox = Sandbox::processes(3).await;
    run("event-gateway-sdk-0.3.js", &sandbox).await;
}

/// The dialect of its last versions, from 0.8 on: every method except those of the connector, which is another server.
#[tokio::test(flavor = "multi_thread")]
async fn event_gateway_sdk_0_11_works() {
    let sandbox = Sandbox::processes(3).await;
    run("event-gateway-sdk-0.11.js", &sandbox).await;
}

/// A function of functions-framework receives the events that the libraries emit: each once, with all its attributes and its
/// data.
#[tokio::test(flavor = "multi_thread")]
async fn cloud_events_of_both_sdks_reach_functions_framework() {
    let sandbox = Sandbox::processes(3).await;
    let framework = library("venv/bin/functions-framework");
    let source = format!("--source={}", program::path("receiver.py").display());
    let command = [
        framework.to_str().expect("the checkout's path is UTF-8"),
        &source,
        "--target=receive",
    ];
    let record = Record::command("receiver", command)
        .env("HOST", "127.0.0.1")
        .env("PYTHONDONTWRITEBYTECODE", "1");
    sandbox.register(&record.concurrency(8).max(1)).await;
    let subscription = json!({"event": "com.example.*", "functionId": "receiver"});
    sandbox.subscribe(&subscription).await;

    let mut emitted = BTreeMap::new();
    for name in ["cloudevents-emit.js", "cloudevents_emit.py"] {
        let output = run(name, &sandbox).await;
        let events = output
            .lines()
            .filter_map(|line| line.strip_prefix("emitted "));
        emitted.extend(events.map(by_id));
    }
    assert_eq!(emitted.len(), 12 + 8, "two modes and a batch, two modes");
    eventually("each event came once, as it was", DELIVERED, || async {
        let got = received(&sandbox.node(2)).await;
        if got.len() == emitted.len()
            && got.iter().all(|(id, event)| emitted.get(id) == Some(event))
        {
            return Ok(());
        }
        Err(format!("got {got:#?}\nof {emitted:#?}"))
    })
    .await;
}

/// The CloudEvents that the function wrote to its log.
async fn received(node: &Node) -> Vec<(String, Value)> {
    let path = "/v1/spaces/default/functions/receiver/logs";
    let log = node.config(Method::GET, path, None).await.body;
    let texts = log.lines().map(|line| {
        let line: Value = serde_json::from_str(line).expect("a line of the log is JSON");
        line["text"].as_str().expect("a line has a text").to_owned()
    });
    texts
        .filter(|text| text.starts_with('{'))
        .map(|text| by_id(&text))
        .collect()
}

/// Parses an event, with its id. Without data the content type is removed, as the libraries differ in it.
fn by_id(event: &str) -> (String, Value) {
    let mut event: Value = serde_json::from_str(event).expect("an event is JSON text");
    if event["data"].is_null() {
        event
            .as_object_mut()
            .expect("it is an object")
            .remove("datacontenttype");
    }
    (
        event["id"].as_str().expect("it has an id").to_owned(),
        event,
    )
}

/// A library parses the CloudEvents that functions receive.
#[tokio::test(flavor = "multi_thread")]
async fn cloud_events_library_parses_delivered_events() {
    let sandbox = Sandbox::processes(3).await;
    run("cloudevents-receive.js", &sandbox).await;
}

/// Section 9 in a browser: preflights, and what a page may read.
#[tokio::test(flavor = "multi_thread")]
async fn browser_enforces_cors_rules() {
    let sandbox = Sandbox::processes(3).await;
    cluster_tests::browser::run("browser.js", &sandbox).await;
}
