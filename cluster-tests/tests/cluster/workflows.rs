//! Workflows survive the loss of a node and an outage of the store, and a superseded invocation writes nothing.

use std::time::Duration;

use cluster_tests::node::hearth;
use cluster_tests::workflows::scenario::with_quick_takeover;
use cluster_tests::workflows::{Broken, Clients, Findings};
use cluster_tests::{Builder, NodeOptions, Sandbox, program, until};
use reqwest::Method;
use serde_json::json;
use tokio::process::Command;

const PROGRAM: &str = env!("CARGO_BIN_EXE_workflow");

const HELD: &str = Clients::HELD_STEP;

/// How long a workflow may take on a busy machine, with its faults.
const ENDED: Duration = Duration::from_secs(100);

#[tokio::test(flavor = "multi_thread")]
async fn workflows_of_a_killed_node_continue_on_others() {
    let sandbox = with_quick_takeover().nodes(3).start().await;
    let clients = Clients::register(&sandbox, PROGRAM).await.holding();
    let fault = async {
        clients.wait_runs(20, "started", HELD).await;
        let mut loads = Vec::new();
        for node in sandbox.nodes() {
            loads.push((node.in_flight().await, node));
        }
        let (_, busiest) = loads.iter().max_by_key(|(load, _)| *load).unwrap();
        busiest.kill9();
        clients.release();
    };
    tokio::join!(clients.run(20, Duration::ZERO, ENDED), fault);

    let findings = clients.evaluate();
    assert!(findings.broken.is_empty(), "{findings}");
    assert_eq!(findings.workflows, 20, "{findings}");
    assert!(findings.repeated > 0, "the kill hit no step:\n{findings}");
}

#[tokio::test(flavor = "multi_thread")]
async fn checkpoints_get_5xx_while_etcd_is_stopped() {
    let sandbox = Sandbox::processes(1).await;
    let clients = Clients::register(&sandbox, PROGRAM).await.holding();
    let fault = async {
        clients.wait_runs(1, "acknowledged", "poll").await;
        sandbox.etcd().stop();
        clients.release();
        clients.wait_runs(1, "status", "").await;
        let refusals = clients.runs("status", "4");
        assert!(refusals.is_empty(), "{}", clients.evaluate());
        assert!(clients.runs("acknowledged", HELD).is_empty());
        sandbox.etcd().cont();
    };
    tokio::join!(clients.run(1, Duration::ZERO, ENDED), fault);

    let findings = clients.evaluate();
    assert!(findings.broken.is_empty(), "{findings}");
}

