//! Two nodes on one store. The tests take each step themselves, so they can leave one out as a crash would.

use std::time::Duration;

use actors::invoker::Request;
use protocol::event::cloudevents::PARTITION_KEY;
use protocol::invocation::TraceContext;
use protocol::{Event, Function, InvocationId, Subscription};
use queue::{Attempt, Completion, Deliver, LeasedDelivery, Outcome, Permits};
use serde_json::json;
use store::FaultyStore;
use tokio::sync::watch;

use super::check::CHECK_AFTER_MS;
use super::timers::LEASE_MS;
use super::*;
use crate::DeliveryInvoker;
use crate::emit::{Emission, Emitter};
use crate::executions::{Error, Options, StartTime, submit};
use crate::fixtures::{TestNode, emitter, until};

mod acceptance;
mod damage;
mod rejoining;

const DAY: Duration = Duration::from_hours(24);

struct Cluster {
    store: Arc<FaultyStore>,
    functions: Arc<TestNode>,
    nodes: [Arc<Emitter>; 2],
}

impl Cluster {
    fn new(limit: u32) -> Self {
        let store = Arc::<FaultyStore>::default();
        let functions = Arc::<TestNode>::default();
        let nodes = [(); 2].map(|()| emitter(Arc::clone(&store) as _, Arc::clone(&functions)));
        let cluster = Self {
            store,
            functions,
            nodes,
        };
        cluster.set_limit(Some(limit));
        cluster
    }

    fn set_limit(&self, limit: Option<u32>) {
        self.set_delivery(&json!({"concurrentPerGroup": limit}));
    }

    fn set_delivery(&self, delivery: &serde_json::Value) {
        let body =
            json!({"type": "http", "provider": {"url": "http://a.example/"}, "delivery": delivery});
        let function = Function::parse("default", Some("f"), body.to_string().as_bytes()).unwrap();
        let subscription = Subscription::parse("default", br#"{"event":"a","functionId":"f"}"#);
        let registry = catalog::testing::registry([function], [subscription.unwrap()]);
        *self.functions.registry.lock() = Arc::new(registry);
    }

    /// The marks of the work that has run, in order.
    fn runs(&self) -> String {
        let requests = self.functions.requests.lock();
        let mark = |request: &Request| {
            let payload = String::from_utf8_lossy(&request.payload);
            payload.split_once("mark-").unwrap().1.chars().next()
        };
        requests.iter().filter_map(mark).collect()
    }

    /// Lets both nodes work until nothing is left to do.
    async fn work(&self) {
        let mut is_busy = true;
        while std::mem::take(&mut is_busy) {
            for node in &self.nodes {
                for leased in release(node).await {
                    deliver(node, &leased).await.unwrap();
                    is_busy = true;
                }
            }
        }
    }

    /// The keys that groups have in the store, after all their timers have fired.
    async fn leftovers(&self) -> usize {
        fire(&self.nodes[0], 86_400_000).await;
        self.work().await;
        let mut len = 0;
        for prefix in [
            PREFIX,
            "parked/",
            "group-timers/",
            "group-failures/",
            "group-rejoins/",
        ] {
            len += self.store.count(prefix).await.unwrap();
        }
        len
    }
}

async fn send_with(
    node: &Emitter,
    group: &str,
    payload: String,
    start: StartTime,
) -> Result<ExecutionId, Error> {
    let request = Request {
        id: InvocationId::random(),
        space: Space::default_space(),
        function_id: "f".parse().unwrap(),
        version: None,
        payload: json!(payload).to_string().into(),
        content_type: "application/json".to_owned(),
        call: None,
        trace: TraceContext::default(),
        begun: None,
        is_from_release: false,
        is_rate_counted: false,
        is_latest_named: false,
    };
    let options = Options {
        start,
        group: Some(group.to_owned()),
        ..Options::default()
    };
    let submitted = Box::pin(submit(node.jobs(), request.into(), &options, DAY));
    Ok(submitted.await?.0)
}

async fn send(node: &Emitter, group: &str, mark: char) -> ExecutionId {
    let sent = send_with(node, group, format!("mark-{mark}"), StartTime::Now);
    sent.await.unwrap()
}

fn event(group: &str, data: &str) -> Event {
    let mut event = Event::of_json("a", "/", &data, now_ms());
    let extensions = &mut event.attributes.extensions;
    extensions.insert(PARTITION_KEY.to_owned(), group.to_owned());
    event
}

fn emission(event: &Event) -> Emission<'_> {
    Emission {
        event,
        typed: Vec::new(),
        is_custom: true,
        is_unreadable: false,
    }
}

async fn emit(node: &Emitter, group: &str, mark: char) {
    let event = event(group, &format!("mark-{mark}"));
    node.emit(&[emission(&event)], None, "/").await.unwrap();
}

