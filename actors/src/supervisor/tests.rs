use std::time::Duration;

use serde_json::json;

use crate::fixtures::TestNode;
use crate::view::Readiness;

async fn kill(node: &TestNode, name: &str) {
    let before = node.restarts(name).await;
    assert!(node.running.control.view.kill_actor(name));
    let bound = tokio::time::Instant::now() + Duration::from_secs(5);
    while node.restarts(name).await == before {
        assert!(
            tokio::time::Instant::now() < bound,
            "{name} is not restarted"
        );
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

async fn is_broken(node: &TestNode) -> bool {
    tokio::time::timeout(Duration::from_millis(100), node.running.handle.broken())
        .await
        .is_ok()
}

#[tokio::test(start_paused = true)]
async fn ended_actor_is_restarted_and_snapshot_is_kept() {
    for name in ["registry_cache", "executor", "router"] {
        let node = TestNode::start().await;
        node.register("echo", json!({})).await;
        let invoker = &node.running.control.invoker;
        invoker.invoke(node.request("echo", "")).await.unwrap();
        kill(&node, name).await;
        assert_eq!(node.running.control.view.readiness(), Readiness::Ready);
        assert!(invoker.invoke(node.request("echo", "")).await.is_ok());
        // The restarted actor works.
        node.register("other", json!({})).await;
        assert!(invoker.invoke(node.request("other", "")).await.is_ok());
        node.set_members([cluster::membership::scripted::member("n2", &[])])
            .await;
        assert!(!is_broken(&node).await);
    }
}

#[tokio::test(start_paused = true)]
async fn fourth_restart_within_a_minute_ends_node() {
    let node = TestNode::start().await;
    for name in ["executor", "router", "registry_cache"] {
        kill(&node, name).await;
    }
    assert!(!is_broken(&node).await);
    assert!(node.running.control.view.kill_actor("executor"));
    assert!(is_broken(&node).await);
}

#[tokio::test(start_paused = true)]
async fn restarts_outside_the_window_do_not_end_node() {
    let node = TestNode::start().await;
    for _ in 0..5 {
        kill(&node, "router").await;
        tokio::time::sleep(Duration::from_secs(30)).await;
    }
    assert!(!is_broken(&node).await);
}

#[tokio::test(start_paused = true)]
async fn node_ends_when_supervisor_ends() {
    let node = TestNode::start().await;
    node.running.handle.supervisor.kill();
    assert!(is_broken(&node).await);
}

#[tokio::test(start_paused = true)]
async fn stop_is_not_reported_as_failure() {
    let node = TestNode::start().await;
    node.register("echo", json!({})).await;
    node.running.handle.begin_drain();
    assert_eq!(node.running.control.view.readiness(), Readiness::Draining);
    node.running
        .handle
        .stop(tokio::time::Instant::now() + Duration::from_secs(5))
        .await;
    assert!(!is_broken(&node).await);
    let actors = node.running.control.view.actors().await.actors;
    assert!(
        actors.iter().all(|actor| actor.status == "stopped"),
        "{actors:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_briefly_for_its_only_peer_if_that_may_be_paused() {
    let node = TestNode::start().await;
    let waited_secs = || async {
        let began = tokio::time::Instant::now();
        let until = began + Duration::from_mins(1);
        node.running.handoff.wait_for_paused_peers(until).await;
        began.elapsed().as_secs()
    };
    let alive = cluster::membership::scripted::member("n2", &[]);
    let mut dead = alive.clone();
    dead.is_alive = false;
    assert_eq!(waited_secs().await, 0);

    node.set_members([alive.clone()]).await;
    node.set_members([dead.clone()]).await;
    let comeback = async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        node.set_members([alive]).await;
    };
    assert_eq!(tokio::join!(waited_secs(), comeback).0, 3);

    node.set_members([dead]).await;
    assert_eq!(waited_secs().await, 5);
}
