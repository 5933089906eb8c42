//! Several nodes on one store, without a queue.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::SystemTime;

use protocol::execution::Attempt;
use protocol::invocation::StartKind;
use protocol::time::unix_ms;
use protocol::{FunctionId, Phases};
use store::MemoryStore;

use super::list::SCANNED_RECORDS_MAX;
use super::sweep::SweepReport;
use super::*;

mod attempts;
mod blobs;
mod cancel;
mod delayed;
mod failed;
mod joined;
mod notification;
mod progress;
mod retention;
mod synchronous;

/// The timeout of every wait in these tests.
const WAIT_MAX: Duration = Duration::from_secs(20);

/// Sends nothing, and reports success.
#[derive(Debug)]
struct NullNotifier;

#[boxed_async::boxed_async]
impl CompletionNotifier for NullNotifier {
    async fn notify(&self, _: PendingNotification) -> bool {
        true
    }
}

struct Cluster {
    store: Arc<MemoryStore>,
    nodes: Vec<Executions>,
    space: Space,
    function_id: FunctionId,
}

impl Cluster {
    fn new(nodes: usize, settings: ExecutionsSettings) -> Self {
        let store = Arc::new(MemoryStore::new());
        let nodes = (0..nodes).map(|node| {
            let store = Arc::clone(&store) as Arc<dyn Store>;
            let name = format!("n{node}");
            Executions::new(store, settings.clone(), name.into())
        });
        Self {
            nodes: nodes.collect(),
            store,
            space: Space::default_space(),
            function_id: "f".parse().unwrap(),
        }
    }

    fn new_at<'a>(
        &'a self,
        accepted_at: SystemTime,
        key: Option<(&'a str, &'a str)>,
    ) -> NewExecution<'a> {
        NewExecution {
            space: &self.space,
            function_id: &self.function_id,
            qualifier: None,
            accepted_at,
            not_before: None,
            expires_at: accepted_at + Duration::from_mins(1),
            callback: None,
            retry_of: None,
            group: None,
            key: key.map(|(text, payload)| IdempotencyKey {
                text,
                payload: payload.as_bytes(),
            }),
        }
    }

    async fn claim(&self, node: usize, key: Option<(&str, &str)>) -> Box<EnqueueClaim> {
        let new = self.new_at(SystemTime::now(), key);
        match self.nodes[node].accept(&new).await.unwrap() {
            Accepted::New(claim) => claim,
            other => panic!("{other:?}"),
        }
    }

    /// Adds a queued execution.
    async fn queued(&self, node: usize) -> ExecutionId {
        let claim = self.claim(node, None).await;
        let id = claim.id;
        let status = self.nodes[node].mark_queued(claim).await.unwrap();
        assert_eq!(status, Status::Queued);
        id
    }

    async fn begin(&self, node: usize, id: ExecutionId, claim: u32) -> Option<Run> {
        match self.nodes[node].begin(&self.space, id, claim).await {
            Ok(BeginOutcome::Run(run)) => Some(run),
            Ok(BeginOutcome::Obsolete) => None,
            other => panic!("{other:?}"),
        }
    }

    async fn succeed(&self, node: usize, run: &Run) -> bool {
        let name = format!("n{node}");
        let result = result(&name);
        let success = Success {
            node: &name,
            start: StartKind::Warm,
            phases: Phases::default(),
            result: &result,
            blob: None,
        };
        let ended = self.nodes[node].succeed(run, success, false);
        ended.await.unwrap().0 == EndOutcome::Recorded
    }

    async fn get(&self, id: ExecutionId) -> (Execution, Option<String>) {
        let read = self.nodes[0].get(&self.space, id).await.unwrap();
        let value = read.1.map(|result| result.value.get().to_owned());
        (read.0, value)
    }

    async fn statuses(&self) -> Vec<Status> {
        let filter = Filter::default();
        let listed = self.nodes[0].list(&self.space, &filter, None, 1_000).await;
        let listed = listed.unwrap().executions;
        listed.iter().map(|execution| execution.status).collect()
    }

    async fn keys(&self) -> usize {
        self.store.list(KEYS).await.unwrap().entries.len()
    }
}

fn three_nodes() -> Cluster {
    Cluster::new(3, ExecutionsSettings::default())
}

fn result(text: &str) -> api::ExecutionResult {
    api::ExecutionResult {
        status: 200,
        content_type: None,
        bytes: 2,
        truncated: false,
        value: serde_json::value::to_raw_value(text).unwrap(),
        encoding: None,
        url: None,
    }
}

