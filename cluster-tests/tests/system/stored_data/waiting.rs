//! Checks of the work that the old node left unfinished: workflows, delayed jobs and a group.

use cluster_tests::stored_data::{ORDERED, WaitingWorkflow};
use cluster_tests::{Node, Sandbox, eventually};
use reqwest::Method;
use serde_json::{Value, json};

use super::WAIT_MAX;

/// Completes the callback. A step's result names the invocation that ran it, so a repeated step would have a new result.
pub(super) async fn workflow_finishes_without_repeating_steps(
    node: &Node,
    workflow: &WaitingWorkflow,
) {
    let path = format!(
        "/v1/spaces/default/executions/callbacks/{}/succeed",
        workflow.callback
    );
    let answer = node
        .config(Method::POST, &path, Some(&json!("approved")))
        .await;
    assert!(answer.status < 300, "{answer:?}");

    let execution = wait_succeeded(node, &workflow.execution).await;
    let result = &execution["result"]["value"];
    assert_eq!(result["callback"], r#""approved""#, "{execution}");
    let steps = result["steps"].as_array().expect("the result has steps");
    let (last, completed) = steps.split_last().expect("a step has run");
    assert_eq!(completed, workflow.steps);
    assert!(!completed.contains(last), "{execution}");
}

/// Checks that the timers fire which expired while no node ran.
pub(super) async fn delayed_work_runs(node: &Node, executions: &[String]) {
    assert!(!executions.is_empty());
    for id in executions {
        wait_succeeded(node, id).await;
    }
}

/// Checks that each job and event of the group runs once, in the order in which the old node accepted them.
pub(super) async fn group_drains_in_order(cluster: &Sandbox, payloads: &[Value]) {
    assert!(!payloads.is_empty());
    let file = cluster.dir().join(ORDERED);
    let lines = eventually("the group is drained", WAIT_MAX, || async {
        let lines = std::fs::read_to_string(&file).expect("read the payloads");
        if lines.matches('\n').count() >= payloads.len() {
            Ok(lines)
        } else {
            Err(lines)
        }
    })
    .await;
    let parse = |line| serde_json::from_str(line).expect("a payload is JSON");
    let received: Vec<Value> = lines.lines().map(parse).collect();
    assert_eq!(received, payloads);
}

pub(super) async fn wait_succeeded(node: &Node, id: &str) -> Value {
    let path = format!("/v1/spaces/default/executions/{id}");
    eventually("the execution succeeds", WAIT_MAX, || async {
        let execution = node.config(Method::GET, &path, None).await.json();
        if execution["status"] == "succeeded" {
            Ok(execution)
        } else {
            Err(execution)
        }
    })
    .await
}
