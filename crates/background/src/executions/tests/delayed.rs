//! Delayed executions: nodes with their own queues, from which nothing is delivered.

use std::assert_matches;

use actors::invoker::Request;
use config::Settings;
use protocol::invocation::TraceContext;
use protocol::{Function, InvocationId};
use queue::backend::{conformance, memory};
use queue::{LeasedDelivery, Permits};
use store::FaultyStore;

use super::super::submit::QueuedInvocation;
use super::super::timers::LEASE_MS;
use super::*;
use crate::emit::Emitter;
use crate::fixtures::{TestNode, emitter_with, until};

const WEEK: Duration = Duration::from_hours(7 * 24);
const PERMITS: Permits = Permits { free: 9, total: 9 };

/// A node whose queue holds two deliveries of a function. It has the functions `default/f`, `default/g` and `other/f`.
fn node(store: Arc<dyn Store>, delayed_kib: u64) -> Arc<Emitter> {
    let names = [("default", "f"), ("default", "g"), ("other", "f")];
    let functions = names.map(|(space, id)| {
        let body = br#"{"type":"http","provider":{"url":"http://a.example/"}}"#;
        Function::parse(space, Some(id), body).unwrap()
    });
    let node = TestNode::default();
    *node.registry.lock() = Arc::new(catalog::testing::registry(functions, []));
    let mut settings = Settings::default();
    settings.executions.delayed_bytes_max.0 = delayed_kib << 10;
    let limits = memory::Limits {
        len_max: 4,
        bytes_max: 64 << 20,
        function_share: 0.5,
        space_share: 1.0,
        lease_timeout: WEEK,
    };
    emitter_with(store, Arc::new(node), settings, limits)
}

fn two_nodes(delayed_kib: u64) -> (Arc<MemoryStore>, [Arc<Emitter>; 2]) {
    let store = Arc::new(MemoryStore::new());
    let nodes = [(); 2].map(|()| node(Arc::clone(&store) as Arc<dyn Store>, delayed_kib));
    (store, nodes)
}

/// Submits a payload of this size to `SPACE/FUNCTION`.
async fn send(
    node: &Emitter,
    name: &str,
    bytes: usize,
    options: Options,
) -> Result<ExecutionId, Error> {
    let (space, function_id) = name.split_once('/').unwrap();
    let request = Request {
        id: InvocationId::random(),
        space: space.parse().unwrap(),
        function_id: function_id.parse().unwrap(),
        version: None,
        payload: vec![b'x'; bytes].into(),
        content_type: "text/plain".to_owned(),
        call: None,
        trace: TraceContext::default(),
        begun: None,
        is_from_release: false,
        is_rate_counted: false,
        is_latest_named: false,
    };
    let submitted = Box::pin(submit(node.jobs(), request.into(), &options, WEEK));
    Ok(submitted.await?.0)
}

async fn delay(node: &Emitter, name: &str) -> Result<ExecutionId, Error> {
    send(node, name, 200, after(WEEK)).await
}

fn after(delay: Duration) -> Options {
    Options {
        start: StartTime::After(delay),
        ..Options::default()
    }
}

fn timers(node: &Emitter) -> DelayTimers {
    node.jobs().delay_timers()
}

fn next_week_ms() -> u64 {
    now_ms() + protocol::time::duration_ms(WEEK)
}

/// The number of keys of delayed records, parked deliveries, timers, and overdue timers.
async fn stored(store: &dyn Store) -> [usize; 4] {
    let mut lens = Vec::new();
    for prefix in [
        "delayed/",
        "parked/",
        "execution-timers/",
        "execution-overdue/",
    ] {
        lens.push(store.count(prefix).await.unwrap());
    }
    lens.try_into().unwrap()
}

/// Leases a delivery after its delay.
async fn lease(node: &Emitter) -> (LeasedDelivery, QueuedInvocation) {
    tokio::time::advance(WEEK).await;
    let mut leased = node.queue().lease(PERMITS).await.unwrap();
    let leased = leased.pop().unwrap();
    let submitted = rmp_serde::from_slice(&leased.delivery.event).unwrap();
    (leased, submitted)
}