#[tokio::test(flavor = "multi_thread")]
async fn workflow_of_a_full_space_ends_while_events_wait_for_room() {
    let builder = Sandbox::builder().env("HEARTH_QUEUE__CLUSTER_BYTES_MAX", "8KiB");
    Box::pin(fill_space_and_queue(builder)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_workflow_of_a_full_space_ends_while_events_fill_nats() {
    let builder = Sandbox::builder().env("HEARTH_QUEUE__JETSTREAM__LEN_MAX", "10");
    Box::pin(fill_space_and_queue(builder.nats())).await;
}

/// Fills the queue with events that cannot start their workflows, and checks that a running one ends.
async fn fill_space_and_queue(builder: Builder) {
    let builder = builder.env("HEARTH_WORKFLOWS__BYTES_MAX", "60KiB");
    let sandbox = builder.nodes(1).start().await;
    let clients = Clients::register(&sandbox, PROGRAM).await.holding();
    let node = sandbox.node(0);
    sandbox
        .subscribe(&json!({ "event": "placed", "functionId": Clients::FUNCTION }))
        .await;
    let fill = async {
        clients.wait_runs(1, "started", HELD).await;
        let large = node
            .invoke(Clients::FUNCTION, json!({ "padding": "x".repeat(41_000) }))
            .await;
        assert!(large.is_ok(), "{large:?}");
        let refused = node.invoke(Clients::FUNCTION, json!({})).await;
        assert_eq!(refused.status, 429, "{refused:?}");
        until("events fill the queue", ENDED, || async {
            node.emit("placed", &json!({})).await.status == 503
        })
        .await;
        clients.release();
    };
    tokio::join!(clients.run(1, Duration::ZERO, ENDED), fill);

    let findings = clients.evaluate();
    assert!(findings.broken.is_empty(), "{findings}");
    assert!(node.dead_letters().await.is_empty());
    let report = node.config(Method::GET, "/v1/cluster/findings", None).await;
    assert!(report.body.contains("no workflow can start"), "{report:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn running_workflow_is_found_by_name_and_an_export_warns_about_it() {
    let sandbox = Sandbox::processes(1).await;
    let clients = Clients::register(&sandbox, PROGRAM).await.holding();
    let node = sandbox.node(0);
    let run = async |line: &str| {
        let mut command = Command::from(hearth());
        command
            .args(["--api", &node.config_url("")])
            .args(line.split(' '));
        let output = program::output(line, command, ENDED).await;
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let inspect = async {
        clients.wait_runs(2, "started", HELD).await;
        let exported = run("export").await;
        assert!(exported.contains("workflows are running"), "{exported}");
        let shown = run("execution show workflow/w0").await;
        assert!(shown.contains("name: w0\nstatus: running"), "{shown}");
        for (query, status, expected) in [
            ("function=other&name=w0", 200, r#""executions":[]"#),
            (
                "function=workflow&name=w0&status=failed",
                200,
                r#""executions":[]"#,
            ),
            ("name=w0", 400, "expected the parameter function"),
            ("function=workflow&name=a/b", 400, "expected 1 to 64"),
        ] {
            let path = format!("/v1/spaces/default/executions?{query}");
            let answer = node.config(Method::GET, &path, None).await;
            assert_eq!(answer.status, status, "{answer:?}");
            assert!(answer.body.contains(expected), "{answer:?}");
        }
        let release = async {
            let unfinished = run("execution wait workflow/w0 --within 500ms").await;
            assert!(unfinished.contains("is still "), "{unfinished}");
            clients.release();
        };
        // Unless the end of the workflow wakes it, the request waits for 30 s.
        let wait = run("execution wait workflow/w0 --json");
        let (finished, ()) =
            tokio::join!(tokio::time::timeout(Duration::from_secs(25), wait), release);
        assert!(finished.unwrap().contains(r#""status":"succeeded""#));
    };
    tokio::join!(clients.run(2, Duration::ZERO, ENDED), inspect);

    let exported = run("export").await;
    assert!(!exported.contains("workflows are running"), "{exported}");
}

#[tokio::test(flavor = "multi_thread")]
async fn long_superseded_invocation_writes_nothing() {
    let sandbox = with_quick_takeover().nodes(1).start().await;
    let findings = Box::pin(supersede(&sandbox)).await;
    assert!(findings.broken.is_empty(), "{findings}");
}

/// Only debug builds of the node read the variable.
#[tokio::test(flavor = "multi_thread")]
async fn long_checker_fails_without_fencing() {
    let builder = with_quick_takeover().env("WORKFLOW_FAULT_NO_FENCING", "1");
    let sandbox = builder.nodes(1).start().await;
    let findings = Box::pin(supersede(&sandbox)).await;
    assert!(findings.count(Broken::SupersededWrite) > 0, "{findings}");
}

/// Pauses the only node during a step, until a new node runs the same step. The old invocation then sends its checkpoint first, to
/// a new node: its own would end the instance as soon as it continues.
async fn supersede(sandbox: &Sandbox) -> Findings {
    let clients = Clients::register(sandbox, PROGRAM).await.holding();
    let paused = sandbox.node(0);
    let fault = async {
        clients.wait_runs(1, "acknowledged", "poll").await;
        sandbox.add_node(NodeOptions::default());
        sandbox.add_node(NodeOptions::default());
        sandbox.wait_settled().await;
        let old = clients.runs("acknowledged", "poll");
        paused.stop();
        clients
            .wait_runs(old.len() + 1, "acknowledged", "poll")
            .await;

        let old = &old[0];
        clients.release_to(old, &sandbox.node(1));
        until("the old checkpoint has ended", ENDED, || async {
            let has = |what: &str| clients.runs(what, HELD).contains(old);
            has("acknowledged") || has("refused")
        })
        .await;
        paused.cont();
        clients.release();
    };
    tokio::join!(clients.run(1, Duration::ZERO, ENDED), fault);
    clients.evaluate()
}
