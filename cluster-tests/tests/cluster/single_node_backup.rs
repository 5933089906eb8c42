//! A node with the embedded store is backed up while it runs, and restored elsewhere.

use std::path::Path;
use std::time::Duration;

use cluster_tests::api::send;
use cluster_tests::node::hearth;
use cluster_tests::{
    Builder, Node, NodeOptions, Reaction, Record, Sandbox, Webhook, archive, until,
};
use reqwest::Method;
use serde_json::{Value, json};

use crate::executions;

const WAIT_MAX: Duration = Duration::from_mins(1);

fn builder() -> Builder {
    let builder = Sandbox::builder().embedded();
    builder.env("HEARTH_OUTBOUND__ALLOW", "[\"127.0.0.1\"]")
}

/// Returns whether the command succeeded, and what it printed.
fn run(words: &[&str]) -> (bool, String) {
    let output = hearth().args(words).output().expect("run hearth");
    let printed = [output.stdout, output.stderr].concat();
    (
        output.status.success(),
        String::from_utf8_lossy(&printed).into_owned(),
    )
}

fn back_up(node: &Node, words: &[&str]) -> String {
    let api = node.config_url("");
    let (is_ok, printed) = run(&[&["--api", &api, "cluster", "backup"], words].concat());
    assert!(is_ok, "{printed}");
    printed
}

fn recover(from: &str, dir: &Path, words: &[&str]) -> (bool, String) {
    let dir = dir.to_str().expect("the path is text");
    run(&[&["cluster", "recover", "--from", from, "--dir", dir], words].concat())
}

/// Submits a job of the function `ordered` in a group. Returns the path of its execution.
async fn submit(node: &Node, delay_seconds: u32) -> String {
    let body = json!({"function_name": "ordered", "async": true, "payload": {}, "group": "a", "delay_seconds": delay_seconds});
    let request = node.request(Method::POST, &node.functions_url("/invoke"));
    let answer = send(request.json(&body)).await.expect("an answer");
    assert_eq!(answer.status, 202, "{answer:?}");
    let accepted = answer.json();
    let id = accepted["execution"].as_str().expect("an id");
    format!("/v1/spaces/default/executions/{id}")
}

async fn status(node: &Node, path: &str) -> Value {
    node.config(Method::GET, path, None).await.json()["status"].clone()
}

/// Starts the node that [`recover`] has prepared.
async fn start(sandbox: &Sandbox, dir: &Path) -> Node {
    let node = sandbox.add_node(NodeOptions {
        data_dir: Some(dir.join("data")),
        secret_file: Some(dir.join("data/files/cluster.secret_file")),
        ..NodeOptions::default()
    });
    node.wait_ready(WAIT_MAX).await;
    node
}

