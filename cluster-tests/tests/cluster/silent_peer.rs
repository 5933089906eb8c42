//! A node is stopped with SIGSTOP: its connections stay open, without responses.

use std::time::Duration;

use cluster_tests::{Load, NodeOptions, Record, Sandbox, Targets, full_length, outage, until};
use serde_json::json;
use tokio::time::Instant;

/// How long calls may still be sent to a silent node: until it has missed two probes of 250 ms, each with its whole interval, or
/// gossip declares it dead within 1.5 s; and as much again for a busy machine.
const NOTICED: Duration = Duration::from_secs(3);

/// How long the calls in flight on a silent node may last: about 5 s, and more on a busy machine.
const GIVEN_UP: Duration = Duration::from_secs(12);

#[tokio::test(flavor = "multi_thread")]
async fn timing_calls_succeed_while_peer_is_silent() {
    let sandbox = Sandbox::processes(3).await;
    let record = Record::process("sleep", "sleep").concurrency(8);
    let (_, home) = sandbox.register_warm(&record, json!({ "ms": 1 })).await;
    let others = sandbox.others(home.name());

    let load = Load::start(
        Targets::Each(others.clone()),
        4,
        "sleep",
        |_| json!({ "ms": 10 }),
    );
    load.more_successes(40, Duration::from_secs(20)).await;
    let stopped = Instant::now();
    home.stop();
    outage(NOTICED).await;
    // The load may still wait for the calls that were in flight.
    for node in &others {
        let answer = node.invoke("sleep", json!({ "ms": 1 })).await;
        assert!(answer.is_ok(), "new calls avoid it: {answer:?}");
    }
    if full_length() {
        outage(Duration::from_secs(20)).await;
    }
    load.more_successes(100, Duration::from_secs(20)).await;
    home.cont();
    for node in sandbox.nodes() {
        until(
            "all are alive in every view",
            Duration::from_secs(20),
            || async { node.alive().await.len() == 3 },
        )
        .await;
    }
    load.more_successes(100, Duration::from_secs(20)).await;
    let calls = load.stop().await;

    for call in calls.iter().filter(|call| !call.is_ok()) {
        assert_eq!(call.summary(), "502 interrupted;peer", "{call:?}");
        assert!(
            call.begun <= stopped + NOTICED,
            "began {:?} after the stop: {call:?}",
            call.begun - stopped
        );
        assert!(
            call.ended - call.begun <= GIVEN_UP,
            "failed too late: {call:?}"
        );
    }
    let answer = home.invoke("sleep", json!({ "ms": 1 })).await;
    assert!(answer.is_ok(), "it serves again: {answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn timing_call_forwarded_to_silent_node_is_interrupted() {
    let sandbox = Sandbox::processes(3).await;
    let (_, home) = sandbox
        .register_warm(&Record::process("sleep", "sleep"), json!({ "ms": 1 }))
        .await;
    let caller = sandbox.others(home.name())[0].clone();

    let silence = async {
        until("the call is in flight", Duration::from_secs(10), || async {
            home.in_flight().await > 0
        })
        .await;
        home.stop();
        Instant::now()
    };
    let (answer, stopped) =
        futures_util::future::join(caller.invoke("sleep", json!({ "ms": 20_000 })), silence).await;

    assert_eq!(answer.summary(), "502 interrupted;peer", "{answer:?}");
    assert!(
        stopped.elapsed() < GIVEN_UP,
        "failed after {:?}",
        stopped.elapsed()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn timing_call_forwarded_to_paused_node_is_answered() {
    let sandbox = Sandbox::processes(2).await;
    let (_, home) = sandbox
        .register_warm(&Record::process("sleep", "sleep"), json!({ "ms": 1 }))
        .await;
    let caller = sandbox.others(home.name())[0].clone();

    let pause = async {
        until("the call is in flight", Duration::from_secs(10), || async {
            home.in_flight().await > 0
        })
        .await;
        home.stop();
        until("its peer notices", GIVEN_UP, || async {
            caller.alive().await.len() == 1
        })
        .await;
        outage(Duration::from_secs(2)).await;
        home.cont();
    };
    let call = caller.invoke("sleep", json!({ "ms": 4_000 }));
    let (answer, ()) = futures_util::future::join(call, pause).await;

    assert!(answer.is_ok(), "{answer:?}");
    assert_eq!(answer.node.as_deref(), Some(home.name()), "{answer:?}");
}

/// As when the machine of all of them stalls.
#[tokio::test(flavor = "multi_thread")]
async fn timing_nodes_that_were_paused_together_stay_alive_for_each_other() {
    let sandbox = Sandbox::processes(2).await;
    let nodes = sandbox.nodes();

    nodes.iter().for_each(|node| node.stop());
    outage(NOTICED).await;
    nodes.iter().for_each(|node| node.cont());

    // A new member is seen only after several rounds of gossip.
    sandbox.add_node(NodeOptions::default());
    sandbox.wait_settled().await;
    for node in nodes {
        let log = node.log();
        assert!(!log.contains("peer declared dead"), "{log}");
    }
}
