//! Freezing and thawing, and their races. The fake provider fails a call that reaches a frozen instance.

use futures_util::future::join_all;
use protocol::Space;
use protocol::api::NodeScaling;
use providers::fake::FreezerScript;
use tokio::time::{Instant, timeout};

use super::*;

pub(super) const SLOW: FreezerScript = FreezerScript {
    delay: Duration::from_millis(100),
    fails_freeze: false,
    fails_thaw: false,
    resident_bytes: None,
    sleeping_bytes: None,
};

pub(super) fn report(node: &TestNode, id: &str) -> NodeScaling {
    let reports = &node.running.control.scaling;
    reports.read_here(&Space::default_space(), &id.parse().unwrap())
}

pub(super) fn actions(node: &TestNode, id: &str) -> Vec<String> {
    let decisions = report(node, id).decisions.into_iter();
    decisions.map(|decision| decision.action).collect()
}

pub(super) async fn wait_for_states(node: &TestNode, id: &str, states: &[&str]) {
    until(&format!("the instances of {id} are {states:?}"), || {
        let instances = report(node, id).instances;
        instances.iter().map(|instance| &instance.state).eq(states)
    })
    .await;
}

async fn register(node: &TestNode, freeze: bool) {
    let record = json!({"scaling": {"freeze": freeze}, "limits": {"concurrency": 2}});
    node.register("echo", record).await;
}

/// A node whose one instance has just reached a state.
async fn node_in(state: &str, freezer: FreezerScript) -> TestNode {
    let node = TestNode::start().await;
    node.provider.set_freezer(freezer);
    register(&node, true).await;
    assert!(call(&node).await);
    wait_for_states(&node, "echo", &[state]).await;
    node
}

#[tokio::test(start_paused = true)]
async fn idle_instance_is_frozen_and_concurrent_calls_thaw_it_once() {
    let node = node_in("frozen", SLOW).await;
    assert!(report(&node, "echo").instances[0].idle_ms >= 2000);
    let hint = &node.running.control.view.cluster().nodes[0].hints[0];
    assert_eq!((hint.instances, hint.frozen, hint.free_slots), (1, 1, 2));
    let begun = Instant::now();
    assert_eq!(tokio::join!(call(&node), call(&node)), (true, true));
    assert_eq!(begun.elapsed(), SLOW.delay);
    assert_eq!(actions(&node, "echo"), ["start", "freeze", "thaw"]);
}

#[tokio::test(start_paused = true)]
async fn running_instance_is_preferred_to_older_frozen_one() {
    let node = node_in("idle", SLOW).await;
    node.provider.delay_runs(Duration::from_secs(1));
    let on_second = async {
        until("the first is full", || {
            node.provider.counts().in_flight == 2
        })
        .await;
        node.provider.delay_runs(Duration::from_secs(10));
        call(&node).await
    };
    assert_eq!(
        tokio::join!(call(&node), call(&node), on_second),
        (true, true, true)
    );
    wait_for_states(&node, "echo", &["frozen", "idle"]).await;
    assert!(call(&node).await);
    assert_eq!(node.provider.counts().thaws, 0);
    assert_eq!(join_all((0..3).map(|_| call(&node))).await, [true; 3]);
    assert_eq!(node.provider.counts().thaws, 1);
}

#[tokio::test(start_paused = true)]
async fn call_during_freeze_waits_for_it_and_thaws() {
    let node = node_in("freezing", SLOW).await;
    node.provider.set_freezer(FreezerScript::default());
    node.provider.delay_runs(SLOW.delay * 2);
    assert!(call(&node).await);
    assert_eq!(actions(&node, "echo"), ["start", "freeze", "thaw"]);
}

#[tokio::test(start_paused = true)]
async fn cancelled_thaw_is_finished_by_next_call_or_sweep() {
    let node = node_in("frozen", SLOW).await;
    assert!(timeout(SLOW.delay / 2, call(&node)).await.is_err());
    assert!(call(&node).await);
    wait_for_states(&node, "echo", &["frozen"]).await;
    assert!(timeout(SLOW.delay / 2, call(&node)).await.is_err());
    until("it runs", || node.provider.frozen().is_empty()).await;
    wait_for_states(&node, "echo", &["frozen"]).await;
    assert_eq!(node.provider.counts().starts, 1);
}

#[tokio::test(start_paused = true)]
async fn freeze_and_history_survive_executor_restart() {
    let node = node_in("freezing", SLOW).await;
    assert!(node.running.control.view.kill_actor("executor"));
    wait_for_states(&node, "echo", &["frozen"]).await;
    assert_eq!(node.restarts("executor").await, 1);
    assert!(call(&node).await);
    assert_eq!(actions(&node, "echo"), ["start", "freeze", "thaw"]);
}

#[tokio::test(start_paused = true)]
async fn failed_or_hanging_thaw_replaces_instance_and_call_succeeds() {
    for (fails_thaw, delay) in [(true, Duration::ZERO), (false, Duration::from_hours(1))] {
        let node = node_in("frozen", SLOW).await;
        node.provider.set_freezer(FreezerScript {
            delay,
            fails_thaw,
            ..SLOW
        });
        assert!(call(&node).await);
        assert_eq!(
            actions(&node, "echo"),
            ["start", "freeze", "fail", "stop", "start"]
        );
    }
}

#[tokio::test(start_paused = true)]
async fn failed_freeze_leaves_instance_running_and_is_not_repeated_at_once() {
    let node = node_in(
        "freezing",
        FreezerScript {
            fails_freeze: true,
            ..SLOW
        },
    )
    .await;
    assert!(call(&node).await);
    until("it has idled for long", || {
        report(&node, "echo").instances[0].idle_ms > 10_000
    })
    .await;
    assert_eq!(actions(&node, "echo"), ["start", "fail"]);
}

#[tokio::test(start_paused = true)]
async fn hanging_freeze_stops_instance() {
    let node = node_in(
        "freezing",
        FreezerScript {
            delay: Duration::from_hours(1),
            ..SLOW
        },
    )
    .await;
    until("it is gone", || node.provider.up().is_empty()).await;
    assert_eq!(actions(&node, "echo"), ["start", "fail", "stop"]);
}

#[tokio::test(start_paused = true)]
async fn turning_freeze_off_thaws_instance() {
    let node = node_in("frozen", SLOW).await;
    register(&node, false).await;
    until("it has idled for long", || {
        report(&node, "echo").instances[0].idle_ms > 10_000
    })
    .await;
    assert_eq!(actions(&node, "echo"), ["start", "freeze", "thaw"]);
}

#[tokio::test(start_paused = true)]
async fn history_outlives_update_but_not_deletion() {
    let node = node_in("freezing", SLOW).await;
    node.register("echo", json!({})).await;
    wait_for_states(&node, "echo", &["idle"]).await;
    assert_eq!(actions(&node, "echo"), ["start", "start", "freeze", "stop"]);
    let catalog = &node.running.control.catalog;
    catalog
        .delete::<Function>("default", "echo", None)
        .await
        .unwrap();
    until("it is gone", || node.provider.up().is_empty()).await;
    register(&node, true).await;
    assert!(call(&node).await);
    assert_eq!(actions(&node, "echo"), ["start"]);
}
