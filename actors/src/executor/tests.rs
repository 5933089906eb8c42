use std::time::{Duration, SystemTime};

use cluster::membership::scripted::member;
use protocol::{Function, Generation};
use providers::fake::FakeProvider;
use providers::{Error as ProviderError, FoundInstance};
use serde_json::json;

use crate::fixtures::{TestNode, function, heartbeats_of, instance_id, node_id, until};

mod commands;
mod freeze;
mod memory;
mod sleep;

fn found(id: &str, function: &Function) -> FoundInstance {
    FoundInstance {
        id: instance_id(id),
        space: function.space.clone(),
        function_id: function.function_id.clone(),
        key: function.instance_key(|_| None),
        generation: Generation(1),
        is_adoptable: true,
        created_at: SystemTime::now(),
    }
}

async fn call(node: &TestNode) -> bool {
    node.running
        .control
        .invoker
        .invoke(node.request("echo", ""))
        .await
        .is_ok()
}

#[tokio::test(start_paused = true)]
async fn instances_of_earlier_generation_are_adopted_or_removed() {
    let provider = FakeProvider::new(Generation(2));
    provider.add_leftover(found("warm", &function("echo", &json!({}))));
    provider.add_leftover(found(
        "stale",
        &function("echo", &json!({"limits": {"memoryMb": 7}})),
    ));
    provider.add_leftover(FoundInstance {
        is_adoptable: false,
        ..found("paused", &function("echo", &json!({})))
    });
    let node = TestNode::start_on(provider, |_| {}).await;
    node.register("echo", json!({})).await;
    assert!(call(&node).await);
    until("only the warm one is left", || {
        node.provider.up() == [instance_id("warm")]
    })
    .await;
    assert_eq!(node.provider.counts().starts, 0);
}

#[tokio::test(start_paused = true)]
async fn instance_that_never_served_is_adopted_only_if_it_passes_its_check() {
    for (passes, expected_starts) in [(true, 0), (false, 1)] {
        let provider = FakeProvider::new(Generation(2));
        let fields = json!({"health": "/up"});
        provider.add_leftover(found("left", &function("echo", &fields)));
        if !passes {
            provider.fail_next_run(ProviderError::EngineUnavailable {
                why: "it hangs".into(),
            });
        }
        let node = TestNode::start_on(provider, |_| {}).await;
        node.register("echo", fields).await;
        assert!(call(&node).await);
        assert_eq!(node.provider.counts().starts, expected_starts);
    }
}

#[tokio::test(start_paused = true)]
async fn single_worker_waits_for_a_copy_that_gossip_has_not_reported() {
    let node = TestNode::start().await;
    node.peers.script(&node_id("n2"), []);
    node.peers.set_copies(Some(1));
    node.set_members([member("n2", &[])]).await;
    let fields = json!({"worker": true, "scaling": {"min": 1, "max": 1}});
    node.register("jobs", fields).await;
    tokio::time::sleep(Duration::from_mins(1)).await;
    assert_eq!(node.provider.counts().starts, 0);

    node.peers.set_copies(None);
    until("the worker runs", || node.provider.up().len() == 1).await;
    assert_eq!(freeze::report(&node, "jobs").copies, Some(1));
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_dies_is_replaced() {
    let node = TestNode::start().await;
    node.register("echo", json!({})).await;
    assert!(call(&node).await);
    let first = node.provider.up();
    node.provider.kill(&first[0]);
    assert!(call(&node).await);
    assert_ne!(node.provider.up(), first);
}

#[tokio::test(start_paused = true)]
async fn a_deleted_function_leaves_no_instance_behind() {
    let node = TestNode::start().await;
    node.register("echo", json!({})).await;
    assert!(call(&node).await);
    node.provider
        .fail_next_stop(ProviderError::EngineUnavailable {
            why: "it hangs".into(),
        });
    node.running
        .control
        .catalog
        .delete::<Function>("default", "echo", None)
        .await
        .unwrap();
    until("its instance is gone", || node.provider.up().is_empty()).await;
    assert!(
        node.provider.counts().stops >= 2,
        "a stop that failed is tried again"
    );
}

#[tokio::test(start_paused = true)]
async fn idle_instances_stop_and_release_budget() {
    let node = TestNode::start().await;
    node.register("echo", json!({"scaling": {"idleSeconds": 5}}))
        .await;
    assert!(call(&node).await);
    until("it idled long enough", || node.provider.up().is_empty()).await;
    tokio::time::sleep(Duration::from_millis(10)).await;
    assert_eq!(node.running.control.view.cluster().nodes[0].instances, 0);
}

#[tokio::test(start_paused = true)]
async fn warm_calls_and_pending_starts_survive_executor_restart() {
    let node = TestNode::start().await;
    node.register("echo", json!({"limits": {"concurrency": 4}}))
        .await;
    assert!(call(&node).await);
    node.provider.delay_starts(Duration::from_millis(300));
    node.provider.delay_runs(Duration::from_millis(40));
    let load = async {
        for _ in 0..50 {
            let calls = (0..12).map(|_| call(&node));
            assert!(
                futures_util::future::join_all(calls)
                    .await
                    .into_iter()
                    .all(|is_ok| is_ok)
            );
        }
    };
    let kills = async {
        for restarts in 1..=3 {
            tokio::time::sleep(Duration::from_millis(200)).await;
            assert!(node.running.control.view.kill_actor("executor"));
            while node.restarts("executor").await < restarts {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    };
    tokio::join!(load, kills);
    assert!(node.provider.up().len() <= 10);
    assert_eq!(node.running.control.view.actors().await.actors.len(), 4);
}

#[tokio::test(start_paused = true)]
async fn a_drain_stops_every_instance() {
    let node = TestNode::start().await;
    node.register("echo", json!({})).await;
    assert!(call(&node).await);
    node.running.handle.begin_drain();
    node.running
        .handle
        .stop(tokio::time::Instant::now() + Duration::from_secs(10))
        .await;
    assert!(node.provider.up().is_empty());
    let depths = node.running.control.view.actors().await.actors;
    assert!(
        depths.iter().all(|actor| actor.mailbox_depth < 100),
        "{depths:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn starting_node_starts_no_worker_that_an_unheard_peer_may_run() {
    for max in [1, 5] {
        let node = TestNode::start().await;
        node.heartbeats.send_replace(Some(heartbeats_of("n2")));
        let worker = json!({"worker": true, "scaling": {"min": 1, "max": max}});
        node.register("worker", worker).await;
        tokio::time::sleep(Duration::from_secs(25)).await;
        assert_eq!(node.provider.counts().starts, 0);
        node.register("echo", json!({})).await;
        assert!(call(&node).await, "calls do not wait");
        tokio::time::sleep(Duration::from_secs(5)).await;
        until("the wait is over", || node.provider.counts().starts == 2).await;
    }
}
