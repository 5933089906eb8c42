//! Test bodies that `queue_etcd` and `queue_nats` run against their own queue backend.

use std::time::Duration;

use cluster_tests::scene::{PATIENCE, Scene};
use cluster_tests::{Reaction, Sandbox, full_length, until};
use serde_json::json;

/// Kills a node while events are emitted, and checks the deliveries before and after its restart.
pub(super) async fn kill_one_node(scene: &Scene) {
    let nodes = scene.sandbox.nodes();
    let killed = nodes[0].clone();
    let before_kill = if full_length() { 200 } else { 80 };
    let kill = async {
        scene.wait_accepted(before_kill).await;
        killed.kill9();
    };
    tokio::join!(scene.emit(&nodes, 3 * before_kill), kill);
    scene.assert_all_delivered(&nodes[1..]).await;
    killed.restart();
    killed.wait_ready(PATIENCE).await;
    scene.assert_all_delivered(&nodes).await;
}

/// Kills a node that holds leases, and checks that its peers take over the deliveries in time.
pub(super) async fn kill_node_with_leases(scene: &Scene) {
    scene.takes.now(Reaction::Hang);
    let nodes = scene.sandbox.nodes();
    let killed = &nodes[2];
    scene.emit(std::slice::from_ref(killed), 100).await;
    killed.kill9();
    scene.takes.now(Reaction::Answer(""));
    let took = scene.taken_over(killed, &nodes[..2], 100.0).await;
    assert!(took < Duration::from_secs(8), "{took:?}");
    scene.assert_all_delivered(&nodes[..2]).await;
}

/// Drains a node with queued deliveries, and checks that its peers deliver them. Returns the drained node's log.
pub(super) async fn drain_node(scene: &Scene) -> String {
    let nodes = scene.sandbox.nodes();
    let drained = &nodes[0];
    // The deliveries are retried only a second later, so they are queued when the node drains.
    scene.takes.now(Reaction::Fail);
    scene.emit(std::slice::from_ref(drained), 20).await;
    until("each was tried", PATIENCE, || async {
        scene.takes.ids().len() >= 20
    })
    .await;
    drained.term();
    scene.takes.now(Reaction::Answer(""));
    assert!(drained.exited(PATIENCE).await.success());
    scene.assert_all_delivered(&nodes[1..]).await;
    drained.log()
}

/// Kills the queue's server, and checks that nodes reject events during the outage and lose no accepted event.
pub(super) async fn kill_backend(
    scene: &mut Scene,
    kill: impl FnOnce(&mut Sandbox),
    restart: impl AsyncFnOnce(&mut Sandbox),
) {
    let nodes = scene.sandbox.nodes();
    scene.emit(&nodes, 100).await;
    kill(&mut scene.sandbox);
    for node in &nodes {
        let refused = node.emit("tick", &json!("refused")).await;
        assert_eq!(refused.status, 503, "{refused:?}");
        assert_eq!(refused.component.as_deref(), Some("queue"), "{refused:?}");
        // The timeout of an operation is 3 s, and a busy machine gets as much again.
        assert!(refused.elapsed < Duration::from_secs(6), "{refused:?}");
    }
    restart(&mut scene.sandbox).await;
    scene.emit(&nodes, 100).await;
    scene.assert_all_delivered(&nodes).await;
}