/// Advances the groups that a node has changed, and leases all of its queue.
async fn release(node: &Emitter) -> Vec<LeasedDelivery> {
    while let Some((group, timers)) = node.jobs().groups().wakeups.take() {
        Box::pin(node.jobs().group_dispatcher().advance(&group, timers))
            .await
            .unwrap();
        node.jobs().groups().wakeups.finish(group);
    }
    let free = 1_000;
    let total = 1_000;
    node.queue().lease(Permits { free, total }).await.unwrap()
}

/// Fires the timers that are due within this time.
async fn fire(node: &Emitter, after_ms: u64) {
    let at_ms = now_ms() + after_ms + 1_000;
    let dispatcher = node.jobs().group_dispatcher();
    while Box::pin(dispatcher.fire_timers(at_ms)).await.unwrap() {}
}

/// Makes an attempt, and keeps the lease.
async fn deliver(node: &Arc<Emitter>, leased: &LeasedDelivery) -> Result<Completion, Failure> {
    let invocations = DeliveryInvoker::new(Arc::clone(node), node.queue().guarantee());
    let attempt = Attempt::new(node.queue(), leased, 9, watch::channel(false).1);
    invocations.deliver(&attempt).await
}

#[tokio::test]
async fn jobs_and_events_of_two_nodes_run_one_at_a_time_in_order() {
    let cluster = Cluster::new(1);
    let [first, second] = &cluster.nodes;
    send(first, "a", '1').await;
    emit(second, "a", '2').await;
    send(second, "a", '3').await;
    emit(first, "a", '4').await;
    send(first, "a", '5').await;
    let running = release(first).await;
    assert_eq!((running.len(), release(second).await.len()), (1, 0));
    deliver(first, &running[0]).await.unwrap();
    cluster.work().await;
    assert_eq!(cluster.runs(), "12345");
    assert_eq!(cluster.leftovers().await, 0);
}

#[tokio::test]
async fn cancellation_lets_the_next_job_run() {
    let cluster = Cluster::new(1);
    let [first, second] = &cluster.nodes;
    let space = Space::default_space();
    let ids = [send(first, "a", '1').await, send(first, "a", '2').await];
    send(first, "a", '3').await;
    assert_eq!(release(first).await.len(), 1);
    for id in ids {
        let (execution, _) = second.executions().cancel(&space, id).await.unwrap();
        assert_eq!(execution.group.as_deref(), Some("a"));
    }
    cluster.work().await;
    assert_eq!(cluster.runs(), "3");
    assert_eq!(cluster.leftovers().await, 0);
}

#[tokio::test]
async fn another_node_replaces_a_missed_release_and_a_lost_delivery() {
    for is_event in [false, true] {
        let cluster = Cluster::new(1);
        let [dead, alive] = &cluster.nodes;
        if is_event {
            emit(dead, "a", '1').await;
        } else {
            send(dead, "a", '1').await;
        }
        send(dead, "a", '2').await;
        fire(alive, LEASE_MS).await;
        let lost = release(alive).await.remove(0);
        fire(alive, 2 * LEASE_MS + CHECK_AFTER_MS).await;
        let again = release(alive).await.remove(0);
        assert_eq!(deliver(alive, &lost).await, Ok(Completion::Void));
        assert_eq!(deliver(alive, &again).await, Ok(Completion::Delivered));
        deliver(alive, &release(alive).await[0]).await.unwrap();
        assert_eq!(deliver(alive, &again).await, Ok(Completion::Void));
        assert_eq!(cluster.runs(), "12");
    }
}

/// Lets the first event of a group start an attempt that never ends.
async fn start_event(node: &Emitter) {
    emit(node, "a", '1').await;
    let leased = release(node).await.remove(0);
    let GroupAdmission::Admitted(member) = node.jobs().groups().admit(&leased).await.unwrap()
    else {
        panic!("it is the first of its group");
    };
    member.start().await.unwrap();
}

#[tokio::test]
async fn lost_attempt_of_an_event_counts() {
    let cluster = Cluster::new(1);
    let [dead, alive] = &cluster.nodes;
    start_event(dead).await;
    fire(alive, 2 * 3_600_000).await;
    let again = release(alive).await.remove(0);
    let invocations = DeliveryInvoker::new(Arc::clone(alive), alive.queue().guarantee());
    let mut attempt = Attempt::new(alive.queue(), &again, 1, watch::channel(false).1);
    attempt.attempts_max = Some(1);
    assert!(invocations.deliver(&attempt).await.unwrap_err().is_last);
    assert_eq!(cluster.runs(), "");
    attempt.attempts_max = Some(3);
    invocations.deliver(&attempt).await.unwrap();
    assert_eq!(cluster.runs(), "1");
}

#[tokio::test]
async fn member_is_not_taken_for_lost_during_its_backoff() {
    let cluster = Cluster::new(1);
    cluster.set_delivery(&json!({"concurrentPerGroup": 1, "backoff": {"initialSeconds": 21_600}}));
    let [first, second] = &cluster.nodes;
    start_event(first).await;
    for (hours, queued) in [(9, 0), (24, 1)] {
        fire(second, hours * 3_600_000).await;
        assert_eq!(release(second).await.len(), queued);
    }
}

