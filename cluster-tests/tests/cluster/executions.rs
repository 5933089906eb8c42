//! Asynchronous invocations on a cluster: one execution per idempotency key, one end, and the same response from every node.

#![expect(clippy::unwrap_used, reason = "a helper that panics fails its test")]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_tests::api::send;
use cluster_tests::{Answer, NoResponse, Node, Record, Sandbox, eventually, until};
use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};

/// How long an execution may take on a busy machine.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(30);

/// Registers a function that records each run in a file, runs `then`, and returns its payload.
async fn register(sandbox: &Sandbox, id: &str, then: &str) -> PathBuf {
    let runs = sandbox.dir().join(format!("{id}.runs"));
    let script = format!("echo $$ >> {}; {then}; cat", runs.display());
    let record = Record::command(id, ["sh", "-c", &script]).stdio();
    sandbox.register(&record).await;
    runs
}

pub(crate) fn runs(path: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

async fn try_submit(node: &Node, key: Option<&str>, body: &Value) -> Result<Answer, NoResponse> {
    let mut request = node.request(Method::POST, &node.functions_url("/invoke"));
    if let Some(key) = key {
        request = request.header("idempotency-key", key);
    }
    send(request.header("prefer", "respond-async").json(body)).await
}

/// Submits an invocation, and returns the execution's id.
pub(crate) async fn submit(node: &Node, key: Option<&str>, body: &Value) -> String {
    let answer = try_submit(node, key, body).await.unwrap();
    assert_eq!(answer.status, 202, "{answer:?}");
    answer.json()["execution"].as_str().unwrap().to_owned()
}

pub(crate) fn path(id: &str) -> String {
    format!("/v1/spaces/default/executions/{id}")
}

/// Waits until a node reports this status of an execution.
pub(crate) async fn reaches(node: &Node, id: &str, status: &str) -> Value {
    let what = format!("execution {id} is {status}");
    eventually(&what, WAIT_MAX, || async {
        let answer = node.try_config(Method::GET, &path(id), None).await;
        let answer = answer.map_err(|lost| lost.what)?;
        if answer.status == 200 && answer.json()["status"] == status {
            Ok(answer.json())
        } else {
            Err(answer.body)
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn equal_keys_across_nodes_run_one_execution() {
    let sandbox = Sandbox::processes(3).await;
    let seen = register(&sandbox, "f", "true").await;
    let nodes = sandbox.nodes();
    let body = json!({ "function_name": "f", "payload": 7 });
    let calls = (0..100).map(|call| submit(&nodes[call % 3], Some("k"), &body));
    let ids: BTreeSet<String> = join_all(calls).await.into_iter().collect();
    assert_eq!(ids.len(), 1, "{ids:?}");
    let id = ids.first().unwrap();
    for node in &nodes {
        let execution = reaches(node, id, "succeeded").await;
        assert_eq!(execution["result"]["value"], "7", "{execution}");
        assert_eq!(execution["attemptsMade"], 1, "{execution}");
    }
    until("nothing waits", WAIT_MAX, || async {
        let mut waiting = 0.0;
        for node in &nodes {
            waiting += node.metric("gateway_events_backlog", "").await;
        }
        waiting == 0.0
    })
    .await;
    assert_eq!(runs(&seen).len(), 1);
    let other = json!({ "function_name": "f", "payload": 8 });
    let refused = try_submit(&nodes[1], Some("k"), &other).await.unwrap();
    assert_eq!(refused.status, 422, "{refused:?}");
}

/// The node dies after or during a call; then the same key names one execution, which ends once.
#[tokio::test(flavor = "multi_thread")]
async fn idempotency_key_survives_kill_9_of_accepting_node() {
    let sandbox = Sandbox::processes(3).await;
    let seen = register(&sandbox, "f", "true").await;
    let first = sandbox.node(0);
    let second = sandbox.node(1);
    let later = json!({ "function_name": "f", "payload": 1, "delay_seconds": 3 });
    let id = submit(&first, Some("told"), &later).await;
    // The node is killed during these calls, so their clients get no response.
    let keys: Vec<String> = (0..20).map(|key| format!("cut-{key}")).collect();
    let calls = keys.iter().map(|key| try_submit(&first, Some(key), &later));
    let calls = async {
        let first_of_them = futures_util::future::select_all(calls.map(Box::pin));
        let (_, _, others) = first_of_them.await;
        first.kill9();
        join_all(others).await;
    };
    calls.await;
    assert_eq!(submit(&second, Some("told"), &later).await, id);
    let again = keys.iter().map(|key| submit(&second, Some(key), &later));
    let mut ids: BTreeSet<String> = join_all(again).await.into_iter().collect();
    ids.insert(id.clone());
    assert_eq!(ids.len(), 21);
    for id in &ids {
        let execution = reaches(&second, id, "succeeded").await;
        assert_eq!(execution["attemptsMade"], 1, "{execution}");
    }
    assert_eq!(runs(&seen).len(), 21, "each ran once");
    first.restart();
    first.wait_ready(WAIT_MAX).await;
    assert_eq!(submit(&first, Some("told"), &later).await, id);
}

/// The node is stopped during calls, and resumed after another node has claimed the executions that it had not queued.
#[tokio::test(flavor = "multi_thread")]
async fn timing_node_stopped_while_accepting_runs_nothing_twice() {
    let sandbox = Sandbox::processes(3).await;
    let seen = register(&sandbox, "f", "true").await;
    let first = sandbox.node(0);
    let second = sandbox.node(1);
    let later = json!({ "function_name": "f", "payload": 1, "delay_seconds": 6 });
    let keys: Vec<String> = (0..30).map(|key| format!("k{key}")).collect();
    let mut calls = tokio::task::JoinSet::new();
    for key in keys.clone() {
        let first = first.clone();
        let later = later.clone();
        calls.spawn(async move { (try_submit(&first, Some(&key), &later).await, key) });
    }
    let mut answers = vec![calls.join_next().await.unwrap().unwrap()];
    first.stop();
    let again = keys.iter().map(|key| submit(&second, Some(key), &later));
    let ids = join_all(again).await;
    first.cont();
    answers.extend(calls.join_all().await);
    for (answer, key) in answers {
        let answer = answer.unwrap();
        let place = keys.iter().position(|known| *known == key).unwrap();
        match answer.status {
            202 => assert_eq!(answer.json()["execution"], ids[place], "{key}"),
            // Another node has claimed it, so the client repeats the call.
            503 => assert_eq!(submit(&first, Some(&key), &later).await, ids[place]),
            _ => panic!("{key}: {answer:?}"),
        }
    }
    for id in &ids {
        let execution = reaches(&second, id, "succeeded").await;
        assert_eq!(execution["attemptsMade"], 1, "{execution}");
    }
    assert_eq!(runs(&seen).len(), keys.len(), "each ran once");
}

#[tokio::test(flavor = "multi_thread")]
async fn result_is_readable_after_executing_node_was_killed() {
    let sandbox = Sandbox::processes(3).await;
    register(&sandbox, "f", "true").await;
    let first = sandbox.node(0);
    let second = sandbox.node(1);
    let body = json!({ "function_name": "f", "payload": { "n": 1 } });
    let id = submit(&first, None, &body).await;
    reaches(&second, &id, "succeeded").await;
    first.kill9();
    let execution = reaches(&second, &id, "succeeded").await;
    assert_eq!(execution["result"]["value"], r#"{"n":1}"#, "{execution}");
    assert_eq!(execution["acceptedBy"], first.name(), "{execution}");
    let here = format!("{}?function=f", path("").trim_end_matches('/'));
    let listed = sandbox.node(2).config(Method::GET, &here, None).await;
    assert_eq!(listed.json()["executions"][0]["id"], id, "{listed:?}");
}

/// The node is killed while the function runs: another node restarts the execution, which ends once.
#[tokio::test(flavor = "multi_thread")]
async fn execution_of_killed_node_is_restarted() {
    let sandbox = Sandbox::processes(3).await;
    let seen = register(&sandbox, "f", "sleep 600").await;
    let first = sandbox.node(0);
    let second = sandbox.node(1);
    let body = json!({ "function_name": "f", "payload": 5 });
    let id = submit(&first, None, &body).await;
    reaches(&second, &id, "running").await;
    until("it runs", WAIT_MAX, || async { runs(&seen).len() == 1 }).await;
    let record = format!("echo $$ >> {}; cat", seen.display());
    let record = Record::command("f", ["sh", "-c", &record]).stdio();
    first.kill9();
    second.update(&sandbox.record(&record)).await;
    let execution = reaches(&second, &id, "succeeded").await;
    assert_eq!(execution["attemptsMade"], 2, "{execution}");
    let lost = &execution["attempts"][0]["error"]["code"];
    assert_eq!(lost, "interrupted", "{execution}");
}

#[tokio::test(flavor = "multi_thread")]
async fn running_execution_can_be_cancelled_from_another_node() {
    let sandbox = Sandbox::processes(3).await;
    let seen = register(&sandbox, "f", "sleep 600").await;
    let first = sandbox.node(0);
    let second = sandbox.node(1);
    let body = json!({ "function_name": "f" });
    let id = submit(&first, None, &body).await;
    until("it runs", WAIT_MAX, || async { !runs(&seen).is_empty() }).await;
    let cancelled = second.config(Method::DELETE, &path(&id), None).await;
    assert_eq!(
        (cancelled.status, &cancelled.json()["status"]),
        (200, &json!("cancelled"))
    );
    let process = PathBuf::from("/proc").join(&runs(&seen)[0]);
    until("its process is gone", WAIT_MAX, || async {
        !process.exists()
    })
    .await;
    until("the queue has removed it", WAIT_MAX, || async {
        let void = first.metric("hearth_deliveries_total", "outcome=\"void\"");
        void.await == 1.0
    })
    .await;
    let booked = async |change: &str| {
        let label = format!("change=\"{change}\"");
        first.metric("hearth_queue_deliveries_total", &label).await
    };
    assert_eq!(
        (booked("void").await, booked("delivered").await),
        (1.0, 0.0)
    );
    assert_eq!(runs(&seen).len(), 1, "it must not start again");
    reaches(&sandbox.node(2), &id, "cancelled").await;
}

/// While etcd is unreachable, new calls fail promptly; an execution that ended meanwhile is not repeated afterwards.
#[tokio::test(flavor = "multi_thread")]
async fn result_from_store_outage_is_recorded_afterwards() {
    let mut sandbox = Sandbox::processes(3).await;
    let go = sandbox.dir().join("go");
    let wait = format!("until [ -e {} ]; do sleep 0.1; done", go.display());
    let seen = register(&sandbox, "f", &wait).await;
    let first = sandbox.node(0);
    let second = sandbox.node(1);
    let body = json!({ "function_name": "f", "payload": 3 });
    let id = submit(&first, None, &body).await;
    reaches(&second, &id, "running").await;
    until("it runs", WAIT_MAX, || async { runs(&seen).len() == 1 }).await;
    sandbox.etcd().kill9();
    std::fs::write(&go, "").unwrap();
    let refused = try_submit(&first, Some("k"), &body).await.unwrap();
    assert_eq!(refused.status, 503, "{refused:?}");
    assert_eq!(refused.summary(), "503 store_unavailable;store");
    let read = first.config(Method::GET, &path(&id), None).await;
    assert_eq!(read.status, 503, "{read:?}");
    sandbox.etcd_mut().restart().await;
    let execution = reaches(&second, &id, "succeeded").await;
    assert_eq!(execution["attemptsMade"], 1, "{execution}");
    assert_eq!(runs(&seen).len(), 1);
    let again = submit(&second, Some("k"), &body).await;
    reaches(&first, &again, "succeeded").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn executions_of_single_node_survive_kill_9() {
    let sandbox = Sandbox::builder().nodes(1).embedded().start().await;
    let seen = register(&sandbox, "f", "true").await;
    let node = sandbox.node(0);
    let done = json!({ "function_name": "f", "payload": 1 });
    let done = submit(&node, None, &done).await;
    reaches(&node, &done, "succeeded").await;
    let later = json!({ "function_name": "f", "payload": 2, "delay_seconds": 2 });
    let id = submit(&node, Some("k"), &later).await;
    node.kill9();
    node.restart();
    node.wait_ready(WAIT_MAX).await;
    assert_eq!(submit(&node, Some("k"), &later).await, id);
    let execution = reaches(&node, &id, "succeeded").await;
    assert_eq!(execution["result"]["value"], "2", "{execution}");
    let execution = reaches(&node, &done, "succeeded").await;
    assert_eq!(execution["result"]["value"], "1", "{execution}");
    assert_eq!(runs(&seen).len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_responds_to_a_wait_when_the_job_has_finished() {
    let sandbox = Sandbox::processes(3).await;
    let gate = sandbox.dir().join("gate");
    let hold = format!("until [ -e {} ]; do sleep 0.05; done", gate.display());
    register(&sandbox, "f", &hold).await;
    let nodes = sandbox.nodes();
    let id = submit(
        &nodes[0],
        None,
        &json!({ "function_name": "f", "payload": 7 }),
    )
    .await;
    let wait = async |node: &Node, time: &str| {
        let path = format!("{}?wait={time}", path(&id));
        node.config(Method::GET, &path, None).await.json()
    };
    let open_gate = async {
        assert!(wait(&nodes[0], "500ms").await["endedAtMs"].is_null());
        std::fs::write(&gate, "").unwrap();
    };
    let waits = join_all(nodes.iter().map(|node| wait(node, "60s")));
    let (executions, ()) = tokio::join!(tokio::time::timeout(WAIT_MAX, waits), open_gate);
    for execution in executions.unwrap() {
        assert_eq!(execution["result"]["value"], "7", "{execution}");
    }
}