fn failure(code: ErrorCode) -> Failure {
    Failure::new(code, Component::Function, Effect::Finished, "exit code 3")
}

#[tokio::test(start_paused = true)]
async fn concurrent_calls_with_equal_keys_return_one_execution() {
    let cluster = Arc::new(three_nodes());
    let mut calls = tokio::task::JoinSet::new();
    for call in 0..100 {
        let cluster = Arc::clone(&cluster);
        calls.spawn(async move {
            let node = &cluster.nodes[call % 3];
            let new = cluster.new_at(SystemTime::now(), Some(("k", "payload")));
            match node.accept(&new).await.unwrap() {
                Accepted::New(claim) => {
                    let id = claim.id;
                    // Queueing takes this long.
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    node.mark_queued(claim).await.unwrap();
                    (id, true)
                }
                Accepted::Known(id, status) => {
                    assert_eq!(
                        status,
                        Status::Queued,
                        "no caller gets the id before it is queued"
                    );
                    (id, false)
                }
                Accepted::Expired(id) => panic!("{id} has not expired"),
            }
        });
    }
    let accepted = calls.join_all().await;
    let ids: BTreeSet<_> = accepted.iter().map(|(id, _)| *id).collect();
    let queued = accepted.iter().filter(|(_, is_new)| *is_new).count();
    assert_eq!((ids.len(), queued), (1, 1));
    assert_eq!(cluster.statuses().await, [Status::Queued]);
}

#[tokio::test(start_paused = true)]
async fn key_of_dead_node_is_claimed_with_new_claim() {
    let cluster = three_nodes();
    let key = Some(("k", "payload"));
    let lost = cluster.claim(0, key).await;
    let claim = cluster.claim(1, key).await;
    assert_eq!(
        (claim.id, claim.fencing_token),
        (lost.id, lost.fencing_token + 1)
    );
    let id = claim.id;
    // The first node had queued it after all, and continues.
    assert!(cluster.begin(0, id, lost.fencing_token).await.is_none());
    let refused = cluster.nodes[0].mark_queued(lost).await;
    assert_matches!(refused, Err(Error::GivenUp(_)));
    let number = claim.fencing_token;
    cluster.nodes[1].mark_queued(claim).await.unwrap();
    let run = cluster.begin(1, id, number).await.unwrap();
    assert!(cluster.succeed(1, &run).await);
    assert_eq!(cluster.get(id).await.1.unwrap(), "\"n1\"");
}

#[tokio::test]
async fn key_matches_only_within_window_and_with_same_payload() {
    let settings = ExecutionsSettings {
        key_window: Duration::from_mins(1),
        ..ExecutionsSettings::default()
    };
    let cluster = Cluster::new(1, settings);
    let node = &cluster.nodes[0];
    let begun = SystemTime::now();
    let at = |seconds| begun + Duration::from_secs(seconds);
    let key = Some(("k", "payload"));
    let first = cluster.claim(0, key).await;
    let id = first.id;
    node.mark_queued(first).await.unwrap();
    let unfinished = node.accept(&cluster.new_at(at(61), key)).await.unwrap();
    assert_matches!(unfinished, Accepted::Known(known, _) if known == id);
    node.cancel(&cluster.space, id).await.unwrap();
    for (seconds, key, expected) in [
        (59, ("k", "payload"), Some(id)),
        (59, ("K", "payload"), None),
        (61, ("k", "payload"), None),
    ] {
        let accepted = node.accept(&cluster.new_at(at(seconds), Some(key))).await;
        let known = match accepted.unwrap() {
            Accepted::Known(id, Status::Cancelled) => Some(id),
            Accepted::New(claim) => {
                node.mark_queued(claim).await.unwrap();
                None
            }
            other => panic!("{other:?}"),
        };
        assert_eq!(known, expected, "{key:?} after {seconds} s");
    }
    let other = node
        .accept(&cluster.new_at(at(62), Some(("k", "another"))))
        .await;
    assert_matches!(other, Err(Error::KeyReused(_)));
    let space = "other".parse().unwrap();
    let elsewhere = NewExecution {
        space: &space,
        ..cluster.new_at(at(62), Some(("k", "another")))
    };
    let elsewhere = node.accept(&elsewhere).await.unwrap();
    assert_matches!(elsewhere, Accepted::New(_));
}

#[tokio::test]
async fn execution_refused_by_queue_is_removed_with_key() {
    let cluster = three_nodes();
    let key = Some(("k", "payload"));
    let claim = cluster.claim(0, key).await;
    let id = claim.id;
    cluster.nodes[0].withdraw(claim).await;
    assert!(cluster.statuses().await.is_empty());
    assert_eq!(cluster.keys().await, 0);
    assert!(cluster.begin(0, id, 1).await.is_none());
    assert_ne!(cluster.claim(1, key).await.id, id);
}

