//! A node is killed with SIGKILL: the effect on its clients, and on those of other nodes.

use std::time::Duration;

use cluster_tests::load::counts;
use cluster_tests::{Load, Node, NodeOptions, Record, Sandbox, Targets, eventually, until};
use futures_util::future::join;
use serde_json::json;
use tokio::time::Instant;

/// How long after a kill a connection may still look alive to a peer that is busy: the kernel has closed it, and the peer has not
/// read that yet. A call sent on it cannot be distinguished from one that ran.
const KILL_DETECTION_MAX: Duration = Duration::from_millis(250);

/// How soon a caller must get the error for a killed node, on a busy machine: before the call would have ended.
const PROMPT: Duration = Duration::from_secs(6);

#[tokio::test(flavor = "multi_thread")]
async fn timing_other_nodes_serve_while_one_is_killed() {
    let sandbox = Sandbox::processes(3).await;
    let record = Record::process("sleep", "sleep").concurrency(8);
    let (_, home) = sandbox.register_warm(&record, json!({ "ms": 1 })).await;
    let survivors = sandbox.others(home.name());

    let load = Load::start(
        Targets::Each(survivors.clone()),
        4,
        "sleep",
        |_| json!({ "ms": 20 }),
    );
    load.more_successes(40, Duration::from_secs(20)).await;
    let killed = Instant::now();
    home.kill9();
    let dead = Instant::now();
    load.more_successes(100, Duration::from_secs(20)).await;
    let calls = load.stop().await;

    let failures: Vec<_> = calls.iter().filter(|call| !call.is_ok()).collect();
    for call in &failures {
        assert_eq!(call.summary(), "502 interrupted;peer", "{call:?}");
        assert!(
            call.begun <= dead + KILL_DETECTION_MAX,
            "began {:?} after the kill: {call:?}",
            call.begun - killed
        );
        assert!(call.ended >= killed, "failed before the kill: {call:?}");
    }
    assert!(
        failures.len() <= 4,
        "each client had one call in flight: {}",
        counts(&calls)
    );
    for survivor in survivors {
        until(
            "the dead node leaves the view",
            Duration::from_secs(5),
            || async { survivor.alive().await.len() == 2 },
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn call_forwarded_to_killed_node_is_interrupted() {
    let sandbox = Sandbox::processes(3).await;
    let (_, home) = sandbox
        .register_warm(&Record::process("sleep", "sleep"), json!({ "ms": 1 }))
        .await;
    let caller = sandbox.others(home.name())[0].clone();

    let (answer, killed) = join(
        caller.invoke("sleep", json!({ "ms": 20_000 })),
        kill_busy(&home),
    )
    .await;

    assert_eq!(answer.summary(), "502 interrupted;peer", "{answer:?}");
    assert_eq!(answer.json()["code"], "interrupted", "{answer:?}");
    assert!(
        killed.elapsed() < PROMPT,
        "failed after {:?}",
        killed.elapsed()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn idempotent_call_is_retried_on_another_node() {
    let sandbox = Sandbox::processes(3).await;
    let record = Record::process("sleep", "sleep").idempotent();
    let (_, home) = sandbox.register_warm(&record, json!({ "ms": 1 })).await;
    let caller = sandbox.others(home.name())[0].clone();

    let (answer, _) = join(
        caller.invoke("sleep", json!({ "ms": 2_000 })),
        kill_busy(&home),
    )
    .await;

    assert!(answer.is_ok(), "{answer:?}");
    assert_ne!(answer.node.as_deref(), Some(home.name()), "{answer:?}");
}

/// The caller's own node runs no processes, so the cold start happens on a peer, which dies before the function is up.
#[tokio::test(flavor = "multi_thread")]
async fn calls_avoid_node_killed_during_cold_start() {
    let caller = NodeOptions {
        is_process_denied: true,
        ..NodeOptions::default()
    };
    let sandbox = Sandbox::builder().nodes(2).node(caller).start().await;
    let record = Record::process("slow", "sleep")
        .env("SLEEP_START_MS", "1500")
        .idempotent();
    sandbox.register(&record).await;
    let caller = sandbox.node(2);
    let others = sandbox.others(caller.name());

    let kill = async {
        let busy = eventually(
            "a peer starts the function",
            Duration::from_secs(10),
            || async {
                for node in &others {
                    if node.in_flight().await > 0 {
                        return Ok(node.clone());
                    }
                }
                Err("none has a call in flight")
            },
        )
        .await;
        busy.kill9();
        busy
    };
    let (answer, dead) = join(caller.invoke("slow", json!({ "ms": 1 })), kill).await;

    assert!(answer.is_ok(), "the third node could run it: {answer:?}");
    assert_ne!(answer.node.as_deref(), Some(dead.name()), "{answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn cold_start_on_killed_node_fails_promptly() {
    let caller = NodeOptions {
        is_process_denied: true,
        ..NodeOptions::default()
    };
    let sandbox = Sandbox::builder().nodes(1).node(caller).start().await;
    sandbox
        .register(&Record::process("slow", "sleep").env("SLEEP_START_MS", "10000"))
        .await;
    let home = sandbox.node(0);
    let caller = sandbox.node(1);

    let (answer, killed) = join(caller.invoke("slow", json!({ "ms": 1 })), kill_busy(&home)).await;

    // No other node can run it, and the caller's node cannot know how far the start had come.
    assert!(matches!(answer.status, 502 | 503), "{answer:?}");
    assert!(
        killed.elapsed() < PROMPT,
        "failed after {:?}: {answer:?}",
        killed.elapsed()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_node_keeps_id_with_new_generation() {
    let sandbox = Sandbox::processes(2).await;
    let witness = sandbox.node(0);
    let node = sandbox.node(1);
    let seen = async || -> Result<(String, u64), String> {
        let cluster = witness.cluster().await?;
        let node = cluster
            .nodes
            .into_iter()
            .find(|seen| seen.name == "n2" && seen.state == "alive");
        node.map(|node| (node.id, node.generation))
            .ok_or_else(|| "n2 is not alive".to_owned())
    };
    let (id, generation) = seen().await.expect("a settled cluster shows n2");

    node.kill9();
    node.restart();
    node.wait_ready(Duration::from_secs(20)).await;

    let id_now = eventually(
        "n2 is back in a later generation",
        Duration::from_secs(10),
        || async {
            let now = seen().await?;
            if now.1 > generation {
                Ok(now.0)
            } else {
                Err(format!("{now:?}"))
            }
        },
    )
    .await;
    assert_eq!(id_now, id, "a restart keeps the id");
}

/// Kills a node as soon as a call is in flight there, and returns when.
async fn kill_busy(node: &Node) -> Instant {
    until("the call is in flight", Duration::from_secs(10), || async {
        node.in_flight().await > 0
    })
    .await;
    let killed = Instant::now();
    node.kill9();
    killed
}