#[tokio::test(flavor = "multi_thread")]
async fn running_single_node_is_restored_with_secrets_code_and_waiting_events() {
    let original = builder().nodes(1).start().await;
    let node = original.node(0);
    let hook = Webhook::start(Reaction::Fail).await;
    archive::deploy(&node).await;
    let waits = Record::http("waits", hook.url()).idempotent();
    original
        .register(&waits.delivery("attempts", json!(1000)))
        .await;
    original
        .subscribe(&json!({"event": "order.placed", "functionId": "waits"}))
        .await;
    let provider = json!({
        "command": ["sh", "-c", "printf %s \"$PASSWORD\""], "contract": "stdio",
        "secrets": [{"name": "password", "env": "PASSWORD"}],
    });
    let function = json!({"functionId": "password", "type": "process", "provider": provider});
    for (method, path, body) in [
        (Method::PUT, "secrets/password", json!({"value": "hunter2"})),
        (Method::POST, "functions", function),
    ] {
        let path = format!("/v1/spaces/default/{path}");
        let answer = node.config(method, &path, Some(&body)).await;
        assert!(answer.status < 300, "{path}: {answer:?}");
    }
    let event = node
        .emit("order.placed", &json!({}))
        .await
        .invocation
        .unwrap();
    let jobs_hook = Webhook::start(Reaction::Fail).await;
    let ordered = Record::http("ordered", jobs_hook.url())
        .delivery("attempts", json!(1000))
        .delivery("concurrentPerGroup", json!(1));
    original.register(&ordered).await;
    submit(&node, 0).await;
    let second = submit(&node, 0).await;
    let delayed = submit(&node, 86_400).await;
    original
        .register(&Record::command("echo", ["cat"]).stdio())
        .await;
    // Only the result is too large for the store.
    let large = json!(["x".repeat(20_000)]);
    let body = json!({"function_name": "echo", "payload": large});
    let finished = executions::submit(&node, None, &body).await;
    let finished = executions::reaches(&node, &finished, "succeeded").await;
    let backups = original.dir().join("backups").display().to_string();
    let printed = back_up(&node, &["schedule", &backups]);
    let (_, rest) = printed.split_once("recovery key: ").expect(&printed);
    let key_file = original.dir().join("recovery.key");
    std::fs::write(&key_file, rest.lines().next().unwrap()).unwrap();
    let key = format!("--recovery-key-file={}", key_file.display());
    back_up(&node, &["now"]);
    let (is_ok, printed) = recover(&backups, &node.data_dir(), &[]);
    assert!(!is_ok && printed.contains("in use"), "{printed}");
    node.kill9();
    let (is_ok, printed) = recover(&backups, &node.data_dir(), &["--drill"]);
    assert!(
        !is_ok && printed.contains("a drill would replace"),
        "{printed}"
    );
    hook.now(Reaction::Answer("{}"));
    jobs_hook.now(Reaction::Answer("{}"));
    let attempts = || hook.ids().get(&event).copied().unwrap_or_default();
    let before = attempts();

    let spare = builder()
        .env("HEARTH_CLUSTER__ID", original.id())
        .start()
        .await;
    let dir = spare.dir().join("restored");
    let (is_ok, printed) = recover(&backups, &dir, &[]);
    assert!(
        !is_ok && printed.contains("--recovery-key-file"),
        "{printed}"
    );
    let (is_ok, printed) = recover(&backups, &dir, &["--drill", &key]);
    assert!(is_ok && printed.contains("2 code files"), "{printed}");
    let copy = start(&spare, &dir).await;
    assert!(copy.knows("password").await);
    assert!(copy.invoke("password", json!({})).await.status >= 500);
    copy.kill9();
    assert_eq!(attempts(), before);

    let archive = printed
        .split("Verified in ")
        .nth(1)
        .and_then(|rest| rest.split(':').next());
    assert!(recover(archive.unwrap(), &dir, &[&key]).0);
    // The machine has kept the key.
    let (is_ok, printed) = recover(&backups, &dir, &[]);
    assert!(is_ok && printed.contains("is restored"), "{printed}");
    let settings = std::fs::read_to_string(dir.join("node.toml")).unwrap();
    assert!(settings.contains(original.id()), "{settings}");
    let restored = start(&spare, &dir).await;
    assert_eq!(
        restored.invoke("password", json!({})).await.result(),
        "hunter2"
    );
    let path = format!("/v1/spaces/default/archives/{}", archive::SHA256);
    assert_eq!(restored.config(Method::GET, &path, None).await.status, 200);
    until("the event is delivered", WAIT_MAX, || async {
        attempts() > before
    })
    .await;
    until("the group goes on", WAIT_MAX, || async {
        status(&restored, &second).await == "succeeded"
    })
    .await;
    assert_eq!(status(&restored, &delayed).await, "queued");
    let url = finished["result"]["url"].as_str().unwrap();
    assert_eq!(restored.config(Method::GET, url, None).await.json(), large);
}

#[test]
fn drill_fails_if_it_cannot_check_the_recovery_key() {
    let dir = tempfile::tempdir().unwrap();
    let key = cluster_tests::backups::key_option(dir.path());
    let backup = dir.path().join("backups/backup-000001-19700101T000001Z");
    std::fs::create_dir_all(&backup).unwrap();
    let empty = json!({"sha256": "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855", "size": 0});
    let manifest = json!({"format": 1, "takenAtMs": 1000, "cluster": "hearth", "isSingleNode": true, "snapshot": empty, "code": []});
    std::fs::write(backup.join("manifest.json"), manifest.to_string()).unwrap();
    std::fs::write(backup.join("node.tar"), "").unwrap();
    let snapshot = dir.path().join("etcd.db");
    std::fs::write(&snapshot, "").unwrap();
    for (from, arguments) in [
        (&backup, &["--drill", &key][..]),
        (&snapshot, &["--drill", &key]),
        (&snapshot, &[&key]),
    ] {
        let (is_ok, printed) = recover(
            from.to_str().unwrap(),
            &dir.path().join("restored"),
            arguments,
        );
        assert!(
            !is_ok && printed.contains("cannot check --recovery-key-file"),
            "{printed}"
        );
    }
}
