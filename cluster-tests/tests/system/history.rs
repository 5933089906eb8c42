//! Accepted events are never lost and end once, and only accepted ones are delivered, in spite of faults. A short run of the
//! scenarios of `make chaos`.

#![expect(clippy::print_stdout, reason = "it prints the reports")]

use cluster_tests::history::{Report, Size, run, scenario};
use cluster_tests::{seed, workflows};
use futures_util::future::join_all;

/// Runs scenarios concurrently: they need no idle machine, and a busy one finds more errors.
async fn check<const N: usize>(names: [&str; N]) {
    let seed = seed();
    let outcomes = names.map(|name| async move {
        let scenario = scenario::named(name).expect("the scenario exists");
        run(&scenario, Size::SHORT, seed).await
    });
    let mut report = Report::default();
    for outcome in join_all(outcomes).await {
        report.add(outcome.name, seed, Ok(outcome));
    }
    println!("{report}");
    assert!(
        report.all_promises_held(),
        "a promise was broken:\n{report}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn heavy_events_in_embedded_queues_are_delivered() {
    check([
        "embedded-kill-one",
        "embedded-kill-all",
        "embedded-full-disk",
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_heavy_events_in_etcd_are_delivered() {
    check(["etcd-kill-one", "etcd-stop", "etcd-kill-store"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_events_in_nats_are_delivered() {
    check(["jetstream-kill-one", "jetstream-kill-store"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_events_in_replicated_nats_are_delivered() {
    check(["jetstream-replicas"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn heavy_cut_network_links_lose_no_events() {
    check(["embedded-cut", "etcd-cut"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn heavy_drain_fails_and_delays_no_call_of_a_slow_function() {
    check(["etcd-drain"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_calls_avoid_unreachable_and_lost_nodes() {
    check([
        "etcd-one-way",
        "etcd-lost-machine",
        "jetstream-lost-machine",
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_calls_avoid_slow_nodes_and_full_disks() {
    check(["etcd-slow", "etcd-full-disk"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_workflows_survive_faults_of_nodes_and_etcd() {
    let seed = seed();
    let count = workflows::scenario::WORKFLOWS;
    let program = env!("CARGO_BIN_EXE_workflow");
    let outcome = Box::pin(workflows::scenario::run(program, count, seed)).await;
    println!("{outcome}");
    assert!(outcome.findings.broken.is_empty(), "{outcome}");
    assert_eq!(outcome.findings.workflows, count);
    assert_eq!(outcome.faults.len(), 6, "each kind of fault was injected");
}
