//! Events are accepted in order, or rejected.

use std::sync::atomic::Ordering;

use queue::Priority;
use tokio_util::task::TaskTracker;

use super::*;
use crate::emit;
use crate::event_keys::EventKey;

/// Subscribes `f`, which has groups, and `g` with this limit, to the event `a`. `whenFull` applies to both.
fn subscribe_two(cluster: &Cluster, limit_of_g: Option<u32>, when_full: &str) {
    let limits = [("f", Some(1)), ("g", limit_of_g)];
    let functions = limits.map(|(id, limit)| {
        let body = json!({
            "type": "http", "provider": {"url": "http://a.example/"}, "delivery": {"concurrentPerGroup": limit},
        });
        Function::parse("default", Some(id), body.to_string().as_bytes()).unwrap()
    });
    let subscriptions = limits.map(|(id, _)| {
        let body = json!({"event": "a", "functionId": id, "delivery": {"whenFull": when_full}});
        Subscription::parse("default", body.to_string().as_bytes()).unwrap()
    });
    let registry = catalog::testing::registry(functions, subscriptions);
    *cluster.functions.registry.lock() = Arc::new(registry);
}

/// An event that counts as 64.5 KiB, like each job of [`fill`].
fn large_event() -> Event {
    event("a", &format!("mark-e{}", "x".repeat(60_000)))
}

async fn try_emit(node: &Emitter, event: &Event) -> Result<(), Failure> {
    match node.emit(&[emission(event)], None, "/").await {
        Ok(()) => Ok(()),
        Err(emit::Error::Failed(failure)) => Err(failure),
        Err(error) => panic!("{error}"),
    }
}

/// Sends jobs to `f` until one is rejected. Returns how many were accepted, and the error.
async fn fill(node: &Emitter) -> (usize, String) {
    for count in 0..100 {
        let payload = format!("mark-j{}", "x".repeat(60_000));
        if let Err(error) = send_with(node, "a", payload, StartTime::Now).await {
            return (count, error.to_string());
        }
    }
    panic!("the storage is not limited");
}

async fn members_of(cluster: &Cluster, function_id: &str) -> usize {
    let prefix = format!("groups/default/{function_id}/");
    let entries = cluster.store.records.list(&prefix).await.unwrap().entries;
    entries
        .iter()
        .filter(|entry| !entry.key.ends_with('!'))
        .count()
}

#[tokio::test]
async fn event_reaches_no_subscriber_while_the_store_is_down() {
    let cluster = Cluster::new(1);
    subscribe_two(&cluster, None, "deadLetter");
    let node = &cluster.nodes[0];
    cluster.store.is_down.store(true, Ordering::SeqCst);
    let failure = try_emit(node, &event("a", "mark-1")).await.unwrap_err();
    assert_eq!(
        (failure.code, failure.effect),
        (ErrorCode::StoreUnavailable, Effect::Refused)
    );
    assert_eq!(node.queue().stats().waiting, 0);
    // An event without a key needs no store.
    try_emit(node, &Event::of_json("a", "/", &"mark-2", 0))
        .await
        .unwrap();
    assert_eq!(node.queue().stats().waiting, 2);
}

#[tokio::test]
async fn event_joins_no_group_when_the_queue_rejects_another_subscriber() {
    let cluster = Cluster::new(1);
    subscribe_two(&cluster, None, "deadLetter");
    let node = &cluster.nodes[0];
    for _ in 0..50 {
        try_emit(node, &Event::of_json("a", "/", &"mark-0", 0))
            .await
            .unwrap();
    }
    let failure = try_emit(node, &event("a", "mark-1")).await.unwrap_err();
    assert_eq!(
        (failure.code, failure.effect),
        (ErrorCode::Overloaded, Effect::Refused)
    );
    assert_eq!(members_of(&cluster, "f").await, 0);
}

