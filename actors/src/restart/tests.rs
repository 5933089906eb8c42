use std::assert_matches;

use cluster::membership::scripted::member;
use providers::Error as ProviderError;
use serde_json::json;
use tokio::time::sleep;

use super::*;
use crate::fixtures::{TestNode, node_id, until};

const START_TIME: Duration = Duration::from_secs(20);

/// A node with an instance of `echo`, whose further starts are slow.
async fn warm_node() -> TestNode {
    let node = TestNode::start().await;
    let scaling = json!({"scaling": {"max": 1, "idleSeconds": 3600}});
    node.register("echo", scaling).await;
    call(&node).await;
    node.provider.delay_starts(START_TIME);
    node
}

async fn call(node: &TestNode) {
    let invoker = &node.running.control.invoker;
    invoker.invoke(node.request("echo", "")).await.unwrap();
}

async fn restart(node: &TestNode) -> Vec<Outcome> {
    let restarts = &node.running.control.restarts;
    let id = "echo".parse().unwrap();
    let results = restarts.restart(&Space::default_space(), &id).await;
    results.into_iter().map(|result| result.outcome).collect()
}

fn restarted(instances: u32) -> Outcome {
    Outcome::Restarted {
        instances,
        was_full: false,
    }
}

fn report(phase: Phase) -> RestartReport {
    RestartReport {
        phase,
        ..RestartReport::default()
    }
}

#[tokio::test(start_paused = true)]
async fn old_instance_serves_until_its_replacement_is_ready() {
    let node = warm_node().await;
    let old = node.provider.up().remove(0);
    let calls = async {
        for _ in 0..30 {
            sleep(Duration::from_secs(1)).await;
            let begun = Instant::now();
            call(&node).await;
            assert!(begun.elapsed() < Duration::from_millis(100));
        }
    };

    let (outcomes, ()) = tokio::join!(restart(&node), calls);

    assert_eq!(outcomes, [restarted(1)]);
    assert_matches!(&node.provider.up()[..], [new] if *new != old);
    assert_eq!(node.provider.counts().starts, 2);
}

#[tokio::test(start_paused = true)]
async fn restart_finishes_soon_after_a_quick_start() {
    let node = warm_node().await;
    node.provider.delay_starts(Duration::from_millis(10));
    let begun = Instant::now();

    assert_eq!(restart(&node).await, [restarted(1)]);

    let elapsed = begun.elapsed();
    assert!(elapsed < Duration::from_millis(200), "{elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn failed_start_is_reported_and_the_old_instance_stays() {
    let node = warm_node().await;
    let old = node.provider.up();
    node.provider.fail_next_start(ProviderError::NotReady {
        why: "exit code 1: no database".into(),
        cause: "exit code 1".into(),
    });

    let outcomes = restart(&node).await;

    assert_matches!(
        &outcomes[..],
        [Outcome::Failed { failure, has_stopped_first: false }] if failure.message.contains("no database")
    );
    sleep(Duration::from_mins(5)).await;
    assert_eq!(node.provider.up(), old);
    assert_eq!(node.provider.counts().starts, 2);
    assert_eq!(restart(&node).await, [restarted(1)]);
}

#[tokio::test(start_paused = true)]
async fn overlapping_restarts_finish_with_an_instance_that_began_after_both() {
    let node = warm_node().await;
    let later = async {
        sleep(START_TIME / 2).await;
        restart(&node).await
    };

    let (first, second) = tokio::join!(restart(&node), later);

    assert_matches!(first[..], [Outcome::Restarted { .. }]);
    assert_matches!(second[..], [Outcome::Restarted { .. }]);
    until("one instance is left", || node.provider.up().len() == 1).await;
    assert_eq!(node.provider.counts().starts, 3);
}

#[tokio::test(start_paused = true)]
async fn every_node_has_a_result_also_if_it_is_dead_old_or_silent() {
    let node = TestNode::start().await;
    node.register("echo", json!({})).await;
    let mut dead = member("n3", &[]);
    dead.is_alive = false;
    // This peer rejects the request, as version 0.2 does.
    node.peers.script(&node_id("n2"), []);
    node.set_members([member("n2", &[]), dead]).await;

    for limit in [Duration::ZERO, UNHEARD_MAX] {
        let begun = Instant::now();
        let outcomes = restart(&node).await;
        assert_matches!(
            &outcomes[..],
            [here, Outcome::Unheard(why), Outcome::Down] if *here == restarted(0) && why.contains("n2")
        );
        assert!((limit..limit + Duration::from_secs(3)).contains(&begun.elapsed()));
        node.peers.hang_queries();
    }
    assert_eq!(node.provider.counts().starts, 0);
}

#[tokio::test(start_paused = true)]
async fn node_that_has_just_died_is_awaited_because_it_may_be_paused() {
    let node = TestNode::start().await;
    node.register("echo", json!({})).await;
    let mut peer = member("n2", &[]);
    node.peers.script(&peer.id, []);
    node.set_members([peer.clone()]).await;
    peer.is_alive = false;
    node.set_members([peer]).await;
    node.peers.hang_queries();
    let comeback = async {
        sleep(Duration::from_secs(3)).await;
        let done = RestartReport {
            instances: 1,
            ..report(Phase::Done)
        };
        node.peers
            .answer_queries(serde_json::to_vec(&done).unwrap());
    };

    let (outcomes, ()) = tokio::join!(restart(&node), comeback);
    assert_eq!(outcomes, [restarted(0), restarted(1)]);

    sleep(Duration::from_secs(10)).await;
    assert_eq!(restart(&node).await, [restarted(0), Outcome::Down]);
}

#[tokio::test(start_paused = true)]
async fn full_nodes_go_last_one_at_a_time_and_not_after_a_failure() {
    let mut nodes = ["a", "b", "c"].map(|name| NodeProgress::new(None, name.to_owned()));
    let now = Instant::now();
    for (phase_of_b, expected) in [
        (Phase::Starting, [false, false, false]),
        (Phase::Done, [true, false, false]),
        (Phase::Done, [true, false, false]),
    ] {
        for (node, phase) in nodes.iter_mut().zip([Phase::Full, phase_of_b, Phase::Full]) {
            node.update(Ok(report(phase)), now);
        }
        take_turns(&mut nodes);
        assert_eq!(nodes.each_ref().map(|node| node.may_stop_first), expected);
    }

    let failed = RestartReport {
        failure: Some(stalled()),
        ..RestartReport::default()
    };
    nodes[0].update(Ok(failed), now);
    take_turns(&mut nodes);
    assert_eq!(nodes[2].outcome, Some(Outcome::Skipped));
}

#[tokio::test(start_paused = true)]
async fn node_that_starts_nothing_for_a_quarter_of_an_hour_fails() {
    let mut node = NodeProgress::new(None, "n1".to_owned());
    let now = Instant::now();
    for (minutes, phase, has_failed) in [
        (20, Phase::Starting, false),
        (34, Phase::Waiting, false),
        (35, Phase::Waiting, true),
    ] {
        node.update(Ok(report(phase)), now + Duration::from_mins(minutes));
        assert_eq!(node.outcome.is_some(), has_failed, "after {minutes} min");
    }
}
