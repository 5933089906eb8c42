//! Two nodes on one store, with their timers running. The tests lease and deliver by hand.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use actors::invoker::{CompletedInvocation, FailedInvocation, Request};
use boxed_async::boxed_async;
use catalog::{DeletedFunction, Quotas, Registry};
use config::Settings;
use protocol::invocation::{JobAttempt, TraceContext};
use protocol::{Execution, Function, InvocationId, Subscription};
use queue::backend::memory;
use queue::{Attempt, Deliver, Outcome, Permits};
use serde_json::json;
use store::{FaultyStore, Store};
use support::clock::{self, now_ms};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::task::TaskTracker;

use super::*;
use crate::emit::Emission;
use crate::executions::{self, Options, StartTime};
use crate::fixtures::{TestNode, emitter_with};
use crate::node::failed_before_call;
use crate::{DeliveryInvoker, Node};

const HOUR: Duration = Duration::from_hours(1);

#[derive(Debug, Default)]
struct Functions {
    inner: TestNode,
    is_failing: AtomicBool,
}

#[boxed_async]
impl Node for Functions {
    fn registry(&self) -> Arc<Registry> {
        self.inner.registry()
    }

    async fn invoke(&self, request: Request) -> Result<CompletedInvocation, Box<FailedInvocation>> {
        let completed = self.inner.invoke(request).await;
        if self.is_failing.load(Ordering::SeqCst) {
            let code = ErrorCode::FunctionFailed;
            let failure = Failure::new(code, Component::Function, Effect::Finished, "status 500");
            return Err(Box::new(failed_before_call(failure)));
        }
        completed
    }

    fn quotas(&self) -> Option<&Quotas> {
        None
    }
}

struct Cluster {
    store: Arc<FaultyStore>,
    functions: Arc<Functions>,
    nodes: [Arc<Emitter>; 2],
    space: Space,
}

