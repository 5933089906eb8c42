//! Work that the old node leaves unfinished: workflows, delayed jobs and a group.

use cluster_tests::api::send;
use cluster_tests::stored_data::{DOWNTIME, ORDERED, WaitingWorkflow};
use reqwest::Method;
use serde_json::{Value, json};

use crate::writer::{FixtureWriter, script, text};

/// The durable function, in its live release.
const WORKFLOW: &str = "order:live";

/// Runs one workflow to its end, and another until it waits for a callback.
pub(crate) async fn start_workflows(writer: &mut FixtureWriter) {
    let finished = writer
        .invoke_async(WORKFLOW, json!({"id": "finished", "steps": 2}), json!({}))
        .await;
    writer.wait_status(&finished, "succeeded").await;
    let payload = json!({"id": "waiting", "steps": 3, "waitAfter": 2, "callback": true});
    let execution = writer.invoke_async(WORKFLOW, payload, json!({})).await;
    wait_suspended(writer, &execution, "callback").await;
    for id in [&finished, &execution] {
        let path = format!("/v1/spaces/default/executions/{id}");
        writer.expect(&path).await;
        writer.expect(&format!("{path}/operations")).await;
    }

    let path = format!("/v1/spaces/default/executions/{execution}/operations");
    let operations = writer.expected.answers[&path]["operations"].as_array();
    let operations = operations.expect("a workflow has operations");
    let find = |id: &str| {
        let found = operations.iter().find(|operation| operation["id"] == id);
        found.unwrap_or_else(|| panic!("no {id} in {operations:?}"))
    };
    let result =
        |id: &str| serde_json::from_str(&text(find(id), "result")).expect("a result is JSON");
    writer.expected.workflow = WaitingWorkflow {
        execution,
        callback: text(find("callback"), "callbackId"),
        steps: vec![result("step-0"), result("step-1")],
    };
}

/// Starts a job and a workflow whose timers expire while no node runs.
pub(crate) async fn delay_work(writer: &mut FixtureWriter) {
    let seconds = DOWNTIME.as_secs() - 30;
    let job = writer
        .invoke_async("silent", json!({}), json!({"delay_seconds": seconds}))
        .await;
    let payload = json!({"id": "sleeping", "steps": 2, "waitAfter": 1, "waitSeconds": seconds});
    let workflow = writer.invoke_async(WORKFLOW, payload, json!({})).await;
    wait_suspended(writer, &workflow, "wait").await;
    writer.expected.delayed = vec![job, workflow];
}

/// Checks that writing the fixture has not taken longer than the delays.
pub(crate) async fn assert_still_delayed(writer: &FixtureWriter) {
    for id in &writer.expected.delayed {
        let path = format!("/v1/spaces/default/executions/{id}");
        let execution = writer.config(Method::GET, &path, Value::Null).await.json();
        assert!(execution["endedAtMs"].is_null(), "{execution}");
    }
}

/// Queues jobs and events in one group. The first job fails, and blocks the others.
pub(crate) async fn fill_group(writer: &mut FixtureWriter) {
    let file = format!("\"$TMPDIR/{ORDERED}\"");
    let function = json!({
        "functionId": "ordered", "type": "process",
        "provider": script(&format!("test -e {file} && echo \"$(cat)\" >>{file}")),
        "delivery": {"concurrentPerGroup": 1, "idempotent": true, "attempts": 1000},
    });
    writer.make("functions", [function]).await;
    let subscription = json!({"event": "invoice.due", "functionId": "ordered"});
    writer.make("subscriptions", [subscription]).await;
    for number in 0..4 {
        let job = json!({"job": number});
        writer
            .invoke_async("ordered", job.clone(), json!({"group": "customer-7"}))
            .await;
        let event = json!({"event": number});
        let request = writer
            .node
            .request(Method::POST, &writer.node.events_url("/"))
            .header("ce-specversion", "1.0")
            .header("ce-type", "invoice.due")
            .header("ce-source", "billing")
            .header("ce-id", format!("invoice-{number}"))
            .header("ce-partitionkey", "customer-7");
        let answer = send(request.json(&event)).await.expect("the node responds");
        assert_eq!(answer.status, 202, "{answer:?}");
        writer.expected.grouped.extend([job, event]);
    }
}

/// Waits until a workflow has started an operation, and its invocation has finished.
async fn wait_suspended(writer: &FixtureWriter, workflow: &str, operation_id: &str) {
    let path = format!("/v1/spaces/default/executions/{workflow}");
    // A workflow also counts as waiting before its first invocation.
    let has_started = |timeline: &Value| {
        let mut operations = timeline["operations"].as_array().into_iter().flatten();
        operations.any(|operation| operation["id"] == operation_id)
    };
    writer
        .wait_for(&format!("{path}/operations"), has_started)
        .await;
    let is_waiting = |execution: &Value| execution["workflow"]["isWaiting"] == true;
    writer.wait_for(&path, is_waiting).await;
}