#[tokio::test]
async fn execution_ends_once_and_ignores_node_without_claim() {
    let cluster = three_nodes();
    let id = cluster.queued(0).await;
    let stopped = cluster.begin(0, id, 1).await.unwrap();
    // The lease expired, and another node holds the delivery.
    let run = cluster.begin(1, id, 1).await.unwrap();
    assert!(!cluster.succeed(0, &stopped).await);
    let none = Phases::default();
    let failed = failure(ErrorCode::FunctionFailed);
    let noted = cluster.nodes[0].attempt_failed(&stopped, &failed, none);
    assert_eq!(noted.await.unwrap(), EndOutcome::Superseded);
    assert!(cluster.succeed(1, &run).await);
    assert!(!cluster.succeed(1, &run).await, "it has ended");
    let failed = cluster.nodes[2].give_up(&cluster.space, id, 1, &failed, false);
    failed.await.unwrap();
    let cancelled = cluster.nodes[2].cancel(&cluster.space, id).await;
    assert_matches!(cancelled, Err(Error::Ended { .. }));
    assert!(cluster.begin(2, id, 1).await.is_none());
    let (execution, value) = cluster.get(id).await;
    assert_eq!(execution.status, Status::Succeeded);
    assert_eq!(value.unwrap(), "\"n1\"");
    assert_eq!(execution.attempts_made, 2);
    let node_and_error = |attempt: &Attempt| {
        let code = attempt.error.as_ref().map(|error| error.code.clone());
        (attempt.node.clone(), code)
    };
    let node_and_error: Vec<_> = execution.attempts.iter().map(node_and_error).collect();
    let lost = Some("interrupted".to_owned());
    assert_eq!(node_and_error, [("n0".into(), lost), ("n1".into(), None)]);
}

#[tokio::test]
async fn cancelled_execution_never_begins_and_running_one_is_cancelled() {
    let cluster = three_nodes();
    let tasks = tokio_util::task::TaskTracker::new();
    for node in &cluster.nodes {
        tasks.spawn(node.clone().run_maintenance(Arc::new(NullNotifier)));
    }
    let waiting = cluster.queued(0).await;
    let execution = cluster.nodes[1].cancel(&cluster.space, waiting).await;
    assert_eq!(execution.unwrap().0.status, Status::Cancelled);
    assert!(cluster.begin(0, waiting, 1).await.is_none());
    let again = cluster.nodes[2].cancel(&cluster.space, waiting).await;
    assert_eq!(again.unwrap().0.status, Status::Cancelled);
    let id = cluster.queued(0).await;
    let run = cluster.begin(0, id, 1).await.unwrap();
    let other = cluster.queued(0).await;
    let other = cluster.begin(0, other, 1).await.unwrap();
    cluster.nodes[1].cancel(&cluster.space, id).await.unwrap();
    tokio::time::timeout(WAIT_MAX, run.cancelled())
        .await
        .unwrap();
    assert!(!cluster.succeed(0, &run).await);
    assert!(cluster.succeed(0, &other).await, "the other one runs");
    let unknown = ExecutionId::at(SystemTime::now());
    let unknown = cluster.nodes[1].cancel(&cluster.space, unknown).await;
    assert_matches!(unknown, Err(Error::NotFound { .. }));
}

#[tokio::test]
async fn last_attempts_of_execution_are_recorded() {
    let cluster = three_nodes();
    let id = cluster.queued(0).await;
    for attempt in 1..=15 {
        let run = cluster.begin(0, id, 1).await.unwrap();
        assert_eq!(cluster.get(id).await.0.status, Status::Running);
        let failed = failure(ErrorCode::FunctionFailed).at_node("n2");
        let phases = Phases {
            run: Some(attempt),
            ..Phases::default()
        };
        let noted = cluster.nodes[0].attempt_failed(&run, &failed, phases);
        assert_eq!(noted.await.unwrap(), EndOutcome::Recorded);
    }
    let expired = failure(ErrorCode::Expired);
    let given_up = cluster.nodes[0].give_up(&cluster.space, id, 1, &expired, false);
    given_up.await.unwrap();
    let (execution, _) = cluster.get(id).await;
    assert_eq!(execution.status, Status::Expired);
    assert_eq!(execution.error.unwrap().message, "exit code 3");
    assert_eq!(
        (execution.attempts_made, execution.attempts.len()),
        (15, 10)
    );
    let last = execution.attempts.last().unwrap();
    assert_eq!((&*last.node, last.phases.run), ("n2", Some(15)));
    assert!(last.ended_at_ms.is_some());
}

