use cluster::membership::scripted::member;
use providers::Error as ProviderError;
use serde_json::json;
use tokio::time::sleep;

use super::*;
use crate::fixtures::{TestNode, node_id, until};

fn report(node: &TestNode) -> Option<FunctionAvailability> {
    let mut reports = node.running.control.availability.sample();
    reports.pop().map(|(_, report)| report)
}

fn cause(node: &TestNode) -> Option<(CauseKind, String)> {
    let cause = report(node)?.cause?;
    Some((cause.kind, cause.detail))
}

fn fail_starts(node: &TestNode, count: usize) {
    for _ in 0..count {
        node.provider.fail_next_start(ProviderError::NotReady {
            why: "exit code 1: loading\nwrong password".into(),
            cause: "exit code 1".into(),
        });
    }
}

async fn call(node: &TestNode, id: &str) -> bool {
    let invoker = &node.running.control.invoker;
    invoker.invoke(node.request(id, "")).await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn worker_that_does_not_start_is_timed_until_it_runs() {
    let node = TestNode::start().await;
    fail_starts(&node, 4);
    node.register("mailer", json!({"worker": true})).await;
    until("a start has failed", || {
        cause(&node).is_some_and(|(kind, _)| kind == CauseKind::StartFailed)
    })
    .await;
    sleep(Duration::from_secs(5)).await;
    let down = report(&node).unwrap();
    assert_eq!((down.min, down.running, down.can_run), (1, 0, true));
    assert!(down.short_for >= Duration::from_secs(5), "{down:?}");
    assert_eq!(
        down.cause.unwrap().detail,
        "the instance did not start: exit code 1; its last output: wrong password"
    );
    until("the worker runs", || report(&node).is_none()).await;
    assert_eq!(node.provider.up().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn worker_that_does_not_fit_lacks_capacity() {
    let node = TestNode::start().await;
    let fields = json!({"worker": true, "limits": {"memoryMb": 6000}, "scaling": {"min": 2}});
    node.register("db", fields).await;
    until("one replica runs", || {
        report(&node).is_some_and(|report| report.running == 1)
    })
    .await;
    assert_eq!(
        cause(&node),
        Some((CauseKind::NoCapacity, "6000 MiB".into()))
    );
    let availability = &node.running.control.availability;
    assert_eq!(availability.permanent_memory_mb(), (6000, 10_000));
}

#[tokio::test(start_paused = true)]
async fn replica_on_a_peer_counts_until_the_peer_is_gone() {
    let node = TestNode::start().await;
    let fields = json!({"worker": true, "placement": {"disk": "ssd"}});
    let key = node.register("mailer", fields).await;
    node.peers.script(&node_id("n2"), []);
    until("the worker is missed", || report(&node).is_some()).await;
    node.set_members([member("n2", &[(key, 1, 1)])]).await;
    assert_eq!(report(&node), None);
    node.set_members([]).await;
    let down = report(&node).unwrap();
    assert_eq!((down.short_for, down.can_run), (Duration::ZERO, false));
}

#[tokio::test(start_paused = true)]
async fn idle_server_is_reported_after_a_failed_retry_and_a_plain_function_never() {
    for (fields, is_reported) in [(json!({"health": "/"}), true), (json!({}), false)] {
        let node = TestNode::start().await;
        node.register("web", fields).await;
        fail_starts(&node, 2);
        assert!(!call(&node, "web").await);
        assert_eq!(report(&node), None);
        sleep(Duration::from_secs(5)).await;
        assert!(!call(&node, "web").await);
        sleep(Duration::from_mins(10)).await;
        assert_eq!(report(&node).is_some(), is_reported);
        assert!(call(&node, "web").await);
        assert_eq!(report(&node), None);
    }
}

#[tokio::test(start_paused = true)]
async fn timer_waits_for_a_stopping_replica_only_within_its_stop_timeout() {
    let begun = Instant::now();
    let mut shortfall = None;
    let waited = [0, 50, 100, 150].map(|seconds| {
        let now = begun + Duration::from_secs(seconds);
        let next = Shortfall::advance(shortfall.as_ref(), Some(Duration::from_mins(1)), now);
        shortfall = Some(next);
        (now - next.since).as_secs()
    });
    assert_eq!(waited, [0, 0, 50, 100]);
}