#[tokio::test(start_paused = true)]
async fn delayed_execution_takes_no_room_in_a_queue_until_it_is_due() {
    for bytes in [200, 1_200_000] {
        let (store, [first, second]) = two_nodes(10_000);
        let id = send(&first, "default/f", bytes, after(WEEK)).await.unwrap();
        timers(&second).release_due(now_ms()).await.unwrap();
        let parts = bytes.div_ceil(512 << 10);
        assert_eq!(stored(&*store).await, [1, parts, 1, 0]);
        assert_eq!(first.queue().stats(), queue::Stats::default());
        let space = Space::default_space();
        let (execution, _) = second.executions().get(&space, id).await.unwrap();
        assert_eq!(execution.status, Status::Queued);

        for node in [&second, &first] {
            timers(node).release_due(next_week_ms()).await.unwrap();
        }
        assert_eq!(stored(&*store).await, [0; 4]);
        assert_eq!(first.queue().stats().waiting, 0);
        let (_, submitted) = lease(&second).await;
        assert_eq!(submitted.payload.len(), bytes);
        let begun = first
            .executions()
            .begin(&space, id, submitted.fencing_token)
            .await;
        assert_matches!(begun, Ok(BeginOutcome::Run(_)));
    }
}

#[tokio::test(start_paused = true)]
async fn age_of_a_late_delivery_counts_from_its_due_time() {
    let (_, [node, _]) = two_nodes(100);
    let id = ExecutionId::at(SystemTime::now());
    let mut delivery = conformance::deliveries("f", 1).pop().unwrap();
    delivery.origin = queue::Origin::Execution(id);
    delivery.not_before = Some(delivery.accepted_at - WEEK);
    node.queue().enqueue(vec![delivery]).await.unwrap();
    let leased = node.queue().lease(PERMITS).await.unwrap();
    assert!(leased[0].age >= WEEK, "{leased:?}");
}

/// The first node stops after each of its commits in turn.
#[tokio::test(start_paused = true)]
async fn interrupted_release_is_repeated_and_leaves_one_valid_delivery() {
    for commits in 0..5 {
        let faulty = Arc::new(FaultyStore::default());
        let store: Arc<dyn Store> = faulty.records.clone();
        let dying = node(Arc::clone(&faulty) as Arc<dyn Store>, 100);
        let other = node(Arc::clone(&store), 100);
        let id = delay(&other, "default/f").await.unwrap();
        *faulty.commit_delay.lock() = Duration::from_secs(2);
        let life = Duration::from_secs(2 * commits + 1);
        let _ = tokio::time::timeout(life, timers(&dying).release_due(next_week_ms())).await;
        timers(&other)
            .release_due(next_week_ms() + LEASE_MS)
            .await
            .unwrap();
        assert_eq!(stored(&*store).await, [0; 4], "{commits}");
        let mut valid = 0;
        for node in [&dying, &other] {
            if node.queue().stats().waiting > 0 {
                let space = Space::default_space();
                let fencing_token = lease(node).await.1.fencing_token;
                let outcome = other
                    .executions()
                    .prepare(&space, id, fencing_token, 9)
                    .await;
                valid += usize::from(matches!(outcome, Ok(BeginOutcome::Run(_))));
            }
        }
        assert_eq!(valid, 1, "{commits}");
    }
}

#[tokio::test(start_paused = true)]
async fn due_executions_wait_for_room_without_blocking_other_functions() {
    let (store, [first, second]) = two_nodes(100);
    for name in ["default/f", "default/f", "default/f", "default/g"] {
        delay(&first, name).await.unwrap();
    }
    timers(&first).release_due(next_week_ms()).await.unwrap();
    timers(&first).release_overdue().await.unwrap();
    assert_eq!(first.queue().stats().waiting, 3);
    assert_eq!(stored(&*store).await, [0, 1, 0, 1]);
    timers(&second).release_overdue().await.unwrap();
    assert_eq!(second.queue().stats().waiting, 1);
    assert_eq!(stored(&*store).await, [0; 4]);
}

