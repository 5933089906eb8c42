//! Frozen instances under memory pressure, on a node with 10,000 MiB.

use providers::fake::FreezerScript;
use serde_json::Value;
use tokio::time::Instant;

use super::freeze::{SLOW, actions, report, wait_for_states};
use super::*;

const RECLAIMS: FreezerScript = FreezerScript {
    resident_bytes: Some(10 << 20),
    ..SLOW
};

async fn invoke(node: &TestNode, id: &str) {
    let invoker = &node.running.control.invoker;
    invoker.invoke(node.request(id, "")).await.unwrap();
}

async fn start(node: &TestNode, id: &str, memory_mb: u32, scaling: Value) {
    let record = json!({"limits": {"memoryMb": memory_mb}, "scaling": scaling});
    node.register(id, record).await;
    invoke(node, id).await;
}

/// A node with a running instance and a younger, frozen one, of 4,000 MiB each.
async fn full_node(freezer: FreezerScript, frozen_min: u32) -> TestNode {
    let node = TestNode::start().await;
    node.provider.set_freezer(freezer);
    start(&node, "warm", 4000, json!({})).await;
    start(
        &node,
        "frozen",
        4000,
        json!({"freeze": true, "min": frozen_min}),
    )
    .await;
    wait_for_states(&node, "frozen", &["frozen"]).await;
    node
}

fn used_mb(node: &TestNode) -> u64 {
    node.running.control.view.cluster().nodes[0].memory_used_mb
}

#[tokio::test(start_paused = true)]
async fn frozen_instance_gives_memory_back_and_needs_it_again_to_thaw() {
    let node = full_node(RECLAIMS, 0).await;
    start(&node, "new", 4000, json!({})).await;
    assert!(report(&node, "frozen").instances[0].reclaimed);
    assert_eq!((node.provider.up().len(), used_mb(&node)), (3, 8010));
    invoke(&node, "frozen").await;
    assert_eq!(
        actions(&node, "frozen"),
        ["start", "freeze", "reclaim", "thaw"]
    );
    assert_eq!((node.provider.up().len(), used_mb(&node)), (2, 8000));
}

#[tokio::test(start_paused = true)]
async fn frozen_instance_stops_before_running_one_without_waiting_for_sweep() {
    for freezer in [SLOW, RECLAIMS] {
        let node = full_node(freezer, 0).await;
        let begun = Instant::now();
        start(&node, "new", 6000, json!({})).await;
        assert!(begun.elapsed() < SLOW.delay * 2);
        assert!(report(&node, "frozen").instances.is_empty());
        assert_eq!(actions(&node, "warm"), ["start"]);
    }
}

#[tokio::test(start_paused = true)]
async fn reclaimed_instance_stays_if_stopping_it_would_not_help() {
    let node = full_node(RECLAIMS, 0).await;
    start(&node, "new", 7000, json!({})).await;
    assert_eq!(used_mb(&node), 7010);
}

#[tokio::test(start_paused = true)]
async fn frozen_instance_within_min_keeps_its_memory() {
    let node = full_node(RECLAIMS, 1).await;
    start(&node, "new", 4000, json!({})).await;
    assert_eq!(actions(&node, "frozen"), ["start", "freeze"]);
    assert_eq!(actions(&node, "warm"), ["start", "stop"]);
}

#[tokio::test(start_paused = true)]
async fn instance_that_is_called_during_reclaim_keeps_its_memory() {
    let node = full_node(RECLAIMS, 0).await;
    let during_reclaim = async {
        tokio::time::sleep(SLOW.delay / 2).await;
        invoke(&node, "frozen").await;
    };
    tokio::join!(start(&node, "new", 4000, json!({})), during_reclaim);
    assert_eq!(actions(&node, "frozen"), ["start", "freeze", "thaw"]);
    assert_eq!(used_mb(&node), 8000);
}

#[tokio::test(start_paused = true)]
async fn function_with_half_of_the_instances_evicts_nothing() {
    let node = TestNode::start_with(|settings| settings.executor.instances_max = 4).await;
    for id in ["one", "two", "three", "greedy"] {
        start(&node, id, 10, json!({})).await;
    }
    node.provider.delay_runs(Duration::from_secs(1));
    futures_util::future::join_all((0..8).map(|_| invoke(&node, "greedy"))).await;
    assert_eq!(node.provider.counts().stops, 1);
}