#[tokio::test]
async fn executions_are_listed_newest_first_in_pages() {
    let cluster = three_nodes();
    let begun = SystemTime::now();
    let mut ids = Vec::new();
    for second in 0..450 {
        let new = cluster.new_at(begun + Duration::from_secs(second), None);
        let Accepted::New(claim) = cluster.nodes[0].accept(&new).await.unwrap() else {
            panic!("there is no key");
        };
        ids.push(claim.id);
    }
    ids.reverse();
    let run = cluster.begin(0, ids[7], 1).await.unwrap();
    let list = async |filter: Filter, after, max| {
        let listed = cluster.nodes[1].list(&cluster.space, &filter, after, max);
        let listed = listed.await.unwrap();
        let ids_found = listed.executions.into_iter().map(|execution| execution.id);
        (ids_found.collect::<Vec<_>>(), listed.next)
    };
    let all = Filter::default;
    let (first, next) = list(all(), None, 300).await;
    assert_eq!((&first[..], next), (&ids[..300], Some(ids[299])));
    let (rest, next) = list(all(), next, 300).await;
    assert_eq!((&rest[..], next), (&ids[300..], None));
    let status = Some(Status::Running);
    let running = list(Filter { status, ..all() }, None, 9).await;
    assert_eq!(running, (vec![ids[7]], None));
    let since_ms = Some(unix_ms(begun + Duration::from_secs(440)));
    let since = list(Filter { since_ms, ..all() }, None, 100).await;
    assert_eq!(since, (ids[..10].to_vec(), None));
    let function_id = Some("g".parse().unwrap());
    let of_another = list(
        Filter {
            function_id,
            ..all()
        },
        None,
        9,
    )
    .await;
    assert_eq!(of_another, (Vec::new(), None));
    drop(run);
}

/// A later version may have written the unreadable records.
#[tokio::test]
async fn list_continues_after_many_unreadable_records() {
    let cluster = three_nodes();
    let now = SystemTime::now();
    let new = cluster.new_at(now, None);
    let Accepted::New(claim) = cluster.nodes[0].accept(&new).await.unwrap() else {
        panic!("there is no key");
    };
    for second in 1..=SCANNED_RECORDS_MAX as u64 {
        let newer = ExecutionId::at(now + Duration::from_secs(second));
        let key = execution_key(&cluster.space, newer);
        cluster.store.put(&key, "?".into(), None).await.unwrap();
    }
    let list = async |after| {
        let filter = Filter::default();
        let listed = cluster.nodes[0].list(&cluster.space, &filter, after, 10);
        listed.await.unwrap()
    };
    let first = list(None).await;
    assert!(first.executions.is_empty() && first.next.is_some());
    let rest = list(first.next).await;
    assert_eq!((rest.executions[0].id, rest.next), (claim.id, None));
}

#[tokio::test]
async fn sweep_removes_only_expired_records() {
    let settings = ExecutionsSettings {
        keep_len_max: 2,
        keep_age_max: Duration::from_hours(1),
        key_window: Duration::from_hours(2),
        ..ExecutionsSettings::default()
    };
    let cluster = Cluster::new(1, settings);
    let node = &cluster.nodes[0];
    for _ in 0..3 {
        let id = cluster.queued(0).await;
        let run = cluster.begin(0, id, 1).await.unwrap();
        assert!(cluster.succeed(0, &run).await);
    }
    let cancelled = cluster.queued(0).await;
    node.cancel(&cluster.space, cancelled).await.unwrap();
    cluster.queued(0).await;
    let before = SystemTime::now() - Duration::from_secs(1);
    let unheard = cluster.new_at(before, Some(("unheard", "")));
    let Accepted::New(unheard) = node.accept(&unheard).await.unwrap() else {
        panic!("the key is new");
    };
    let named = cluster.claim(0, Some(("named", ""))).await;
    node.mark_queued(named).await.unwrap();
    let at = |seconds: u64| now_ms() + seconds * 1_000;
    let report = node.sweep(at(0), &NullNotifier).await.unwrap();
    let expected = SweepReport {
        removed: 2,
        ..SweepReport::default()
    };
    assert_eq!(report, expected);
    let report = node.sweep(at(61), &NullNotifier).await.unwrap();
    let unheard_only = SweepReport {
        unheard: 1,
        ..SweepReport::default()
    };
    assert_eq!(report, unheard_only);
    assert!(cluster.begin(0, unheard.id, 1).await.is_none());
    assert_eq!(
        node.sweep(at(3_500), &NullNotifier).await.unwrap(),
        SweepReport::default()
    );
    // The key of a queued execution outlasts its window.
    assert_eq!(
        node.sweep(at(3_700), &NullNotifier).await.unwrap().removed,
        2
    );
    assert_eq!(node.sweep(at(7_300), &NullNotifier).await.unwrap().keys, 0);
    let remaining = [Status::Queued, Status::Queued];
    assert_eq!(cluster.statuses().await, remaining);
    // The queued ones count as lost after the longest possible run.
    let report = node
        .sweep(at(25 * 3_600 + 120), &NullNotifier)
        .await
        .unwrap();
    assert_eq!((report.lost, report.keys), (2, 1));
    let remaining = [Status::Expired, Status::Expired];
    assert_eq!(cluster.statuses().await, remaining);
    assert!(
        cluster
            .store
            .list(RESULTS)
            .await
            .unwrap()
            .entries
            .is_empty()
    );
    assert!(
        cluster
            .store
            .list(CANCELLED)
            .await
            .unwrap()
            .entries
            .is_empty()
    );
}