#[tokio::test(start_paused = true)]
async fn retry_with_the_same_key_does_not_repeat_an_unconfirmed_event() {
    let cluster = Cluster::new(1);
    let [first, second] = &cluster.nodes;
    emit(first, "a", '1').await;
    let event = event("a", "mark-2");
    let emissions = [emission(&event)];
    let key = EventKey {
        text: "k",
        space: None,
        path: "/",
        event_type: "a",
        body: b"2",
    };
    let tasks = TaskTracker::new();
    *cluster.store.commit_delay.lock() = Duration::from_millis(100);
    // The key is claimed after 100 ms, and the event is stored after 200 ms.
    let lose_answers = async {
        tokio::time::sleep(Duration::from_millis(150)).await;
        cluster.store.loses_answers.store(true, Ordering::SeqCst);
    };
    let (unconfirmed, ()) = tokio::join!(first.emit_once(key, &emissions, &tasks), lose_answers);
    assert!(
        unconfirmed
            .unwrap_err()
            .to_string()
            .contains("may still get the event")
    );
    cluster.store.loses_answers.store(false, Ordering::SeqCst);
    second.emit_once(key, &emissions, &tasks).await.unwrap();
    emit(second, "a", '3').await;
    cluster.work().await;
    assert_eq!(cluster.runs(), "123");
}

#[tokio::test]
async fn batch_that_needs_several_commits_keeps_its_order() {
    let cluster = Cluster::new(1);
    let marks: String = ('a'..='z').cycle().take(100).collect();
    let events = marks
        .chars()
        .map(|mark| event("a", &format!("mark-{mark}")));
    let events: Vec<_> = events.collect();
    let emissions: Vec<_> = events.iter().map(emission).collect();
    cluster.nodes[0].emit(&emissions, None, "/").await.unwrap();
    cluster.work().await;
    assert_eq!(cluster.runs(), marks);
}

#[tokio::test(start_paused = true)]
async fn full_function_leaves_storage_for_the_others_of_its_space() {
    let cluster = Cluster::new(1);
    subscribe_two(&cluster, Some(1), "deadLetter");
    let node = &cluster.nodes[0];
    let (count, error) = fill(node).await;
    // 60% of 2 MiB.
    assert_eq!(count, 19);
    assert!(error.contains("function f has used its share"), "{error}");
    let group = GroupId::new(&Space::default_space(), &"g".parse().unwrap(), "a");
    let groups = node.jobs().groups();
    groups.reserve(&group, 300 << 10).await.unwrap();
    let refused = groups.reserve(&group, 400 << 10).await.unwrap_err();
    assert!(
        refused
            .to_string()
            .contains("function g has used its share")
    );
}

#[tokio::test(start_paused = true)]
async fn full_subscriber_overflows_only_while_it_fails_and_allows_it() {
    for limit_of_g in [None, Some(1)] {
        let cluster = Cluster::new(1);
        subscribe_two(&cluster, limit_of_g, "deadLetter");
        let [running, accepting] = &cluster.nodes;
        let (count, _) = fill(running).await;
        let is_rejected = async || {
            let failure = try_emit(accepting, &large_event()).await.unwrap_err();
            (failure.code, failure.effect) == (ErrorCode::Overloaded, Effect::Refused)
        };
        assert!(is_rejected().await, "it is merely slow");
        assert_eq!(
            members_of(&cluster, "g").await + accepting.queue().stats().waiting,
            0
        );

        let head = release(running).await.remove(0);
        let code = ErrorCode::FunctionFailed;
        let failure = Failure::new(code, Component::Function, Effect::Finished, "down");
        let retry = Outcome::Retry {
            after: DAY,
            counts: true,
        };
        let invoker = DeliveryInvoker::new(Arc::clone(running), running.queue().guarantee());
        invoker.failed(&head, &failure, retry).await;
        try_emit(accepting, &large_event()).await.unwrap();
        let leased = release(accepting).await;
        let mut queued = Vec::from_iter(leased.iter().map(|leased| {
            (
                leased.delivery.function_id.as_str(),
                leased.handling.is_overflow,
            )
        }));
        queued.sort_unstable();
        assert_eq!(queued, [("f", true), ("g", false)]);
        assert_eq!(members_of(&cluster, "f").await, count);

        subscribe_two(&cluster, limit_of_g, "refuse");
        assert!(is_rejected().await, "its subscription refuses");
        cluster.set_limit(Some(1));
        assert!(is_rejected().await, "it is the only subscriber");
        assert_eq!(head.delivery.priority, Priority::FirstInGroup);
        deliver(running, &head).await.unwrap();
        assert_eq!(cluster.store.count("group-failing/").await.unwrap(), 0);
    }
}
