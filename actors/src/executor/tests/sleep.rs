//! Sleeping instances, on a node with 10,000 MiB. An instance of 4,000 MiB is worth its memory for a minute after its first call.

use protocol::invocation::StartKind;
use protocol::{SecretName, Space};
use providers::fake::FreezerScript;
use serde_json::Value;
use store::Store;
use tokio::time::{Instant, sleep};

use super::freeze::{SLOW, actions, report, wait_for_states};
use super::*;
use crate::fixtures::container;

const MINUTE: Duration = Duration::from_mins(1);

fn site() -> Value {
    container(4000, &json!({"sleep": true}))
}

async fn invoke(node: &TestNode, id: &str) -> StartKind {
    let invoker = &node.running.control.invoker;
    invoker.invoke(node.request(id, "")).await.unwrap().start
}

async fn start(node: &TestNode, id: &str, record: Value) {
    node.register(id, record).await;
    assert_eq!(invoke(node, id).await, StartKind::Cold);
}

/// A node on which the function `site` has been idle for long enough to sleep.
async fn sleeping_node(record: Value) -> TestNode {
    let node = TestNode::start_with_containers(50).await;
    start(&node, "site", record).await;
    sleep(MINUTE).await;
    wait_for_states(&node, "site", &["sleeping"]).await;
    node
}

fn used_mb(node: &TestNode) -> u64 {
    node.running.control.view.cluster().nodes[0].memory_used_mb
}

fn stop_reason(node: &TestNode, id: &str) -> String {
    let mut decisions = report(node, id).decisions.into_iter();
    decisions
        .rfind(|decision| decision.action == "stop")
        .unwrap()
        .reason
}

#[tokio::test(start_paused = true)]
async fn instance_sleeps_only_once_it_would_stop_and_wakes_with_its_limit() {
    let node = TestNode::start_with_containers(50).await;
    start(&node, "site", site()).await;
    sleep(MINUTE - Duration::from_secs(5)).await;
    assert_eq!(node.provider.counts().freezes, 0);
    wait_for_states(&node, "site", &["sleeping"]).await;
    assert_eq!(used_mb(&node), 50);
    assert!(!report(&node, "site").instances[0].reclaimed);
    sleep(MINUTE * 10).await;
    assert_eq!(invoke(&node, "site").await, StartKind::Warm);
    assert_eq!(used_mb(&node), 4000);
    assert_eq!(actions(&node, "site"), ["start", "sleep", "thaw"]);
}