#[tokio::test]
async fn space_with_most_executions_loses_records_first_but_no_keys() {
    let settings = ExecutionsSettings {
        keep_len_max: 3,
        ..ExecutionsSettings::default()
    };
    let mut cluster = Cluster::new(1, settings);
    for (space, count) in [("quiet", 1), ("noisy", 9)] {
        cluster.space = space.parse().unwrap();
        for number in 0..count {
            let claim = cluster.claim(0, Some((&number.to_string(), ""))).await;
            let run = cluster.begin(0, claim.id, 1).await.unwrap();
            assert!(cluster.succeed(0, &run).await);
        }
    }
    let swept = cluster.nodes[0].sweep(now_ms(), &NullNotifier).await;
    assert_eq!((swept.unwrap().removed, cluster.keys().await), (7, 10));
    for kind in [EXECUTIONS, RESULTS] {
        for (space, expected) in [("quiet", 1), ("noisy", 2)] {
            let kept = cluster.store.list(&format!("{kind}{space}/")).await;
            assert_eq!(kept.unwrap().entries.len(), expected, "{kind}{space}");
        }
    }
}

#[tokio::test]
async fn only_one_node_sweeps_per_interval() {
    let cluster = three_nodes();
    let mut swept = 0;
    for node in &cluster.nodes {
        swept += usize::from(node.sweep_if_due(&NullNotifier).await.unwrap().is_some());
    }
    assert_eq!(swept, 1);
}

#[tokio::test]
async fn execution_keeps_fields_of_a_later_version() {
    let cluster = Cluster::new(1, ExecutionsSettings::default());
    let id = cluster.queued(0).await;
    let key = execution_key(&cluster.space, id);
    let read = async || -> serde_json::Value {
        let entry = cluster.store.get(&key).await.unwrap().unwrap();
        serde_json::from_slice(&entry.value).unwrap()
    };
    let mut record = read().await;
    let claim = serde_json::from_value(record["claim"].clone()).unwrap();
    record["later"] = 1.into();
    let value = record.to_string().into();
    cluster.store.put(&key, value, None).await.unwrap();
    let run = cluster.begin(0, id, claim).await.unwrap();
    assert!(cluster.succeed(0, &run).await);
    let record = read().await;
    assert_eq!(record["status"], "succeeded");
    assert_eq!(record["later"], 1);
}

#[tokio::test(start_paused = true)]
async fn new_keys_of_a_batch_are_not_read_one_by_one() {
    let cluster = three_nodes();
    let store = Arc::new(store::FaultyStore::default());
    let settings = cluster.nodes[0].settings().clone();
    let node = Executions::new(Arc::clone(&store) as _, settings, "n0".into());
    let keys = Vec::from_iter((0..200).map(|number| format!("key-{number}")));
    let now = SystemTime::now();
    let news = Vec::from_iter(
        keys.iter()
            .map(|key| cluster.new_at(now, Some((key.as_str(), "1")))),
    );
    let accepted = futures_util::future::join_all(news.iter().map(|new| node.accept(new))).await;
    assert!(
        accepted
            .iter()
            .all(|outcome| matches!(outcome, Ok(Accepted::New(_))))
    );
    assert_eq!(store.reads.load(std::sync::atomic::Ordering::SeqCst), 0);
}
