//! Background work under faults and limits: no job runs twice, fails without having run, or waits while its function is idle.

#![expect(clippy::unwrap_used, reason = "a helper that panics fails its test")]

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use cluster_tests::scene::taken_over;
use cluster_tests::{Node, NodeOptions, Reaction, Record, Sandbox, Webhook, outage, until};
use reqwest::Method;
use serde_json::{Value, json};

use crate::executions::{WAIT_MAX, path, reaches, runs, submit};

/// A function with one slot and one attempt. Each run writes its payload to a file, and then waits until the gate is open.
struct Worker {
    runs: PathBuf,
    gate: PathBuf,
}

impl Worker {
    async fn register(sandbox: &Sandbox) -> Self {
        let runs = sandbox.dir().join("runs");
        let gate = sandbox.dir().join("gate");
        let script = format!(
            "echo \"$(cat)\" >> {}; until [ -e {} ]; do sleep 0.05; done",
            runs.display(),
            gate.display()
        );
        let record = Record::command("work", ["sh", "-c", &script])
            .stdio()
            .max(1);
        sandbox
            .register(&record.timeout_ms(120_000).delivery("attempts", json!(1)))
            .await;
        sandbox
            .subscribe(&json!({ "event": "due", "functionId": "work" }))
            .await;
        Self { runs, gate }
    }

    fn open_gate(&self) {
        std::fs::write(&self.gate, "").unwrap();
    }

    async fn wait_for_runs(&self, count: usize) {
        until("the jobs have run", WAIT_MAX, || async {
            runs(&self.runs).len() >= count
        })
        .await;
    }

    fn assert_each_ran_once(&self, count: usize) {
        let all = runs(&self.runs);
        assert_eq!(
            (all.len(), BTreeSet::from_iter(&all).len()),
            (count, count),
            "{all:?}"
        );
    }
}

async fn job(node: &Node, payload: u32) -> String {
    submit(
        node,
        None,
        &json!({ "function_name": "work", "payload": payload }),
    )
    .await
}

async fn dead_letters(node: &Node) -> Vec<Value> {
    let answer = node
        .try_config(Method::GET, "/v1/dead-letters", None)
        .await
        .unwrap();
    answer.json()["deadLetters"].as_array().unwrap().clone()
}

/// Kills the node twice: while an execution runs, and while an event does. Other jobs wait each time.
async fn only_running_jobs_are_interrupted(sandbox: Sandbox) {
    let worker = Worker::register(&sandbox).await;
    let node = sandbox.node(0);
    let restart = async || {
        node.kill9();
        node.restart();
        node.wait_ready(WAIT_MAX).await;
    };
    let interrupted = job(&node, 0).await;
    worker.wait_for_runs(1).await;
    assert_eq!(node.emit("due", &json!(1)).await.status, 202);
    restart().await;
    worker.wait_for_runs(2).await;
    let waiting = [job(&node, 2).await, job(&node, 3).await];
    assert_eq!(node.emit("due", &json!(4)).await.status, 202);
    assert_eq!(
        reaches(&node, &waiting[0], "queued").await["attemptsMade"],
        0
    );
    node.kill9();
    worker.open_gate();
    node.restart();
    node.wait_ready(WAIT_MAX).await;

    for id in &waiting {
        assert_eq!(reaches(&node, id, "succeeded").await["attemptsMade"], 1);
    }
    assert_eq!(
        reaches(&node, &interrupted, "failed").await["error"]["code"],
        "interrupted"
    );
    worker.wait_for_runs(5).await;
    until(
        "the interrupted event is a dead letter",
        WAIT_MAX,
        || async { dead_letters(&node).await.len() == 1 },
    )
    .await;
    worker.assert_each_ran_once(5);
}