#[tokio::test(start_paused = true)]
async fn full_node_keeps_all_sites_warm_without_reclaiming_or_exceeding_its_memory() {
    for scaling in [json!({"sleep": true}), json!({"freeze": true})] {
        let node = TestNode::start_with_containers(50).await;
        let ids: Vec<_> = (0..12).map(|number| format!("site{number}")).collect();
        for id in &ids {
            start(&node, id, container(4000, &scaling)).await;
        }
        for id in ids.iter().cycle().take(60) {
            sleep(Duration::from_millis(700)).await;
            let begun = Instant::now();
            assert_eq!(invoke(&node, id).await, StartKind::Warm);
            assert!(
                begun.elapsed() < Duration::from_millis(10),
                "no sweep is needed"
            );
            assert!(used_mb(&node) <= 10_000);
            assert!(!actions(&node, id).contains(&"reclaim".to_owned()));
        }
        assert_eq!(node.provider.counts().stops, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn least_useful_sleeping_instance_stops_when_its_memory_is_needed() {
    let node = TestNode::start_with_containers(1500).await;
    for id in ["a", "b", "c", "d", "e", "f"] {
        start(&node, id, site()).await;
        sleep(Duration::from_secs(10)).await;
    }
    assert_eq!(actions(&node, "a"), ["start", "sleep", "stop"]);
    assert_eq!(node.provider.counts().stops, 1);
}

#[tokio::test(start_paused = true)]
async fn instance_with_a_connection_stops_and_the_history_says_why() {
    let node = TestNode::start_with_containers(50).await;
    node.provider.set_freezer(FreezerScript::default());
    for id in ["evicted", "idle", "last"] {
        start(&node, id, site()).await;
        sleep(Duration::from_secs(10)).await;
    }
    assert_eq!(node.provider.up().len(), 2);
    sleep(MINUTE * 2).await;
    for id in ["evicted", "idle"] {
        assert_eq!(actions(&node, id), ["start", "stop"]);
        assert!(stop_reason(&node, id).ends_with("; it cannot sleep because it has a connection"));
    }
}

#[tokio::test(start_paused = true)]
async fn wake_up_stops_only_one_of_the_instances_that_cannot_sleep() {
    let node = sleeping_node(site()).await;
    node.provider.set_freezer(FreezerScript::default());
    node.provider.delay_stops(Duration::from_secs(2));
    for id in ["first", "second"] {
        start(&node, id, site()).await;
    }
    assert_eq!(invoke(&node, "site").await, StartKind::Warm);
    assert_eq!(node.provider.counts().stops, 1);
}

#[tokio::test(start_paused = true)]
async fn frozen_function_sleeps_unless_it_has_a_connection_or_opts_out() {
    let node = sleeping_node(container(4000, &json!({"freeze": true}))).await;
    assert_eq!(actions(&node, "site"), ["start", "freeze", "sleep"]);
    for (id, scaling) in [
        ("off", json!({"freeze": true, "sleep": false})),
        (
            "timed",
            json!({"freeze": true, "sleep": true, "idleSeconds": 9}),
        ),
        ("connected", json!({"freeze": true})),
    ] {
        if id == "connected" {
            node.provider.set_freezer(FreezerScript::default());
        }
        start(&node, id, container(4000, &scaling)).await;
        sleep(MINUTE * 3).await;
        assert_eq!(actions(&node, id), ["start", "freeze", "stop"], "{id}");
    }
}

#[tokio::test(start_paused = true)]
async fn health_checks_do_not_wake_an_instance_and_it_stops_after_the_longest_sleep() {
    let mut record = site();
    record["health"] = json!("/up");
    let node = sleeping_node(record).await;
    let before = node.provider.counts();
    sleep(MINUTE * 18).await;
    assert_eq!(node.provider.counts(), before);
    sleep(MINUTE).await;
    until("it is gone", || node.provider.up().is_empty()).await;
    assert_eq!(stop_reason(&node, "site"), "idle for executor.sleep_max");
}

#[tokio::test(start_paused = true)]
async fn changed_record_stops_a_sleeping_instance_without_a_replacement() {
    let mut new_code = site();
    new_code["provider"]["env"] = json!({"RELEASE": "2"});
    for record in [new_code, container(4000, &json!({}))] {
        let node = sleeping_node(site()).await;
        node.register("site", record).await;
        sleep(Duration::from_secs(3)).await;
        assert_eq!(actions(&node, "site"), ["start", "sleep", "stop"]);
        assert_eq!(invoke(&node, "site").await, StartKind::Cold);
    }
}

#[tokio::test(start_paused = true)]
async fn restart_stops_a_sleeping_instance_without_a_replacement() {
    let node = sleeping_node(site()).await;
    let restarts = &node.running.control.restarts;
    let id = "site".parse().unwrap();
    restarts.restart(&Space::default_space(), &id).await;
    until("it is gone", || node.provider.up().is_empty()).await;
    assert_eq!(actions(&node, "site"), ["start", "sleep", "stop"]);
}

#[tokio::test(start_paused = true)]
async fn sleeping_instance_never_wakes_with_an_old_secret() {
    let node = TestNode::start_with_containers(50).await;
    let control = &node.running.control;
    let space = Space::default_space();
    let name: SecretName = "db".parse().unwrap();
    let set_secret = async |value: &[u8]| {
        let value = value.to_vec().into();
        control
            .catalog
            .set_secret(&space, &name, &value)
            .await
            .unwrap();
    };
    set_secret(b"old").await;
    // A server's running instances keep the old value until their replacements are ready.
    let mut record = site();
    record["health"] = json!("/up");
    record["provider"]["secrets"] = json!([{"name": "db"}]);
    let record = serde_json::to_vec(&function("site", &record)).unwrap();
    let stored = node
        .store
        .put("functions/default/site", record.into(), None);
    stored.await.unwrap();
    until("the function is known", || {
        control.registry.load().iter().count() == 1
    })
    .await;
    invoke(&node, "site").await;
    sleep(MINUTE).await;
    wait_for_states(&node, "site", &["sleeping"]).await;
    node.provider.delay_starts(Duration::from_secs(5));
    set_secret(b"new").await;
    assert_eq!(invoke(&node, "site").await, StartKind::Cold);
    assert_eq!(node.provider.counts().thaws, 0);
}

#[tokio::test(start_paused = true)]
async fn sleeping_instance_does_not_count_towards_min() {
    let node = sleeping_node(site()).await;
    node.register("site", container(4000, &json!({"sleep": true, "min": 1})))
        .await;
    wait_for_states(&node, "site", &["idle"]).await;
    node.provider.delay_runs(Duration::from_secs(5));
    tokio::join!(invoke(&node, "site"), invoke(&node, "site"));
    sleep(MINUTE * 10).await;
    wait_for_states(&node, "site", &["idle", "sleeping"]).await;
}

#[tokio::test(start_paused = true)]
async fn function_with_half_of_the_memory_still_displaces_sleeping_instances() {
    let node = sleeping_node(site()).await;
    start(&node, "large", container(5000, &json!({}))).await;
    node.provider.delay_runs(Duration::from_secs(5));
    tokio::join!(invoke(&node, "large"), invoke(&node, "large"));
    assert_eq!(report(&node, "large").instances.len(), 2);
    assert_eq!(actions(&node, "site"), ["start", "sleep", "stop"]);
}

#[tokio::test(start_paused = true)]
async fn instance_that_gets_no_memory_to_wake_is_stopped_and_the_call_succeeds() {
    let node = sleeping_node(site()).await;
    start(&node, "large", container(9000, &json!({}))).await;
    node.provider.delay_runs(Duration::from_secs(10));
    let meanwhile = async {
        sleep(Duration::from_secs(2)).await;
        let view = node.running.control.view.cluster();
        assert!(view.nodes[0].hints.iter().all(|hint| hint.free_slots == 0));
        invoke(&node, "site").await
    };
    let (_, start) = tokio::join!(invoke(&node, "large"), meanwhile);
    assert_eq!((start, node.provider.counts().thaws), (StartKind::Cold, 0));
    assert!(stop_reason(&node, "site").ends_with("no memory to wake it"));
}

#[tokio::test(start_paused = true)]
async fn call_while_an_instance_falls_asleep_keeps_it_running() {
    for sleeping_bytes in [Some(50 << 20), None] {
        let node = TestNode::start_with_containers(50).await;
        node.provider.set_freezer(FreezerScript {
            sleeping_bytes,
            ..SLOW
        });
        start(&node, "site", site()).await;
        sleep(MINUTE - Duration::from_secs(5)).await;
        wait_for_states(&node, "site", &["freezing"]).await;
        assert_eq!(invoke(&node, "site").await, StartKind::Warm);
        assert_eq!(actions(&node, "site"), ["start", "thaw"]);
        assert_eq!(used_mb(&node), 4000);
    }
}

#[tokio::test(start_paused = true)]
async fn adopted_instances_sleep_again_until_they_fit() {
    let provider = FakeProvider::new(Generation(2));
    provider.set_freezer(FreezerScript {
        sleeping_bytes: Some(50 << 20),
        ..FreezerScript::default()
    });
    for id in ["a", "b", "c", "d"] {
        provider.add_leftover(found(id, &function("site", &site())));
    }
    let node = TestNode::start_on(provider, |settings| settings.process.allow = false).await;
    node.register("site", site()).await;
    sleep(Duration::from_secs(2)).await;
    assert_eq!((node.provider.up().len(), used_mb(&node)), (4, 8100));
}
