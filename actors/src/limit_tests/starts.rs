//! Starts that wait for a permit, a health check or a peer.

use futures_util::future::join_all;
use protocol::Generation;
use providers::StartActivity;
use providers::fake::{CommandScript, FakeProvider};

use super::*;

#[tokio::test(start_paused = true)]
async fn instance_has_ninety_seconds_to_pass_its_health_check() {
    for (warm_up, is_served) in [(85, true), (95, false)] {
        let node = TestNode::start().await;
        node.provider.report_listening();
        node.provider.set_command(CommandScript {
            output: "still loading".into(),
            code: 1,
            ..CommandScript::default()
        });
        node.register("echo", json!({"healthCommand": ["check"]}))
            .await;
        let warming = async {
            sleep(seconds(warm_up)).await;
            node.provider.set_command(CommandScript::default());
        };
        let (outcome, ()) = tokio::join!(call(&node, "echo"), warming);
        assert_eq!(outcome.is_ok(), is_served, "{outcome:?}");
        if let Err(failure) = outcome {
            assert_eq!(failure.code, ErrorCode::StartFailed);
            assert!(failure.message.contains("still loading"), "{failure}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn single_worker_starts_although_a_peer_does_not_report_its_replicas() {
    let node = TestNode::start().await;
    // The peer cannot run the worker, so this node does not wait for its turn.
    let mut peer = member("n2", &[]);
    peer.state.allows_processes = false;
    node.peers.script(&peer.id, []);
    node.set_members([peer]).await;
    node.peers.hang_queries();
    let fields = json!({"worker": true, "scaling": {"min": 1, "max": 1}});

    let begun = Instant::now();
    node.register("jobs", fields).await;
    until("the worker runs", || node.provider.up().len() == 1).await;
    assert_took(begun, seconds(10));
}

#[tokio::test(start_paused = true)]
async fn parallel_starts_follow_the_cpus_and_exclude_those_that_wait() {
    use StartActivity::{Idle, Preparing, Running};
    // The provider's activity, `executor.starts_max`, the CPUs, and the most starts at once of two functions with 4 each.
    for (activity, setting, cpus, expected) in [
        (Some(Running), None, 0.5, 2),
        (Some(Running), None, 2.0, 2),
        (Some(Running), None, 5.5, 6),
        (Some(Preparing), None, 2.0, 4),
        (Some(Idle), None, 2.0, 8),
        (Some(Running), Some(3), 64.0, 3),
        (Some(Idle), Some(3), 64.0, 3),
        (None, None, 2.0, 4),
        (None, None, 64.0, 4),
    ] {
        let provider = FakeProvider::new(Generation(2));
        provider.delay_starts(seconds(5));
        if let Some(activity) = activity {
            provider.report_start_activity(activity);
        }
        let node = TestNode::start_with_cpus(provider, cpus, |settings| {
            settings.executor.starts_max = setting;
        })
        .await;
        let fields = json!({"scaling": {"min": 4}});
        join_all(["a", "b"].map(|id| node.register(id, fields.clone()))).await;
        until("all instances run", || node.provider.up().len() == 8).await;
        let starting_max = node.provider.counts().starting_max;
        assert_eq!(starting_max, expected, "{activity:?} {setting:?} {cpus}");
    }
}
