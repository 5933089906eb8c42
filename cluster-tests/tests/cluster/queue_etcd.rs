//! Custom events of a cluster with its queue in etcd: accepted events are delivered at least once, even if the node that accepted
//! them dies.
//!
//! Webhooks in the test process record the deliveries, as it outlives all nodes.

use cluster_tests::scene::{PATIENCE, Scene};
use cluster_tests::{Node, Reaction, Record, Sandbox, Webhook, until};
use serde_json::json;

use crate::queue_faults;

async fn scene() -> Scene {
    Scene::start(Sandbox::builder()).await
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_heavy_accepted_events_survive_kill_of_one_node() {
    let scene = scene().await;
    queue_faults::kill_one_node(&scene).await;
}

/// Each node is killed once, one after the other, then all at once; each starts again.
#[tokio::test(flavor = "multi_thread")]
async fn heavy_accepted_events_survive_kill_of_every_node() {
    let scene = scene().await;
    let nodes = scene.sandbox.nodes();
    let step = if cluster_tests::full_length() {
        300
    } else {
        100
    };
    let kill = async {
        for (n, node) in nodes.iter().enumerate() {
            scene.wait_accepted(step * (n + 1)).await;
            node.kill9();
            node.restart();
            node.wait_ready(PATIENCE).await;
        }
        scene.wait_accepted(step * 4).await;
        nodes.iter().for_each(Node::kill9);
        nodes.iter().for_each(Node::restart);
    };
    tokio::join!(scene.emit(&nodes, step * 5), kill);
    scene.assert_all_delivered(&nodes).await;
}

/// Other nodes deliver what a dead node had leased, before it is back.
#[tokio::test(flavor = "multi_thread")]
async fn timing_leased_deliveries_of_dead_node_are_taken_over() {
    let scene = scene().await;
    queue_faults::kill_node_with_leases(&scene).await;
}

/// When the stopped node continues, others have taken over its deliveries: it settles none of them, and starts a new session.
#[tokio::test(flavor = "multi_thread")]
async fn heavy_accepted_events_survive_node_stopped_beyond_session_timeout() {
    let scene = scene().await;
    let nodes = scene.sandbox.nodes();
    let silent = nodes[1].clone();
    let stop = async {
        scene.wait_accepted(100).await;
        silent.stop();
    };
    let rest = [nodes[0].clone(), nodes[2].clone()];
    let emits = scene.emit(&nodes, 150);
    // Clients that wait for the stopped node get their responses when it continues.
    let go_on = async {
        stop.await;
        scene.emit(&rest, 300).await;
        until("its session is lost", PATIENCE, || async {
            let keys = scene
                .sandbox
                .etcd()
                .etcdctl(&["get", "--prefix", "--keys-only", "hearth/"])
                .await;
            keys.lines()
                .filter(|key| key.contains("/queue/session/"))
                .count()
                == 2
        })
        .await;
        silent.cont();
    };
    tokio::join!(emits, go_on);
    until("it has a session again", PATIENCE, || async {
        silent.metric("hearth_queue_sessions_lost_total", "").await >= 1.0
            && silent.emit("tock", &json!(1)).await.status == 202
    })
    .await;
    scene.emit(std::slice::from_ref(&silent), 50).await;
    scene.assert_all_delivered(&nodes).await;
    let log = silent.log();
    assert!(log.contains("lost its session"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn heavy_accepted_events_survive_kill_of_etcd() {
    let mut scene = scene().await;
    let kill = |sandbox: &mut Sandbox| sandbox.etcd().kill9();
    let restart = async |sandbox: &mut Sandbox| sandbox.etcd_mut().restart().await;
    queue_faults::kill_backend(&mut scene, kill, restart).await;
}

/// Gossip needs no etcd, so each node also learns that its peers cannot deliver.
#[tokio::test(flavor = "multi_thread")]
async fn light_nodes_report_that_they_cannot_deliver_without_etcd() {
    let mut scene = scene().await;
    let node = scene.sandbox.node(0);
    scene.sandbox.etcd().kill9();
    until("all nodes report a problem", PATIENCE, || async {
        stalled_nodes(&node).await == Some(3)
    })
    .await;
    assert!(node.metric("hearth_queue_stalled", "").await >= 1.0);
    scene.sandbox.etcd_mut().restart().await;
    until("no node reports a problem", PATIENCE, || async {
        stalled_nodes(&node).await == Some(0) && node.metric("hearth_queue_stalled", "").await < 1.0
    })
    .await;
}

/// How many nodes cannot deliver, as this one sees it.
async fn stalled_nodes(node: &Node) -> Option<usize> {
    let members = node.cluster().await.ok()?.nodes;
    let stalled = members
        .iter()
        .filter(|member| member.delivery_problem.is_some());
    Some(stalled.count())
}

/// A drained node releases its queued deliveries, so that others need not wait until its session expires.
#[tokio::test(flavor = "multi_thread")]
async fn queued_events_of_drained_node_are_delivered_by_others() {
    let scene = scene().await;
    let log = queue_faults::drain_node(&scene).await;
    assert!(!log.contains("could not be ended"), "{log}");
}

/// The queue audit finds deliveries that were deleted directly in etcd: a gauge has their number, and the log says once what to
/// do.
#[tokio::test(flavor = "multi_thread")]
async fn queue_audit_reports_deliveries_deleted_from_etcd() {
    let sandbox = Sandbox::builder()
        .nodes(2)
        .env("HEARTH_QUEUE__AUDIT_INTERVAL", "500ms")
        .start()
        .await;
    let hangs = Webhook::start(Reaction::Hang).await;
    let record = Record::http("hangs", hangs.url()).timeout_ms(120_000);
    sandbox.register(&record).await;
    let subscription = json!({ "event": "tick", "functionId": "hangs" });
    sandbox.subscribe(&subscription).await;
    let node = sandbox.node(0);
    let other = sandbox.node(1);
    for number in 0..3 {
        let answer = node.try_emit("tick", &json!(number)).await;
        assert_eq!(answer.expect("an answer").status, 202);
    }
    let drifts = async |node: &Node, drift: f64| {
        let before = node.metric("hearth_queue_audits_total", "done").await;
        until(&format!("the drift is {drift}"), PATIENCE, || async {
            node.metric("hearth_queue_audits_total", "done").await >= before + 3.0
                && node.metric("hearth_queue_drift", "").await == drift
        })
        .await;
    };
    drifts(&node, 0.0).await;
    assert_eq!(node.metric("hearth_queue_pending", "").await, 3.0);
    let etcd = sandbox.etcd();
    let keys = etcd.etcdctl(&["get", "--prefix", "--keys-only", ""]).await;
    let keys: Vec<_> = keys.lines().filter(|key| key.contains("/held/")).collect();
    assert_eq!(keys.len(), 3, "{keys:?}");
    // Deletes the range from the first key to the last, without the last.
    etcd.etcdctl(&["del", keys[0], keys[2]]).await;
    drifts(&node, 2.0).await;
    drifts(&other, 0.0).await;
    let log = node.log();
    let reports: Vec<_> = log
        .lines()
        .filter(|line| line.contains("queue drift detected"))
        .collect();
    assert_eq!(reports.len(), 1, "{reports:?}");
    for part in [
        "drift=2",
        "pending=3",
        "held=1",
        "accepted 3",
        "backend=\"etcd\"",
    ] {
        assert!(reports[0].contains(part), "{part} is not in {}", reports[0]);
    }
}
