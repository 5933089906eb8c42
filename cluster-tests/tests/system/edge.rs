//! What the config API answers about the images of containers.

use cluster_tests::{Record, Sandbox};
use reqwest::Method;
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn unknown_image_is_refused_by_name() {
    let sandbox = Sandbox::builder()
        .nodes(1)
        .embedded()
        .containers()
        .env("HEARTH_DOCKER__RESOLVE_TIMEOUT", "2s")
        .start()
        .await;
    let record = json!({
        "functionId": "f", "type": "container", "provider": { "image": "localhost:9/no/such-image:1" },
    });
    let answer = sandbox
        .node(0)
        .config(Method::POST, "/v1/spaces/default/functions", Some(&record))
        .await;
    assert_eq!(answer.status, 503, "no registry listens: {answer:?}");
    let body = answer.json();
    let message = body["errors"][0]["message"].as_str().unwrap();
    assert!(message.contains("no/such-image"), "{answer:?}");
    assert_eq!(body, json!({ "errors": [{ "message": message }] }));
}

#[tokio::test(flavor = "multi_thread")]
async fn container_record_shows_resolved_image_digest() {
    let sandbox = Sandbox::builder()
        .nodes(1)
        .embedded()
        .containers()
        .start()
        .await;
    sandbox.register(&Record::container("hello", "hello")).await;
    let stored = sandbox.stored("hello").await;
    let digest = stored["provider"]["digest"].as_str();
    assert!(
        digest.is_some_and(|digest| digest.starts_with("sha256:") || digest.contains("@sha256:")),
        "{stored}"
    );
    assert_eq!(stored["provider"]["image"], "hearth-example-hello:latest");
}
