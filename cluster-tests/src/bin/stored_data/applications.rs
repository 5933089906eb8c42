//! Applications with their releases and volumes, and logs.

use cluster_tests::stored_data::WORKFLOW_LINK;
use reqwest::Method;
use serde_json::{Value, json};

use crate::records::IMAGE;
use crate::writer::{FixtureWriter, script};

/// Deploys the application `site`, with the web page `page` and the durable function `order`.
pub(crate) async fn deploy_first_release(writer: &FixtureWriter) {
    let functions = site("one", &["site.test", "old.site.test"]);
    deploy(writer, "site", json!({"functions": functions})).await;
}

/// Changes the page, and removes one of its domains.
pub(crate) async fn deploy_second_release(writer: &mut FixtureWriter) {
    let functions = site("two", &["site.test"]);
    deploy(writer, "site", json!({"functions": functions})).await;
    for path in ["applications/site", "applications/site/releases"] {
        writer.expect(&format!("/v1/spaces/default/{path}")).await;
    }
}

/// Deploys the worker `notes`, with the volume `private`.
pub(crate) async fn deploy_volume(writer: &FixtureWriter) {
    let mut notes = worker(json!({"private": {"path": "/data", "sizeMb": 16}}));
    notes["release"] = write_file("private");
    deploy(writer, "notes", json!({"functions": {"notes": notes}})).await;
}

/// Deploys the workers `uploads` and `thumbnails`, which both mount the volume `shared`.
pub(crate) async fn deploy_shared_volume(writer: &FixtureWriter) {
    let thumbnails = worker(json!({"shared": {"path": "/data", "sizeMb": 16, "shared": true}}));
    let mut uploads = thumbnails.clone();
    uploads["release"] = write_file("shared");
    let functions = json!({"uploads": uploads, "thumbnails": thumbnails});
    deploy(writer, "gallery", json!({"functions": functions})).await;
}

/// Makes a call that prints an error and fails.
pub(crate) async fn write_logs(writer: &mut FixtureWriter) {
    let provider = script("echo KeyError: currency >&2; exit 1");
    let function = json!({"functionId": "fails-loudly", "type": "process", "provider": provider});
    writer.make("functions", [function]).await;
    let answer = writer.node.invoke("fails-loudly", json!({})).await;
    writer.expected.logged_call = answer.invocation.expect("a call has an ID");
    let calls = "/v1/spaces/default/calls?function=fails-loudly";
    writer
        .wait_for(calls, |list| list["calls"][0].is_object())
        .await;
    writer.expect(calls).await;
}

fn site(page: &str, domains: &[&str]) -> Value {
    let command = ["sh", "-c", &format!("exec \"$TMPDIR/{WORKFLOW_LINK}\"")];
    json!({
        "page": {
            "function": {"type": "process", "provider": script(&format!("printf {page}")), "eventFormat": "raw"},
            "domains": domains,
            "check": {"responds": "/"},
        },
        "order": {
            "function": {
                "type": "process", "durable": true,
                "provider": {"command": command, "contract": "lambda", "env": {"RELEASE": page}},
            },
        },
    })
}

fn worker(volumes: Value) -> Value {
    // With a port, it is ready as soon as it listens, instead of after some seconds.
    let command = ["/busybox", "httpd", "-f", "-p", "8080"];
    let provider = json!({"image": IMAGE, "command": command, "port": 8080});
    json!({"function": {"type": "container", "worker": true, "provider": provider, "volumes": volumes, "limits": {"memoryMb": 32}}})
}

/// A release command, which only the old node runs.
pub(crate) fn write_file(content: &str) -> Value {
    let script = format!("echo {content} >/data/file && /busybox chown 123:456 /data/file");
    json!(["/bin/sh", "-c", script])
}

/// Deploys a release, and waits until it is live.
pub(crate) async fn deploy(writer: &FixtureWriter, application: &str, spec: Value) {
    let application = format!("/v1/spaces/default/applications/{application}");
    let releases = format!("{application}/releases");
    // A node cannot check the missing image of an imported function for a `VOLUME`, so it asks before it adopts one.
    let confirmed = format!("{releases}?confirm=true");
    let plan = writer.config(Method::POST, &confirmed, spec).await;
    let path = format!("{releases}/{}", plan.json()["release"]["number"]);
    let release = writer
        .wait_for(&path, |release| release["status"] != "checking")
        .await;
    assert_eq!(release["status"], "live", "{release}");
    writer
        .wait_for(&application, |application| {
            application["deploying"].is_null()
        })
        .await;
}
