//! Custom events of a cluster with its queue in NATS: accepted events are delivered or become dead letters, even if nodes or NATS
//! are killed. Webhooks in the test process record the deliveries, as it outlives all nodes.

use cluster_tests::scene::{PATIENCE, Scene, taken_over};
use cluster_tests::{Reaction, Sandbox, until};
use serde_json::json;

use crate::queue_faults;

async fn scene() -> Scene {
    Scene::start(Sandbox::builder().nats()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn heavy_accepted_events_survive_kill_of_one_node() {
    let scene = scene().await;
    queue_faults::kill_one_node(&scene).await;
}

/// Other nodes deliver what a dead node had leased before it is back, soon after gossip has detected its death.
#[tokio::test(flavor = "multi_thread")]
async fn repeat_timing_leased_deliveries_of_dead_node_are_taken_over() {
    let scene = scene().await;
    queue_faults::kill_node_with_leases(&scene).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_heavy_accepted_events_survive_node_stopped_beyond_session_timeout() {
    let scene = scene().await;
    let nodes = scene.sandbox.nodes();
    let silent = nodes[1].clone();
    let rest = [nodes[0].clone(), nodes[2].clone()];
    // Its deliveries still run when it is stopped.
    scene.takes.now(Reaction::Hang);
    scene.emit(std::slice::from_ref(&silent), 50).await;
    silent.stop();
    scene.takes.now(Reaction::Answer(""));
    scene.emit(&rest, 200).await;
    until("others have delivered its events", PATIENCE, || async {
        let done = scene.takes.ids();
        taken_over(&rest).await >= 50.0 && scene.accepted().iter().all(|id| done.contains_key(id))
    })
    .await;
    silent.cont();
    until("it accepts again", PATIENCE, || async {
        silent.emit("tock", &json!(1)).await.status == 202
    })
    .await;
    scene.emit(std::slice::from_ref(&silent), 50).await;
    scene.assert_all_delivered(&nodes).await;
    let log = silent.log();
    // The node learns of the takeover while its calls still run, or when it settles those that timed out during the stop.
    let warnings = [
        "another node took over deliveries",
        "settling a delivery failed",
    ];
    assert!(warnings.iter().any(|text| log.contains(text)), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn heavy_accepted_events_survive_kill_of_nats() {
    let mut scene = scene().await;
    let kill = |sandbox: &mut Sandbox| sandbox.nats_mut().kill9();
    let restart = async |sandbox: &mut Sandbox| sandbox.nats_mut().restart().await;
    queue_faults::kill_backend(&mut scene, kill, restart).await;
}

/// A drained node releases its queued deliveries, so that others need not wait until they detect its end.
#[tokio::test(flavor = "multi_thread")]
async fn queued_events_of_drained_node_are_delivered_by_others() {
    let scene = scene().await;
    let log = queue_faults::drain_node(&scene).await;
    assert!(log.contains("left the queued deliveries in NATS"), "{log}");
}