#[tokio::test(flavor = "multi_thread")]
async fn kill_interrupts_only_running_jobs_on_disk() {
    only_running_jobs_are_interrupted(Sandbox::builder().nodes(1).embedded().start().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn kill_interrupts_only_running_jobs_in_etcd() {
    only_running_jobs_are_interrupted(Sandbox::processes(1).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn kill_interrupts_only_running_jobs_in_nats() {
    only_running_jobs_are_interrupted(Sandbox::builder().nodes(1).nats().start().await).await;
}

/// The paused node holds the job in its queue, and runs it.
async fn job_outlasts_a_pause_of_four_seconds(sandbox: Sandbox) {
    let worker = Worker::register(&sandbox).await;
    let paused = sandbox.node(0);
    let other = sandbox.add_node(NodeOptions {
        is_process_denied: true,
        ..NodeOptions::default()
    });
    sandbox.wait_settled().await;
    let id = job(&paused, 0).await;
    worker.wait_for_runs(1).await;
    paused.stop();
    outage(Duration::from_secs(4)).await;
    paused.cont();
    sandbox.wait_settled().await;
    worker.open_gate();
    reaches(&other, &id, "succeeded").await;
    worker.assert_each_ran_once(1);
    assert_eq!(taken_over(&[other]).await, 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn timing_job_in_etcd_outlasts_a_pause() {
    job_outlasts_a_pause_of_four_seconds(Sandbox::processes(1).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_timing_job_in_nats_outlasts_a_pause() {
    job_outlasts_a_pause_of_four_seconds(Sandbox::builder().nodes(1).nats().start().await).await;
}

/// A node that runs functions, and one that forwards its jobs there.
async fn runner_and_sender() -> (Sandbox, Node, Node) {
    let sandbox = Sandbox::processes(1).await;
    let sender = sandbox.add_node(NodeOptions {
        is_process_denied: true,
        ..NodeOptions::default()
    });
    sandbox.wait_settled().await;
    let runner = sandbox.node(0);
    (sandbox, runner, sender)
}

#[tokio::test(flavor = "multi_thread")]
async fn job_that_waits_on_a_killed_peer_keeps_its_attempt() {
    let (sandbox, runner, sender) = runner_and_sender().await;
    let worker = Worker::register(&sandbox).await;
    let running = job(&sender, 0).await;
    worker.wait_for_runs(1).await;
    let waiting = job(&sender, 1).await;
    until("the second job waits on the peer", WAIT_MAX, || async {
        runner.in_flight().await == 2
    })
    .await;
    reaches(&sender, &waiting, "queued").await;

    runner.kill9();
    reaches(&sender, &running, "failed").await;
    worker.open_gate();
    runner.restart();

    assert_eq!(
        reaches(&sender, &waiting, "succeeded").await["attemptsMade"],
        1
    );
    worker.assert_each_ran_once(2);
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_waits_for_a_forwarded_job_and_starts_no_other() {
    let (sandbox, runner, sender) = runner_and_sender().await;
    let worker = Worker::register(&sandbox).await;
    let running = job(&sender, 0).await;
    worker.wait_for_runs(1).await;

    runner.term();
    until("it says what it waits for", WAIT_MAX, || async {
        runner.log().contains("1 of default/work")
    })
    .await;
    let accepted = job(&runner, 1).await;
    worker.open_gate();
    assert!(runner.exited(WAIT_MAX).await.success());

    reaches(&sender, &running, "succeeded").await;
    worker.assert_each_ran_once(1);
    runner.restart();
    assert_eq!(
        reaches(&sender, &accepted, "succeeded").await["attemptsMade"],
        1
    );
}

async fn peer_runs_the_jobs_that_a_stopping_node_accepts(sandbox: Sandbox) {
    let worker = Worker::register(&sandbox).await;
    let stopping = sandbox.node(0);
    let webhook = Webhook::start(Reaction::Answer("")).await;
    for name in ["a", "b"] {
        sandbox.register(&Record::http(name, webhook.url())).await;
        sandbox
            .subscribe(&json!({ "event": "paid", "functionId": name }))
            .await;
    }
    let running = job(&stopping, 0).await;
    worker.wait_for_runs(1).await;
    let peer = sandbox.add_node(NodeOptions::default());
    sandbox.wait_settled().await;

    stopping.term();
    until("it waits for its job", WAIT_MAX, || async {
        stopping.log().contains("1 of default/work")
    })
    .await;
    for number in 1..=2 {
        assert_eq!(stopping.emit("paid", &json!(number)).await.status, 202);
        until("both subscribers have the event", WAIT_MAX, || async {
            webhook.envelopes().len() == 2 * number
        })
        .await;
    }

    worker.open_gate();
    assert!(stopping.exited(WAIT_MAX).await.success());
    reaches(&peer, &running, "succeeded").await;
    worker.assert_each_ran_once(1);
    assert_eq!(webhook.envelopes().len(), 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn stopping_node_hands_over_jobs_in_etcd() {
    peer_runs_the_jobs_that_a_stopping_node_accepts(Sandbox::processes(1).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_stopping_node_hands_over_jobs_in_nats() {
    peer_runs_the_jobs_that_a_stopping_node_accepts(
        Sandbox::builder().nodes(1).nats().start().await,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backoff_ends_with_a_retry_or_the_deletion_of_the_function() {
    let sandbox = Sandbox::processes(2).await;
    let webhook = Webhook::start(Reaction::Fail).await;
    let backoff = json!({ "initialSeconds": 1800, "maxSeconds": 3600 });
    let record = Record::http("work", webhook.url()).delivery("backoff", backoff);
    sandbox.register(&record).await;
    let node = sandbox.node(0);
    let other = sandbox.node(1);
    let id = job(&node, 1).await;
    let backs_off_after = async |attempt: usize| {
        until("the next attempt has a time", WAIT_MAX, || async {
            let execution = reaches(&other, &id, "queued").await;
            execution["attempts"][attempt - 1]["nextAttemptAtMs"].is_u64()
        })
        .await;
    };
    backs_off_after(1).await;
    let retry = format!("{}/retry", path(&id));
    let retried = other.try_config(Method::POST, &retry, None).await.unwrap();
    assert_eq!(retried.json()["execution"], id);
    backs_off_after(2).await;

    let function = "/v1/spaces/default/functions/work";
    let deleted = other.try_config(Method::DELETE, function, None).await;
    assert_eq!(deleted.unwrap().status, 204);
    sandbox.register(&record).await;
    let failed = reaches(&node, &id, "failed").await;
    assert_eq!(failed["error"]["code"], "function_not_found");
    assert_eq!(failed["attemptsMade"], 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_execution_shows_its_payload_and_is_retried_once() {
    let sandbox = Sandbox::processes(2).await;
    let fixed = sandbox.dir().join("fixed");
    let script = format!("wc -c; test -e {}", fixed.display());
    let record = Record::command("f", ["sh", "-c", &script]).stdio();
    sandbox
        .register(&record.delivery("attempts", json!(1)))
        .await;
    let node = sandbox.node(0);
    let other = sandbox.node(1);
    let payload = "x".repeat(900_000);
    let id = submit(
        &node,
        None,
        &json!({ "function_name": "f", "payload": payload }),
    )
    .await;
    assert!(reaches(&other, &id, "failed").await["payload"]["value"] == payload);

    std::fs::write(fixed, "").unwrap();
    let retry = async |node: &Node, id: &str| {
        let path = format!("{}/retry", path(id));
        node.try_config(Method::POST, &path, None).await.unwrap()
    };
    let (first, second) = tokio::join!(retry(&node, &id), retry(&other, &id));
    assert_eq!(
        (first.status, second.status),
        (202, 202),
        "{first:?} {second:?}"
    );
    let new = first.json()["execution"].as_str().unwrap().to_owned();
    assert_eq!(second.json()["execution"], new);

    let repeated = reaches(&node, &new, "succeeded").await;
    assert_eq!(repeated["retryOf"], id);
    assert!(
        repeated["result"]["value"].to_string().contains("900002"),
        "{repeated}"
    );
    assert_eq!(reaches(&node, &id, "failed").await["retriedAs"], new);
    assert_eq!(retry(&node, &new).await.status, 409);
}

/// With a pause for each refused delivery, these would take minutes.
#[tokio::test(flavor = "multi_thread")]
async fn backlogs_of_three_nodes_share_the_limits_of_their_functions() {
    let sandbox = Sandbox::processes(3).await;
    let mut webhooks = Vec::new();
    for (limit, value) in [
        ("concurrency", json!(1)),
        ("concurrent", json!(1)),
        ("rate", json!({ "perSecond": 40, "burst": 1 })),
    ] {
        let webhook = Webhook::start(Reaction::Answer("")).await;
        let record = Record::http(limit, webhook.url()).limit(limit, value);
        sandbox
            .register(&record.delivery("attempts", json!(1)))
            .await;
        sandbox
            .subscribe(&json!({ "event": "due", "functionId": limit }))
            .await;
        webhooks.push(webhook);
    }
    let nodes = sandbox.nodes();
    let emits =
        (0..150).map(async |number| nodes[number % 3].emit("due", &json!(number)).await.status);
    assert_eq!(futures_util::future::join_all(emits).await, [202; 150]);
    for webhook in &webhooks {
        until("all events are delivered", WAIT_MAX, || async {
            webhook.ids().len() == 150
        })
        .await;
        assert_eq!(webhook.envelopes().len(), 150);
    }
}