#[tokio::test]
async fn dead_letter_lets_the_next_event_run_and_survives_a_crash() {
    let cluster = Cluster::new(1);
    let node = &cluster.nodes[0];
    emit(node, "a", '1').await;
    emit(node, "a", '2').await;
    let mut leased = release(node).await.remove(0);
    leased.age = Duration::from_mins(1);
    let code = ErrorCode::FunctionFailed;
    let function = Component::Function;
    let reason = Failure::new(code, function, Effect::Finished, "no stock");
    let outcome = Outcome::DeadLetter {
        reason: reason.clone(),
        answer: Bytes::new(),
    };
    let invocations = DeliveryInvoker::new(Arc::clone(node), node.queue().guarantee());
    let settled = invocations.failed(&leased, &reason, outcome.clone()).await;
    assert_eq!(settled, outcome);
    cluster.work().await;
    // The node returns after a day, without having stored the dead letter.
    fire(node, 86_400_000).await;
    let repeated = deliver(node, &leased).await.unwrap_err();
    assert!(repeated.is_last && repeated.message == "no stock");
    assert_eq!(cluster.runs(), "2");
    // An event that the queue itself has redriven joins its group again, once.
    emit(node, "a", '3').await;
    Arc::make_mut(&mut leased.delivery).is_redriven = true;
    for _ in 0..2 {
        assert_eq!(deliver(node, &leased).await, Ok(Completion::Void));
    }
    invocations.dead_letter_stored(&leased.delivery).await;
    cluster.work().await;
    assert_eq!(cluster.runs(), "231");
    assert_eq!(cluster.leftovers().await, 0);
}

#[tokio::test]
async fn first_job_of_a_group_does_not_wait_behind_a_large_group() {
    let cluster = Cluster::new(50);
    let node = &cluster.nodes[0];
    for _ in 0..60 {
        send(node, "large", 'a').await;
    }
    send(node, "small", 'b').await;
    let leased = release(node).await;
    assert_eq!(leased.len(), 51);
    for leased in &leased[..3] {
        deliver(node, leased).await.unwrap();
    }
    assert_eq!(cluster.runs(), "aab");
}

#[tokio::test(start_paused = true)]
async fn backlog_drains_when_the_limit_is_raised() {
    let cluster = Cluster::new(1);
    let node = &cluster.nodes[0];
    for mark in ['1', '2', '3'] {
        send(node, "a", mark).await;
    }
    assert_eq!(release(node).await.len(), 1);
    let paused = watch::channel(false).1;
    let raise = async {
        cluster.set_limit(Some(5));
        until("all are queued", || node.queue().stats().waiting == 2).await;
    };
    let dispatcher = node.jobs().group_dispatcher();
    tokio::select! {
        biased;
        () = dispatcher.run(&paused) => unreachable!(),
        () = raise => {}
    }
}

#[tokio::test]
async fn delayed_job_joins_its_group_when_it_is_due() {
    let cluster = Cluster::new(1);
    let node = &cluster.nodes[0];
    let delayed = send_with(node, "a", "mark-2".to_owned(), StartTime::After(DAY));
    delayed.await.unwrap();
    send(node, "a", '1').await;
    let timers = node.jobs().delay_timers();
    let due = Box::pin(timers.release_due(now_ms() + 86_400_000));
    due.await.unwrap();
    send(node, "a", '3').await;
    cluster.work().await;
    assert_eq!(cluster.runs(), "123");
    assert_eq!(cluster.leftovers().await, 0);
}

#[tokio::test]
async fn job_is_rejected_when_the_storage_is_full() {
    let cluster = Cluster::new(1);
    let node = &cluster.nodes[0];
    let large = || format!("mark-1{}", "x".repeat(1_000_000));
    send_with(node, "a", large(), StartTime::Now).await.unwrap();
    let refused = send_with(node, "a", large(), StartTime::Now)
        .await
        .unwrap_err();
    assert!(refused.to_string().contains("executions.grouped_bytes_max"));
    let capacity = node.executions().capacity().await.unwrap();
    assert_eq!(
        (capacity.grouped_percent, capacity.delayed_percent),
        (50, 0)
    );
    cluster.work().await;
    assert_eq!(cluster.leftovers().await, 0);
}

#[tokio::test]
async fn positions_keep_growing_in_a_copy_of_the_store() {
    let old = FaultyStore::default();
    let new = FaultyStore::default();
    for _ in 0..9 {
        old.put("other", Bytes::new(), None).await.unwrap();
    }
    let before = Sequence::default().next(&old).await.unwrap();
    for entry in old.list("group-epoch/").await.unwrap().entries {
        new.put(&entry.key, entry.value, None).await.unwrap();
    }
    let after = Sequence::default().next(&new).await.unwrap();
    assert!(before.name(0, "") < after.name(0, ""));
}
