//! Logs, calls and charts on the nodes' disks.

use std::time::Duration;

use cluster_tests::{Node, Record, Sandbox, until};
use reqwest::Method;
use serde_json::{Value, json};

const WAIT_MAX: Duration = Duration::from_secs(30);

async fn read(node: &Node, path: &str) -> String {
    let path = format!("/v1/spaces/default/{path}");
    let answer = node.config(Method::GET, &path, None).await;
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.body
}

async fn read_json(node: &Node, path: &str) -> Value {
    serde_json::from_str(&read(node, path).await).expect("the body is JSON")
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_call_and_its_output_are_found_after_a_restart() {
    let sandbox = Sandbox::processes(2).await;
    let script = "echo KeyError: currency >&2; exit 1";
    let record = Record::command("nightly", ["/bin/sh", "-c", script]).stdio();
    sandbox.register(&record).await;
    let node = sandbox.node(0);
    let peer = sandbox.node(1);
    let id = node.invoke("nightly", json!({})).await.invocation.unwrap();
    until("the line is found", WAIT_MAX, || async {
        read(&peer, "logs?search=keyerror").await.contains(&id)
    })
    .await;

    node.term();
    node.exited(WAIT_MAX).await;
    until("the stopped node is named", WAIT_MAX, || async {
        read_json(&peer, "calls").await["missingNodes"] == json!([node.name()])
    })
    .await;
    node.restart();
    node.wait_ready(WAIT_MAX).await;
    sandbox.wait_settled().await;

    let list = read_json(&peer, "calls?status=failed").await;
    assert_eq!(list["calls"].as_array().unwrap().len(), 1, "{list}");
    assert_eq!(list["calls"][0]["invocationId"], id.as_str());
    assert_eq!(list["calls"][0]["trigger"], "invoke");
    for query in [String::new(), format!("?invocation={id}")] {
        let lines = read(&peer, &format!("functions/nightly/logs{query}")).await;
        assert!(lines.contains("KeyError: currency"), "{query}: {lines}");
    }
    let week = read_json(&peer, "history?range=week").await;
    let steps = week["steps"].as_array().unwrap();
    assert_eq!(steps.len(), 168);
    assert!(steps.iter().any(|step| step["p50Ms"].is_number()), "{week}");
}

#[tokio::test(flavor = "multi_thread")]
async fn scheduled_run_is_listed_with_its_trigger() {
    let sandbox = Sandbox::processes(1).await;
    let record = Record::command("report", ["/bin/sh", "-c", "cat"]).stdio();
    sandbox.register(&record).await;
    let node = sandbox.node(0);
    let schedule = json!({"scheduleId": "often", "every": "1s", "eventType": "report.due", "functionId": "report"});
    let path = "/v1/spaces/default/schedules";
    let created = node.config(Method::POST, path, Some(&schedule)).await;
    assert_eq!(created.status, 201, "{created:?}");
    until("the run is listed", WAIT_MAX, || async {
        let list = read_json(&node, "calls?function=report").await;
        list["calls"][0]["trigger"] == "schedule"
    })
    .await;
}