impl Cluster {
    /// The function `f` runs one member of each group at a time, and subscribes to the event `a`.
    fn start() -> Self {
        clock::simulate(SystemTime::now());
        let store = Arc::<FaultyStore>::default();
        let functions = Arc::<Functions>::default();
        let body = br#"{"type":"http","provider":{"url":"http://a.example/"},"delivery":{"concurrentPerGroup":1}}"#;
        let function = Function::parse("default", Some("f"), body).unwrap();
        let subscription = Subscription::parse("default", br#"{"event":"a","functionId":"f"}"#);
        let registry = catalog::testing::registry([function], [subscription.unwrap()]);
        *functions.inner.registry.lock() = Arc::new(registry);
        let limits = memory::Limits {
            len_max: 1_000,
            bytes_max: 64 << 20,
            function_share: 1.0,
            space_share: 1.0,
            lease_timeout: HOUR,
        };
        let tasks = TaskTracker::new();
        let nodes = [(); 2].map(|()| {
            let store = Arc::clone(&store) as _;
            let node = emitter_with(
                store,
                Arc::clone(&functions) as _,
                Settings::default(),
                limits,
            );
            tasks.spawn(Arc::clone(&node).run_timers(watch::channel(false).1));
            tasks.spawn(
                node.executions()
                    .clone()
                    .run_maintenance(Arc::clone(&node) as _),
            );
            node
        });
        Self {
            store,
            functions,
            nodes,
            space: Space::default_space(),
        }
    }

    async fn submit(&self, group: Option<&str>, start: StartTime) -> ExecutionId {
        let request = Request {
            id: InvocationId::random(),
            space: self.space.clone(),
            function_id: "f".parse().unwrap(),
            version: None,
            payload: "7".into(),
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
            group: group.map(str::to_owned),
            ..Options::default()
        };
        let submitting = executions::submit(self.nodes[0].jobs(), request.into(), &options, HOUR);
        Box::pin(submitting).await.unwrap().0
    }

    async fn send(&self, group: &str) -> ExecutionId {
        self.submit(Some(group), StartTime::Now).await
    }

    /// Emits events whose IDs count from 0.
    async fn emit(&self, group: &str, len: usize) {
        let events = (0..len).map(|number| {
            let mut event = Event::of_json("a", "/", &number, 0);
            event.id = number.to_string();
            let extensions = &mut event.attributes.extensions;
            extensions.insert(PARTITION_KEY.to_owned(), group.to_owned());
            event
        });
        let events: Vec<_> = events.collect();
        for batch in events.chunks(50) {
            let emissions = batch.iter().map(|event| Emission {
                event,
                typed: Vec::new(),
                is_custom: true,
                is_unreadable: false,
            });
            let emissions: Vec<_> = emissions.collect();
            Box::pin(self.nodes[0].emit(&emissions, None, "/"))
                .await
                .unwrap();
        }
    }

    /// Delivers until nothing is due. A failed attempt is retried after an hour.
    async fn work(&self) {
        let mut is_busy = true;
        while std::mem::take(&mut is_busy) {
            settle().await;
            for node in &self.nodes {
                let queue = node.queue();
                let invoker = DeliveryInvoker::new(Arc::clone(node), queue.guarantee());
                let permits = Permits {
                    free: 100,
                    total: 100,
                };
                for leased in queue.lease(permits).await.unwrap() {
                    is_busy = true;
                    let attempt = Attempt::new(queue, &leased, 9, watch::channel(false).1);
                    let outcome = match invoker.deliver(&attempt).await {
                        Ok(_) => Outcome::Delivered,
                        Err(failure) => {
                            invoker
                                .failed(&leased, &failure, outcome_of(&failure))
                                .await
                        }
                    };
                    queue.settle(&leased.lease, outcome).await.unwrap();
                }
            }
        }
    }

    fn calls(&self) -> usize {
        self.functions.inner.requests.lock().len()
    }

    fn queued(&self) -> usize {
        self.nodes
            .iter()
            .map(|node| node.queue().stats().waiting)
            .sum()
    }

    async fn waiting(&self) -> usize {
        settle().await;
        let function_id = "f".parse().unwrap();
        self.nodes[1]
            .group_backlog(&self.space, &function_id)
            .await
            .unwrap()
    }

    async fn get(&self, id: ExecutionId) -> Execution {
        self.nodes[1]
            .executions()
            .get(&self.space, id)
            .await
            .unwrap()
            .0
    }

    async fn retry(&self, id: ExecutionId) -> Result<ExecutionId, Error> {
        let retrying = executions::retry(self.nodes[1].jobs(), &self.space, id, HOUR);
        Ok(Box::pin(retrying).await?.execution)
    }

    async fn cancel(&self, request: &CancelGroups) -> GroupsCancelled {
        Box::pin(self.nodes[1].cancel_groups(&self.space, request))
            .await
            .unwrap()
    }

    async fn events(&self, filter: &EventFilter, len: usize) -> Vec<GroupedEvent> {
        let mut events = Vec::new();
        let mut after = None::<String>;
        loop {
            let listing = self.nodes[1].grouped_events(&self.space, filter, after.as_deref(), len);
            let page = listing.await.unwrap();
            events.extend(page.events);
            after = page.next;
            if after.is_none() {
                return events;
            }
        }
    }
}

/// Lets the nodes' tasks run until they are idle, and past one poll. The clock is paused, so this takes no time.
async fn settle() {
    sleep(Duration::from_millis(1_100)).await;
}

fn outcome_of(failure: &Failure) -> Outcome {
    if failure.is_last {
        Outcome::DeadLetter {
            reason: failure.clone(),
            answer: bytes::Bytes::new(),
        }
    } else {
        Outcome::Retry {
            after: HOUR,
            counts: true,
        }
    }
}

fn of_group(name: &str) -> CancelGroups {
    CancelGroups {
        group: Some(name.to_owned()),
        ..CancelGroups::default()
    }
}

#[tokio::test(start_paused = true)]
async fn count_is_of_members_and_leaves_out_those_in_a_queue() {
    let cluster = Cluster::start();
    assert_eq!(
        cluster.nodes[0].group_backlogs().await.unwrap().functions,
        []
    );
    cluster.send("b").await;
    let second_at_ms = now_ms();
    cluster.send("b").await;
    settle().await;
    // The sizes put the ends of groups on both sides of the ends of pages.
    for (group, len) in [("a", 127), ("b", 15), ("c", 1), ("d", 300), ("e", 2)] {
        cluster.emit(group, len).await;
    }
    assert_eq!((cluster.waiting().await, cluster.queued()), (442, 5));
    let counted = cluster.nodes[0].group_backlogs().await.unwrap();
    let [backlog] = &counted.functions[..] else {
        panic!("{counted:?}");
    };
    assert_eq!(backlog.waiting, 442);
    assert_eq!(backlog.oldest_group.as_deref(), Some("b"));
    assert!((second_at_ms..second_at_ms + 1_000).contains(&backlog.oldest_at_ms));
}

#[tokio::test(start_paused = true)]
async fn large_group_is_counted_without_reading_it() {
    let cluster = Cluster::start();
    cluster.emit("a", 3_000).await;
    assert_eq!(cluster.waiting().await, 2_999);
    let cost = cluster.nodes[0].group_backlogs().await.unwrap().cost;
    assert!(cost < 300, "{cost}");
}

#[tokio::test(start_paused = true)]
async fn events_are_listed_in_order_and_only_in_their_space() {
    let cluster = Cluster::start();
    cluster.send("a").await;
    cluster.emit("a", 5).await;
    cluster.emit("b", 2).await;
    assert_eq!(cluster.events(&EventFilter::default(), 3).await.len(), 7);
    let filter = EventFilter {
        group: Some("a".to_owned()),
        ..EventFilter::default()
    };
    let events = cluster.events(&filter, 2).await;
    let ids: String = events.iter().map(|event| event.event_id.as_str()).collect();
    assert_eq!(ids, "01234");

    let node = &cluster.nodes[1];
    let other = "other".parse().unwrap();
    let listed = node.grouped_events(&other, &filter, None, 9).await;
    let listed = listed.unwrap();
    assert_eq!(json!(listed), json!({"atMs": listed.at_ms, "events": []}));
    let cancelled = node.cancel_grouped_event(&other, &events[0].id).await;
    assert_eq!(cancelled.unwrap_err().code(), ErrorCode::NotFound);
    let cancelled = Box::pin(node.cancel_groups(&other, &CancelGroups::default())).await;
    assert_eq!(cancelled.unwrap(), GroupsCancelled::default());
    let listed = node
        .grouped_events(&cluster.space, &filter, Some("x"), 9)
        .await;
    assert_eq!(listed.unwrap_err().code(), ErrorCode::InvalidRequest);
    assert_eq!(json!(cluster.events(&filter, 9).await), json!(events));
}

#[tokio::test(start_paused = true)]
async fn cancelled_event_in_backoff_leaves_its_queue_and_unblocks_its_group() {
    let cluster = Cluster::start();
    cluster.functions.is_failing.store(true, Ordering::SeqCst);
    cluster.emit("a", 3).await;
    cluster.work().await;
    cluster.functions.is_failing.store(false, Ordering::SeqCst);
    let events = cluster.events(&EventFilter::default(), 9).await;
    assert!(events[0].started_at_ms.is_some());
    let node = &cluster.nodes[1];
    for event in [&events[1], &events[0]] {
        let cancelled = node.cancel_grouped_event(&cluster.space, &event.id).await;
        assert_eq!(json!(cancelled.unwrap()), json!(event));
    }
    cluster.work().await;
    assert_eq!((cluster.calls(), cluster.queued()), (2, 0));
    let again = node
        .cancel_grouped_event(&cluster.space, &events[0].id)
        .await;
    assert_eq!(again.unwrap_err().code(), ErrorCode::NotFound);
}

#[tokio::test(start_paused = true)]
async fn retry_on_another_node_ends_one_backoff_of_an_event() {
    let cluster = Cluster::start();
    cluster.functions.is_failing.store(true, Ordering::SeqCst);
    cluster.emit("a", 2).await;
    cluster.work().await;
    let events = cluster.events(&EventFilter::default(), 9).await;
    let node = &cluster.nodes[1];
    let retry = |index: usize| node.retry_grouped_event(&cluster.space, &events[index].id);
    assert_eq!(retry(1).await.unwrap_err().code(), ErrorCode::Conflict);
    for _ in 0..2 {
        assert_eq!(retry(0).await.unwrap().id, events[0].id);
    }
    cluster.work().await;
    assert_eq!(cluster.calls(), 2, "the next failure has its full backoff");

    cluster.functions.is_failing.store(false, Ordering::SeqCst);
    retry(0).await.unwrap();
    cluster.work().await;
    assert_eq!((cluster.calls(), cluster.queued()), (4, 0));
    assert_eq!(cluster.store.count("execution-wakeups/").await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn cancelling_a_group_starts_none_of_it_and_spares_others() {
    let cluster = Cluster::start();
    let first = cluster.send("a").await;
    cluster.emit("a", 2 * PAGE_LEN).await;
    let last = cluster.send("a").await;
    cluster.emit("b", 2).await;
    settle().await;
    let cancelled = cluster.cancel(&of_group("a")).await;
    assert_eq!(cancelled.executions, [first, last]);
    assert_eq!((cancelled.events, cancelled.next), (2 * PAGE_LEN, None));
    cluster.work().await;
    assert_eq!((cluster.calls(), cluster.queued()), (2, 0));
    for prefix in ["groups/", "parked/", "group-holds/"] {
        assert_eq!(cluster.store.count(prefix).await.unwrap(), 0, "{prefix}");
    }
}

#[tokio::test(start_paused = true)]
async fn group_is_held_between_requests_and_keeps_later_work() {
    let cluster = Cluster::start();
    cluster.emit("a", PAGE_LEN + 10).await;
    settle().await;
    // A slow store ends the request after its first page.
    *cluster.store.commit_delay.lock() = Duration::from_secs(1);
    let mut request = of_group("a");
    let first = cluster.cancel(&request).await;
    *cluster.store.commit_delay.lock() = Duration::ZERO;
    assert!(first.next.is_some());
    let later = cluster.send("a").await;
    cluster.work().await;
    assert_eq!(cluster.calls(), 0);
    request.after = first.next;
    let second = cluster.cancel(&request).await;
    assert_eq!(
        (first.events + second.events, second.next),
        (PAGE_LEN + 10, None)
    );
    cluster.work().await;
    assert_eq!(cluster.calls(), 1);
    assert_eq!(cluster.get(later).await.status, Status::Succeeded);
}

#[tokio::test(start_paused = true)]
async fn finished_cancellation_leaves_the_hold_of_another() {
    let cluster = Cluster::start();
    cluster.emit("a", PAGE_LEN + 10).await;
    settle().await;
    // A slow store ends the request after its first page.
    *cluster.store.commit_delay.lock() = Duration::from_secs(1);
    let mut unfinished = of_group("a");
    unfinished.after = cluster.cancel(&unfinished).await.next;
    *cluster.store.commit_delay.lock() = Duration::ZERO;
    assert!(unfinished.after.is_some());
    let matching_nothing = CancelGroups {
        since_ms: Some(u64::MAX),
        ..of_group("a")
    };
    for node in &cluster.nodes {
        let cancelling = node.cancel_groups(&cluster.space, &matching_nothing);
        assert_eq!(Box::pin(cancelling).await.unwrap().next, None);
    }
    cluster.work().await;
    assert_eq!(cluster.calls(), 0);
    assert_eq!(cluster.cancel(&unfinished).await.next, None);
    assert_eq!(cluster.store.count("group-holds/").await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn abandoned_hold_stops_successors_on_other_nodes_until_it_expires() {
    let cluster = Cluster::start();
    for _ in 0..3 {
        cluster.send("a").await;
    }
    settle().await;
    let selection = Selection::new(&cluster.space, None, None);
    drop(
        cluster.nodes[1]
            .jobs()
            .groups()
            .hold(&selection, "abandoned")
            .await
            .unwrap(),
    );
    cluster.work().await;
    assert_eq!(cluster.calls(), 1);
    sleep(Duration::from_secs(30)).await;
    cluster.work().await;
    assert_eq!(cluster.calls(), 3);
    assert_eq!(cluster.store.count("group-holds/").await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn cancellation_keeps_what_its_filters_exclude() {
    let cluster = Cluster::start();
    cluster.emit("a", 2).await;
    settle().await;
    let request = CancelGroups {
        since_ms: Some(now_ms()),
        events_only: true,
        ..CancelGroups::default()
    };
    cluster.send("a").await;
    cluster.emit("a", 4).await;
    let cancelled = cluster.cancel(&request).await;
    assert_eq!((cancelled.executions.len(), cancelled.events), (0, 4));
    cluster.work().await;
    assert_eq!(cluster.calls(), 3);
}

#[tokio::test(start_paused = true)]
async fn retry_on_another_node_ends_one_backoff_and_keeps_the_order() {
    let cluster = Cluster::start();
    cluster.functions.is_failing.store(true, Ordering::SeqCst);
    let first = cluster.send("é").await;
    let second = cluster.send("é").await;
    let before_ms = now_ms();
    cluster.work().await;
    let next_ms = cluster.get(first).await.next_attempt_at_ms().unwrap();
    assert!((before_ms..=now_ms()).contains(&(next_ms - 3_600_000)));
    let unstarted = cluster.retry(second).await.unwrap_err();
    assert_eq!(unstarted.code(), ErrorCode::Conflict);

    for _ in 0..2 {
        assert_eq!(cluster.retry(first).await.unwrap(), first);
    }
    cluster.work().await;
    assert_eq!(
        cluster.calls(),
        2,
        "the second failure has its full backoff"
    );

    cluster.functions.is_failing.store(false, Ordering::SeqCst);
    cluster.retry(first).await.unwrap();
    cluster.work().await;
    assert_eq!(cluster.get(first).await.next_attempt_at_ms(), None);
    assert_eq!(cluster.store.count("execution-wakeups/").await.unwrap(), 0);
    let requests = cluster.functions.inner.requests.lock();
    let seen = requests.iter().map(|request| {
        let job = request.trace.chain.as_ref().unwrap().job.clone();
        (request.id.clone(), job.unwrap())
    });
    let expected = [(first, 1), (first, 2), (first, 3), (second, 1)].map(|(id, number)| {
        let group = Some("é".to_owned());
        (
            id.invocation_id(),
            JobAttempt {
                number,
                group,
                progress: None,
            },
        )
    });
    assert_eq!(seen.collect::<Vec<_>>(), expected);
}

#[tokio::test(start_paused = true)]
async fn jobs_of_a_deleted_function_fail_instead_of_running_on_its_successor() {
    let cluster = Cluster::start();
    cluster.functions.is_failing.store(true, Ordering::SeqCst);
    let in_backoff = cluster.send("a").await;
    cluster.work().await;
    cluster.functions.is_failing.store(false, Ordering::SeqCst);
    let old = [
        in_backoff,
        cluster.send("a").await,
        cluster.submit(None, StartTime::Now).await,
        cluster.submit(None, StartTime::After(HOUR)).await,
    ];
    settle().await;
    // The registry keeps the function, as if it were registered again at once.
    let record =
        json!({"space": "default", "functionId": "f", "atMs": now_ms(), "searchedAtMs": 0});
    let key = format!("{}default/f", DeletedFunction::PREFIX);
    cluster
        .store
        .put(&key, record.to_string().into(), None)
        .await
        .unwrap();
    let new = cluster.send("a").await;
    cluster.work().await;
    for id in old {
        let execution = cluster.get(id).await;
        let payload = cluster.nodes[1].executions().payload(&execution).await;
        assert!(payload.unwrap().is_some(), "{execution:?}");
        assert_eq!(execution.error.unwrap().code, "function_not_found");
    }
    assert_eq!(cluster.get(new).await.status, Status::Succeeded);
    assert_eq!(cluster.calls(), 2);
    sleep(Duration::from_secs(62)).await;
    assert_eq!(cluster.store.get(&key).await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn cancellation_keeps_work_that_arrived_after_the_listing() {
    let cluster = Cluster::start();
    let counted = cluster.send("a").await;
    cluster.emit("a", 3).await;
    settle().await;
    let filter = EventFilter::default();
    let listing = cluster.nodes[0].grouped_events(&cluster.space, &filter, None, 10);
    let request = CancelGroups {
        until_ms: listing.await.unwrap().at_ms,
        ..CancelGroups::default()
    };
    settle().await;
    cluster.send("a").await;
    cluster.send("b").await;
    cluster.emit("b", 1).await;
    let cancelled = cluster.cancel(&request).await;
    assert_eq!((cancelled.executions, cancelled.events), (vec![counted], 3));
    cluster.work().await;
    assert_eq!(cluster.calls(), 3);
}

#[tokio::test(start_paused = true)]
async fn job_in_backoff_counts_as_running_if_its_attempt_spans_the_cut_off() {
    let cluster = Cluster::start();
    cluster.functions.is_failing.store(true, Ordering::SeqCst);
    let id = cluster.send("a").await;
    cluster.work().await;
    let mut execution = cluster.get(id).await;
    execution.attempts[0].started_at_ms = 10;
    execution.attempts[0].ended_at_ms = Some(20);
    for (until_ms, expected) in [
        (None, false),
        (Some(9), false),
        (Some(10), true),
        (Some(20), false),
    ] {
        let is_kept = super::is_or_was_running(&execution, until_ms);
        assert_eq!(is_kept, expected, "{until_ms:?}");
    }
}
