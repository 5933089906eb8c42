//! Alerts of real nodes. The `alerts` crate tests the other cases with a paused clock.

use std::time::Duration;

use cluster_tests::node::hearth;
use cluster_tests::{Node, Reaction, Sandbox, Webhook, until};
use serde_json::Value;

/// The documented limit on the delay of an alert.
const POSTED: Duration = Duration::from_mins(2);
const SECRET: &str = "s3cret-path";

/// Runs `hearth alert`, and returns its output.
async fn alert(node: &Node, arguments: &[&str]) -> String {
    let mut command = tokio::process::Command::from(hearth());
    command.args(["--api", &node.config_url("/"), "alert"]);
    let output = command.args(arguments).output().await.expect("run it");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// The number of received alerts with this status and check.
fn count(webhook: &Webhook, status: &str, check: &str) -> usize {
    let messages = webhook.envelopes();
    let lists = messages.iter().filter_map(|body| body["alerts"].as_array());
    let is_match = |alert: &&Value| alert["status"] == status && alert["check"] == check;
    lists.flatten().filter(is_match).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn light_etcd_outage_is_posted_once_by_nodes_that_restart_during_it() {
    let sandbox = Sandbox::processes(2).await;
    let webhook = Webhook::start(Reaction::Answer("ok")).await;
    let url = format!("{}{SECRET}", webhook.url());
    let mut shown = alert(&sandbox.node(0), &["add", &url]).await;
    for node in sandbox.nodes() {
        until("the node has saved the target", POSTED, || async {
            let files = ["alerts.snapshot", "vault.key"];
            files.iter().all(|file| node.data_dir().join(file).exists())
        })
        .await;
    }

    sandbox.etcd().kill9();
    for node in sandbox.nodes() {
        node.kill9();
        node.exited(POSTED).await;
        node.restart();
    }
    until("the outage is posted", POSTED, || async {
        count(&webhook, "firing", "etcd_members") > 0
    })
    .await;

    for node in sandbox.nodes() {
        // Only one node has sent the alert, so the other one must have learned of it.
        until("the node knows of the delivery", POSTED, || async {
            alert(&node, &["list"]).await.trim_end().ends_with(" ok")
        })
        .await;
    }
    shown += &alert(&sandbox.node(1), &["test"]).await;
    assert_eq!(count(&webhook, "test", "alerts"), 1);
    assert_eq!(count(&webhook, "firing", "etcd_members"), 1);
    shown.extend(sandbox.nodes().iter().map(Node::log));
    assert!(!shown.contains(SECRET), "{shown}");
}
