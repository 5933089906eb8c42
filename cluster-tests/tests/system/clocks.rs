//! Clocks that jump while nodes run. `schedules.rs` has those that are wrong from the start.

#![expect(clippy::unwrap_used, reason = "a helper that panics fails its test")]

use std::time::Duration;

use cluster_tests::api::send;
use cluster_tests::clock::Clock;
use cluster_tests::machines::{Site, wait_healthy};
use cluster_tests::{Node, NodeOptions, Reaction, Record, Sandbox, Webhook, until};
use reqwest::Method;
use serde_json::{Value, json};

const WAIT_MAX: Duration = Duration::from_mins(1);
const DAY: i64 = 24 * 3600;

async fn submit(node: &Node, mut body: Value) -> String {
    body["async"] = json!(true);
    let request = node.request(Method::POST, &node.functions_url("/invoke"));
    let answer = send(request.json(&body)).await.unwrap();
    assert_eq!(answer.status, 202, "{answer:?}");
    answer.json()["execution"].as_str().unwrap().to_owned()
}

async fn status(node: &Node, id: &str) -> Value {
    let path = format!("/v1/spaces/default/executions/{id}");
    node.config(Method::GET, &path, None).await.json()["status"].take()
}

/// Runs an invocation to its end, and returns its id.
async fn finish(node: &Node, body: Value) -> String {
    let id = submit(node, body).await;
    until("it succeeds", WAIT_MAX, || async {
        status(node, &id).await == "succeeded"
    })
    .await;
    id
}

fn workflow(wait_seconds: u32) -> Value {
    json!({"function_name": "workflow", "payload": {"steps": 1, "waitSeconds": wait_seconds}})
}

fn job(delay_seconds: u32) -> Value {
    json!({"function_name": "hook", "delay_seconds": delay_seconds})
}

async fn start(builder: cluster_tests::Builder, clock: &Clock, hook: &Webhook) -> Sandbox {
    let options = NodeOptions {
        env: clock.env(),
        ..NodeOptions::default()
    };
    let builder = builder.env("HEARTH_EXECUTIONS__SWEEP_INTERVAL", "1s");
    let sandbox = builder.node(options).start().await;
    sandbox.register(&Record::http("hook", hook.url())).await;
    let program = Record::command("workflow", [env!("CARGO_BIN_EXE_workflow")]);
    sandbox.register(&program.lambda().durable()).await;
    sandbox
}

#[tokio::test(flavor = "multi_thread")]
async fn one_wrong_clock_of_three_ends_starts_and_deletes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let hook = Webhook::start(Reaction::Answer("")).await;
    let clock = Clock::new(dir.path().join("clock"));
    let sandbox = start(Sandbox::builder().nodes(2), &clock, &hook).await;
    let wrong = sandbox.node(2);
    let ended = [
        finish(&wrong, job(0)).await,
        finish(&wrong, workflow(0)).await,
    ];
    let waiting = submit(&wrong, workflow(3600)).await;
    let delayed = submit(&wrong, job(3600)).await;

    for (offset, is_restarted) in [(30 * DAY, false), (-DAY, false), (30 * DAY, true)] {
        clock.set(offset);
        if is_restarted {
            wrong.restart();
            wrong.wait_ready(WAIT_MAX).await;
            sandbox.wait_settled().await;
        }
        until("the node notices its clock", WAIT_MAX, || async {
            let skew = wrong.metric("hearth_clock_skew_seconds", "").await;
            (skew - offset as f64).abs() < 5.0
        })
        .await;
        // These last longer than a round of the timers and of the sweep.
        tokio::join!(finish(&wrong, workflow(3)), finish(&wrong, job(2)));
        assert_eq!(status(&wrong, &waiting).await, "running", "{offset}");
        assert_eq!(status(&wrong, &delayed).await, "queued", "{offset}");
        for id in &ended {
            assert_eq!(status(&wrong, id).await, "succeeded", "{offset}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn light_single_node_deletes_nothing_after_a_jump_and_goes_on_after_the_correction() {
    let dir = tempfile::tempdir().unwrap();
    let hook = Webhook::start(Reaction::Answer("")).await;
    let clock = Clock::new(dir.path().join("clock"));
    let sandbox = start(Sandbox::builder().embedded(), &clock, &hook).await;
    let node = sandbox.node(0);
    let ticks = Webhook::start(Reaction::Answer("")).await;
    sandbox.register(&Record::http("tick", ticks.url())).await;
    let schedule = json!({"scheduleId": "tick", "every": "1s", "functionId": "tick"});
    let path = "/v1/spaces/default/schedules";
    assert_eq!(
        node.config(Method::POST, path, Some(&schedule))
            .await
            .status,
        201
    );
    let ended = [
        finish(&node, job(0)).await,
        finish(&node, workflow(0)).await,
    ];

    for (offset, has_jumped) in [(30 * DAY, true), (0, false)] {
        clock.set(offset);
        until("the checks follow the clock", WAIT_MAX, || async {
            let findings = node.config(Method::GET, "/v1/cluster/findings", None).await;
            findings.body.contains("the clock has jumped ahead") == has_jumped
        })
        .await;
        tokio::join!(finish(&node, workflow(3)), finish(&node, job(2)));
        ticks.wait_for_events(ticks.ids().len() + 2).await;
        for id in &ended {
            assert_eq!(status(&node, id).await, "succeeded", "{offset}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn light_cluster_that_was_made_with_a_wrong_clock_works_after_the_correction() {
    for offset in [400 * DAY, -400 * DAY] {
        let site = Site::loopback();
        let [machine] = site.machines();
        let clock = Clock::new(site.dir().join("clock"));
        clock.set(offset);
        machine.set_env(clock.env());
        machine.init(&[]).await;
        let node = machine.spawn();
        until("the node starts", WAIT_MAX, || async {
            node.log().contains("node started")
        })
        .await;
        clock.set(0);
        node.wait_ready(WAIT_MAX).await;
        wait_healthy(&[&machine]).await;
    }
}