/// Overwrites every record under a prefix.
async fn damage(store: &dyn Store, prefix: &str) {
    for entry in store.list(prefix).await.unwrap().entries {
        store.put(&entry.key, "{".into(), None).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn malformed_timers_are_rebuilt_from_their_executions() {
    let (store, [first, second]) = two_nodes(100);
    for name in ["default/f", "default/f", "default/f", "other/f"] {
        delay(&first, name).await.unwrap();
    }
    damage(&*store, "execution-timers/").await;
    for _ in 0..2 {
        timers(&first).release_due(next_week_ms()).await.unwrap();
    }
    assert_eq!(first.queue().stats().waiting, 3);
    assert_eq!(stored(&*store).await, [0, 1, 0, 1]);
    damage(&*store, "execution-overdue/").await;
    timers(&second).release_overdue().await.unwrap();
    assert_eq!(second.queue().stats().waiting, 1);
    assert_eq!(stored(&*store).await, [0; 4]);
    assert_eq!(store.count("damaged/").await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn job_with_a_damaged_record_keeps_its_payload_and_is_queued_after_a_repair() {
    let (store, [first, second]) = two_nodes(100);
    let id = delay(&first, "default/f").await.unwrap();
    let intact = store.list("delayed/").await.unwrap().entries.remove(0);
    damage(&*store, "delayed/").await;
    delay(&first, "default/g").await.unwrap();
    timers(&second).release_due(next_week_ms()).await.unwrap();
    assert_eq!(second.queue().stats().waiting, 1);
    assert_eq!(stored(&*store).await, [1, 1, 1, 0]);
    let read = second.executions().get(&Space::default_space(), id).await;
    assert_eq!(read.unwrap_err().code(), ErrorCode::Internal);

    store.put(&intact.key, intact.value, None).await.unwrap();
    let later_ms = next_week_ms() + LEASE_MS;
    timers(&second).release_due(later_ms).await.unwrap();
    assert_eq!(second.queue().stats().waiting, 2);
    assert_eq!(stored(&*store).await, [0; 4]);
}

#[tokio::test(start_paused = true)]
async fn malformed_timer_without_an_execution_is_set_aside() {
    let (store, [node, _]) = two_nodes(100);
    delay(&node, "default/f").await.unwrap();
    let unknown = ExecutionId::at(SystemTime::now());
    for key in [
        format!("execution-timers/0000000000000001/{unknown}"),
        format!("execution-timers/0000000000000001/{unknown}.partial"),
        format!("execution-overdue/default/f/0000000000000001/{unknown}"),
    ] {
        store.put(&key, "{".into(), None).await.unwrap();
    }
    timers(&node).release_due(next_week_ms()).await.unwrap();
    timers(&node).release_overdue().await.unwrap();
    assert_eq!(node.queue().stats().waiting, 1);
    assert_eq!(stored(&*store).await, [0; 4]);
    assert_eq!(store.count("damaged/").await.unwrap(), 3);
}

#[tokio::test(start_paused = true)]
async fn full_space_is_refused_only_new_delays_until_one_is_cancelled() {
    let (store, [first, second]) = two_nodes(10);
    let keyed = || Options {
        key: Some("k".to_owned()),
        ..after(WEEK)
    };
    let id = send(&first, "default/f", 200, keyed()).await.unwrap();
    for _ in 1..8 {
        delay(&first, "default/f").await.unwrap();
    }
    let refused = delay(&first, "default/g").await.unwrap_err().to_string();
    assert!(
        refused.contains("executions.delayed_bytes_max"),
        "{refused}"
    );
    assert_eq!(stored(&*store).await, [8, 8, 8, 0]);
    let capacity = second.executions().capacity().await.unwrap();
    assert_eq!(capacity.delayed_percent, 80);
    assert_eq!(send(&first, "default/f", 200, keyed()).await.unwrap(), id);
    send(&first, "default/f", 200, Options::default())
        .await
        .unwrap();

    let space = Space::default_space();
    second.executions().cancel(&space, id).await.unwrap();
    assert_eq!(stored(&*store).await, [7, 7, 7, 0]);
    delay(&first, "default/f").await.unwrap();
    delay(&second, "other/f").await.unwrap();
    second.executions().delete_delayed(&space).await.unwrap();
    assert_eq!(stored(&*store).await, [1, 1, 1, 0]);
}

#[tokio::test(start_paused = true)]
async fn cancelled_execution_leaves_the_queue_of_another_node() {
    let (_, [first, second]) = two_nodes(100);
    let tasks = tokio_util::task::TaskTracker::new();
    let executions = first.executions().clone();
    tasks.spawn(Box::pin(executions.run_maintenance(Arc::new(NullNotifier))));
    let id = send(&first, "default/f", 1, Options::default())
        .await
        .unwrap();
    assert_eq!(first.queue().stats().waiting, 1);
    let space = Space::default_space();
    second.executions().cancel(&space, id).await.unwrap();
    until("it has left", || first.queue().stats().waiting == 0).await;
}

#[tokio::test(start_paused = true)]
async fn list_merges_delayed_executions_with_the_others() {
    let (_, [node, _]) = two_nodes(100);
    let mut ids = Vec::new();
    for options in [after(WEEK), Options::default(), after(WEEK), after(WEEK)] {
        ids.push(send(&node, "default/f", 1, options).await.unwrap());
    }
    let executions = node.executions();
    let space = Space::default_space();
    executions.cancel(&space, ids[3]).await.unwrap();
    for (status, function, mut expected) in [
        (None, None, ids.clone()),
        (Some(Status::Queued), Some("f"), ids[..3].to_vec()),
        (Some(Status::Cancelled), None, vec![ids[3]]),
        (None, Some("g"), Vec::new()),
    ] {
        let filter = Filter {
            function_id: function.map(|id| id.parse().unwrap()),
            status,
            ..Filter::default()
        };
        let mut listed = Vec::new();
        let mut next = None;
        loop {
            let page = executions.list(&space, &filter, next, 1).await.unwrap();
            listed.extend(page.executions.iter().map(|execution| execution.id));
            next = page.next;
            if next.is_none() {
                break;
            }
        }
        expected.sort_by_key(|id| std::cmp::Reverse(*id));
        assert_eq!(listed, expected, "{filter:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn list_of_delayed_executions_does_not_scan_the_others() {
    let (store, [node, _]) = two_nodes(100);
    let id = delay(&node, "default/f").await.unwrap();
    let space = Space::default_space();
    for _ in 0..SCANNED_RECORDS_MAX {
        let key = execution_key(&space, ExecutionId::at(SystemTime::now() + WEEK));
        store.put(&key, "?".into(), None).await.unwrap();
    }
    let filter = Filter {
        is_delayed: Some(true),
        ..Filter::default()
    };
    let executions = node.executions();
    let page = executions.list(&space, &filter, None, 9).await.unwrap();
    let listed = page.executions.iter().map(|execution| execution.id);
    assert_eq!((Vec::from_iter(listed), page.next), (vec![id], None));
}

/// Fails the job of a delivery, and keeps its payload.
async fn fail(node: &Emitter, id: ExecutionId, fencing_token: u32) {
    let space = Space::default_space();
    let queued = QueuedInvocation {
        fencing_token,
        payload: Bytes::from_static(b"x"),
        blob: None,
        excerpt: None,
        content_type: "text/plain".to_owned(),
        trace: TraceContext::default(),
        qualifier: None,
    };
    let executions = node.executions();
    let queued = queued.encode();
    executions
        .store_payload(&space, id, fencing_token, &queued)
        .await
        .unwrap();
    let failed = failure(ErrorCode::FunctionFailed);
    executions
        .give_up(&space, id, fencing_token, &failed, false)
        .await
        .unwrap();
}

#[tokio::test]
async fn retry_keeps_the_due_time_and_passes_a_full_queue() {
    let (_, [node, _]) = two_nodes(1024);
    let space = Space::default_space();
    let executions = node.executions();
    let due_ms = async |id| executions.get(&space, id).await.unwrap().0.not_before_ms;
    let delayed = delay(&node, "default/f").await.unwrap();
    fail(&node, delayed, 0).await;
    let retried = Box::pin(retry(node.jobs(), &space, delayed, WEEK))
        .await
        .unwrap();
    assert_eq!(due_ms(retried.execution).await, due_ms(delayed).await);

    let queue = async || send(&node, "default/f", 1, Options::default()).await;
    let first = queue().await.unwrap();
    queue().await.unwrap();
    assert_eq!(queue().await.unwrap_err().code(), ErrorCode::Overloaded);
    fail(&node, first, 1).await;
    let retried = Box::pin(retry(node.jobs(), &space, first, WEEK))
        .await
        .unwrap();
    assert!(due_ms(retried.execution).await.unwrap() <= now_ms() + 1_000);
}
