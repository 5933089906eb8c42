//! The cost of jobs in groups, and their order when cached views are stale or commits fail. Each job's payload is its
//! number.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use actors::invoker::Request;
use config::Settings;
use protocol::execution::Status;
use protocol::invocation::TraceContext;
use protocol::{ErrorCode, ExecutionId, Failure, Function, InvocationId, Space};
use queue::backend::memory;
use queue::delivery::FunctionState;
use queue::{
    Attempt, Completion, Deliver, DeliveryGuarantee, LeasedDelivery, Location, MemoryQueue,
    Outcome, Permits,
};
use serde_json::json;
use store::{MemoryStore, Store, Transaction, Write};
use support::clock::now_ms;
use tokio::sync::watch;

use self::doubles::{Connection, Cost, Fault, TestQueue};
use crate::executions::{
    BeginOutcome, Error, Options, StartTime, TOGETHER_MAX, submit, submit_together,
};
use crate::fixtures::TestNode;
use crate::groups::timers::LEASE_MS;
use crate::groups::{GroupId, Wakeup};
use crate::testing::Posts;
use crate::{DeliveryInvoker, Destinations, Emitter, Executions};

mod doubles;

const DAY: Duration = Duration::from_hours(24);
const DAY_MS: u64 = 86_400_000;

/// A queue in the store, and one outside it.
const LOCATIONS: [Location; 2] = [Location::Store, Location::Other];

struct Cluster {
    records: Arc<MemoryStore>,
    functions: Arc<TestNode>,
    nodes: [Peer; 2],
}

struct Peer {
    store: Arc<Connection>,
    emitter: Arc<Emitter>,
}

impl Cluster {
    fn new(limit: u32, location: Location) -> Self {
        let cluster = Self::without_limit(location, DeliveryGuarantee::AtMostOnce);
        cluster.register(limit, None);
        cluster
    }

    fn without_limit(location: Location, guarantee: DeliveryGuarantee) -> Self {
        let records = Arc::new(MemoryStore::new());
        let functions = Arc::<TestNode>::default();
        let nodes = [(); 2].map(|()| Peer::new(&records, &functions, location, guarantee));
        let body = br#"{"type":"http","provider":{"url":"http://a.example/"}}"#;
        let function = Function::parse("default", Some("f"), body).unwrap();
        *functions.registry.lock() = Arc::new(catalog::testing::registry([function], []));
        Self {
            records,
            functions,
            nodes,
        }
    }

    /// Registers the functions `f` and `g`.
    fn register(&self, limit: u32, paused_at_ms: Option<u64>) {
        let delivery = json!({"concurrentPerGroup": limit});
        let body =
            json!({"type": "http", "provider": {"url": "http://a.example/"}, "delivery": delivery});
        let functions = ["f", "g"].map(|id| Function {
            paused_at_ms,
            ..Function::parse("default", Some(id), body.to_string().as_bytes()).unwrap()
        });
        *self.functions.registry.lock() = Arc::new(catalog::testing::registry(functions, []));
    }

    fn runs(&self) -> Vec<u32> {
        let requests = self.functions.requests.lock();
        let number = |request: &Request| serde_json::from_slice(&request.payload).unwrap();
        requests.iter().map(number).collect()
    }

    async fn leftovers(&self) -> Vec<String> {
        let mut keys = Vec::new();
        for prefix in ["groups/", "parked/", "group-timers/"] {
            let listing = self.records.list(prefix).await.unwrap();
            keys.extend(listing.entries.into_iter().map(|entry| entry.key));
        }
        keys
    }
}

impl Peer {
    fn new(
        records: &Arc<MemoryStore>,
        functions: &Arc<TestNode>,
        location: Location,
        guarantee: DeliveryGuarantee,
    ) -> Self {
        let settings = Settings::default();
        let store = Arc::new(Connection {
            records: Arc::clone(records),
            ..Connection::default()
        });
        let limits = memory::Limits {
            len_max: 1_000,
            bytes_max: 64 << 20,
            function_share: 1.0,
            space_share: 1.0,
            lease_timeout: DAY,
        };
        let new_queue = || MemoryQueue::new(limits, memory::Meters::none());
        let queue = TestQueue {
            deliveries: new_queue(),
            store: Arc::clone(&store),
            location,
            guarantee,
        };
        let destinations = Destinations {
            settings: settings.destinations,
            post: Arc::new(Posts::default()),
            messages: Arc::new(Posts::default()),
        };
        let emitter = Arc::new(Emitter::new(
            Arc::clone(functions) as _,
            Executions::new(Arc::clone(&store) as _, settings.executions, "n1".into()),
            Arc::new(queue),
            Arc::new(new_queue()),
            destinations,
        ));
        Self { store, emitter }
    }

    async fn submit(&self, request: Request, options: &Options) -> Result<ExecutionId, Error> {
        let submitted = submit(self.emitter.jobs(), request.into(), options, DAY);
        Ok(Box::pin(submitted).await?.0)
    }

    /// Sends jobs to the group `a` of `f`.
    async fn send(&self, numbers: Range<u32>) -> Vec<ExecutionId> {
        let mut ids = Vec::new();
        for number in numbers {
            ids.push(self.submit(call("f", number), &group("a")).await.unwrap());
        }
        ids
    }

    /// Submits jobs together, numbered from 0.
    async fn send_together(&self, options: &[Options]) -> Result<Vec<ExecutionId>, Error> {
        let calls = Vec::from_iter((0..).map(|number| call("f", number)).zip(options));
        Box::pin(submit_together(self.emitter.jobs(), &calls, None, DAY)).await
    }

    /// Advances the groups that this node has changed, and leases up to `len` deliveries.
    async fn lease(&self, len: usize) -> Vec<LeasedDelivery> {
        let jobs = self.emitter.jobs();
        while let Some((group, timers)) = jobs.groups().wakeups.take() {
            // After an injected fault, the group's timers must repeat this.
            let _ = Box::pin(jobs.group_dispatcher().advance(&group, timers)).await;
            jobs.groups().wakeups.finish(group);
        }
        let permits = Permits {
            free: len,
            total: 0,
        };
        self.emitter.queue().lease(permits).await.unwrap()
    }

    fn invoker(&self) -> DeliveryInvoker {
        DeliveryInvoker::new(Arc::clone(&self.emitter), self.emitter.queue().guarantee())
    }

    async fn attempt(
        &self,
        leased: &LeasedDelivery,
        is_draining: bool,
    ) -> Result<Completion, Failure> {
        let paused = watch::channel(is_draining).1;
        let attempt = Attempt::new(self.emitter.queue(), leased, 9, paused);
        self.invoker().deliver(&attempt).await
    }

    /// Attempts a delivery, and removes it from the queue even if it fails.
    async fn run(&self, leased: &LeasedDelivery) {
        let _ = self.attempt(leased, false).await;
        let settled = self.emitter.queue().settle(&leased.lease, Outcome::Void);
        settled.await.unwrap();
    }

    /// Runs up to `len` deliveries, one after another.
    async fn work(&self, len: usize) {
        for _ in 0..len {
            let Some(leased) = self.lease(1).await.pop() else {
                return;
            };
            self.run(&leased).await;
        }
    }

    /// Fires the timers that are due within this time.
    async fn fire(&self, after_ms: u64) {
        let dispatcher = self.emitter.jobs().group_dispatcher();
        let at_ms = now_ms() + after_ms + 1_000;
        while Box::pin(dispatcher.fire_timers(at_ms)).await.unwrap() {}
    }

    fn take_cost(&self) -> Cost {
        std::mem::take(&mut *self.store.cost.lock())
    }
}

fn call(function: &str, number: u32) -> Request {
    Request {
        id: InvocationId::random(),
        space: Space::default_space(),
        function_id: function.parse().unwrap(),
        version: None,
        payload: number.to_string().into(),
        content_type: "application/json".to_owned(),
        call: None,
        trace: TraceContext::default(),
        begun: None,
        is_from_release: false,
        is_rate_counted: false,
        is_latest_named: false,
    }
}

fn group(name: &str) -> Options {
    Options {
        group: Some(name.to_owned()),
        ..Options::default()
    }
}

fn group_a() -> GroupId {
    GroupId::new(&Space::default_space(), &"f".parse().unwrap(), "a")
}

fn cost(commits: usize, writes: usize, reads: usize, scans: usize) -> Cost {
    Cost {
        commits,
        writes,
        reads,
        scans,
    }
}

#[tokio::test(start_paused = true)]
async fn job_in_an_idle_group_takes_three_commits() {
    for location in LOCATIONS {
        let cluster = Cluster::new(1, location);
        let node = &cluster.nodes[0];
        // The first job also creates the epoch of positions.
        for number in 0..2 {
            node.take_cost();
            node.send(number..number + 1).await;
            node.work(9).await;
        }
        assert_eq!(node.take_cost(), cost(3, 12, 4, 2), "{location:?}");
        assert_eq!(cluster.runs(), [0, 1]);
        assert_eq!(cluster.leftovers().await, [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn job_in_a_backlog_takes_three_commits_and_shares_a_scan() {
    for location in LOCATIONS {
        let cluster = Cluster::new(1, location);
        let node = &cluster.nodes[0];
        node.send(0..1).await;
        node.take_cost();
        node.send(1..201).await;
        assert_eq!(node.take_cost(), cost(200, 3 * 200, 2 * 200, 0));
        node.work(200).await;
        // The node's first job also reads which functions were deleted.
        assert_eq!(node.take_cost(), cost(2 * 200, 8 * 200, 1 + 200 + 5, 5));
        node.work(9).await;
        assert_eq!(cluster.runs(), Vec::from_iter(0..201));
        assert_eq!(cluster.leftovers().await, [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn jobs_of_a_group_run_one_at_a_time_without_a_limit() {
    for location in LOCATIONS {
        let cluster = Cluster::without_limit(location, DeliveryGuarantee::AtLeastOnce);
        let node = &cluster.nodes[0];
        node.send(0..5).await;
        for _ in 0..5 {
            let leased = node.lease(5).await;
            assert_eq!(leased.len(), 1);
            node.run(&leased[0]).await;
        }
        assert_eq!(cluster.runs(), Vec::from_iter(0..5));
    }
}

#[tokio::test(start_paused = true)]
async fn adopted_backlog_is_not_scanned_for_each_job() {
    let cluster = Cluster::without_limit(Location::Store, DeliveryGuarantee::AtMostOnce);
    let node = &cluster.nodes[0];
    node.send(0..100).await;
    cluster.register(1, None);
    node.work(100).await;
    assert_eq!(cluster.runs().len(), 0);
    node.take_cost();
    node.work(200).await;
    assert_eq!(cluster.runs(), Vec::from_iter(0..100));
    let scans = node.take_cost().scans;
    assert!(scans <= 25, "{scans} scans");
}

#[tokio::test(start_paused = true)]
async fn first_job_after_a_restart_learns_that_its_function_was_deleted() {
    let cluster = Cluster::new(1, Location::Store);
    let node = &cluster.nodes[0];
    node.send(0..1).await;
    let at_ms = now_ms() + 1_000;
    let record = json!({"space": "default", "functionId": "f", "atMs": at_ms, "searchedAtMs": 0});
    let key = format!("{}default/f", catalog::DeletedFunction::PREFIX);
    let stored = cluster.records.put(&key, record.to_string().into(), None);
    stored.await.unwrap();
    let failure = node.attempt(&node.lease(1).await[0], false).await;
    assert_eq!(failure.unwrap_err().code, ErrorCode::FunctionNotFound);
    assert_eq!(cluster.runs().len(), 0);
}

#[tokio::test(start_paused = true)]
async fn higher_limit_is_kept_while_releasing_from_a_page() {
    let cluster = Cluster::new(3, Location::Store);
    let node = &cluster.nodes[0];
    node.send(0..150).await;
    let mut running = node.lease(99).await;
    node.take_cost();
    for left in (1..=150).rev() {
        assert_eq!(running.len(), left.min(3));
        node.run(&running.remove(0)).await;
        running.extend(node.lease(99).await);
    }
    // The last members are in a short page, which is read for each of them.
    assert!(node.take_cost().scans <= 25);
    let mut runs = cluster.runs();
    // The members that were released together may start in any order.
    runs[..3].sort_unstable();
    assert_eq!(runs, Vec::from_iter(0..150));
    assert_eq!(cluster.leftovers().await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn changed_limit_applies_to_a_cached_page() {
    let cluster = Cluster::new(1, Location::Store);
    let node = &cluster.nodes[0];
    node.send(0..30).await;
    node.work(12).await;
    cluster.register(3, None);
    node.work(1).await;
    let running = node.lease(99).await;
    assert_eq!(running.len(), 3);
    cluster.register(1, None);
    for leased in &running {
        assert_eq!(node.lease(99).await.len(), 0);
        node.run(leased).await;
    }
    let next = node.lease(99).await;
    assert_eq!(next.len(), 1);
    node.run(&next[0]).await;
    node.work(99).await;
    let mut runs = cluster.runs();
    runs[13..16].sort_unstable();
    assert_eq!(runs, Vec::from_iter(0..30));
}

#[tokio::test(start_paused = true)]
async fn order_survives_a_fault_at_each_commit() {
    for location in LOCATIONS {
        for (is_stored, is_crash) in [(false, false), (false, true), (true, false), (true, true)] {
            for after in 0..9 {
                let fault = Fault {
                    after,
                    is_stored,
                    is_crash,
                };
                Box::pin(run_with_fault(location, fault)).await;
            }
        }
    }
}

/// Accepts and runs three jobs on a node with this fault, and then lets another node fire all timers.
async fn run_with_fault(location: Location, fault: Fault) {
    let cluster = Cluster::new(1, location);
    let [faulty, healthy] = &cluster.nodes;
    healthy
        .emitter
        .jobs()
        .groups()
        .next_position()
        .await
        .unwrap();
    *faulty.store.fault.lock() = Some(fault);
    let mut accepted = Vec::new();
    for number in 0..3 {
        accepted.extend(faulty.submit(call("f", number), &group("a")).await);
    }
    faulty.work(9).await;
    let case = format!("{location:?}, {fault:?}");
    assert!(faulty.store.fault.lock().is_none(), "{case}");
    accepted.extend(healthy.send(3..4).await);
    for days in [0, 2, 4] {
        healthy.fire(days * DAY_MS + LEASE_MS).await;
        healthy.work(9).await;
    }
    let mut runs = cluster.runs();
    if fault.is_crash {
        runs.dedup();
    }
    assert!(runs.is_sorted_by(|a, b| a < b), "{case}: {runs:?}");
    let space = Space::default_space();
    for id in accepted {
        let (execution, _) = healthy.emitter.executions().get(&space, id).await.unwrap();
        assert_eq!(execution.status, Status::Succeeded, "{case}");
    }
    assert_eq!(cluster.leftovers().await, [""; 0], "{case}");
}

#[tokio::test(start_paused = true)]
async fn successor_that_was_not_queued_is_replaced_within_a_lease() {
    let cluster = Cluster::new(1, Location::Other);
    let [dead, alive] = &cluster.nodes;
    dead.send(0..2).await;
    dead.work(1).await;
    alive.fire(LEASE_MS).await;
    alive.work(9).await;
    assert_eq!(cluster.runs(), [0, 1]);
}

#[tokio::test(start_paused = true)]
async fn queued_member_is_not_replaced_after_a_lease() {
    for location in LOCATIONS {
        let cluster = Cluster::new(1, location);
        let [first, second] = &cluster.nodes;
        first.send(0..1).await;
        let leased = first.lease(1).await.remove(0);
        first.fire(2_000).await;
        second.fire(LEASE_MS).await;
        assert_eq!(second.lease(9).await.len(), 0);
        first.run(&leased).await;
        assert_eq!(cluster.runs(), [0]);
        assert_eq!(cluster.leftovers().await, [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn job_that_joins_after_the_group_looked_empty_is_not_stranded() {
    for location in LOCATIONS {
        let cluster = Cluster::new(1, location);
        let [first, second] = &cluster.nodes;
        let id = first.send(0..1).await[0];
        let leased = first.lease(1).await.remove(0);
        let executions = first.emitter.executions();
        let space = Space::default_space();
        let BeginOutcome::Run(run) = executions.prepare(&space, id, 1, 9).await.unwrap() else {
            panic!("the job may start");
        };
        executions.read_ahead(&run).await;
        second.send(1..2).await;
        first.run(&leased).await;
        first.work(9).await;
        assert_eq!(cluster.runs(), [0, 1]);
        assert_eq!(cluster.leftovers().await, [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn job_does_not_overtake_a_member_of_a_group_without_a_head() {
    let cluster = Cluster::new(1, Location::Store);
    let [first, second] = &cluster.nodes;
    // These join with a timer, like all members of earlier versions. Their node does not advance the group.
    first
        .send_together(&[group("a"), group("a")])
        .await
        .unwrap();
    second.send(2..3).await;
    second.work(9).await;
    assert_eq!(cluster.runs(), [0, 1, 2]);
}

#[tokio::test(start_paused = true)]
async fn slow_writer_behind_the_cached_page_runs_before_later_jobs() {
    let cluster = Cluster::new(1, Location::Store);
    let [first, second] = &cluster.nodes;
    first.send(0..2).await;
    let slow = second.send(2..3).await[0].to_string();
    first.send(3..6).await;
    // Hide the member until the page is cached, as if its commit took that long.
    let members = cluster.records.list(&group_a().prefix()).await.unwrap();
    let mut members = members.entries.into_iter();
    let member = members.find(|entry| entry.key.ends_with(&slow)).unwrap();
    cluster.records.delete(&member.key, None).await.unwrap();
    first.work(1).await;
    let mut late = Transaction::default();
    late.writes.push(Write::Put(member.key, member.value));
    let wakeup = Wakeup::store(&group_a(), &mut late.writes);
    cluster.records.commit(late).await.unwrap();
    second.emitter.jobs().groups().wake(wakeup);
    second.send(6..7).await;
    assert_eq!(second.lease(9).await.len(), 0);
    first.work(9).await;
    assert_eq!(cluster.runs(), [0, 1, 3, 4, 5, 2, 6]);
}

#[tokio::test(start_paused = true)]
async fn cancelled_member_of_a_cached_page_is_skipped() {
    for location in LOCATIONS {
        let cluster = Cluster::new(1, location);
        let [first, second] = &cluster.nodes;
        let ids = first.send(0..30).await;
        first.work(10).await;
        for number in [11, 12, 20] {
            let space = Space::default_space();
            let cancelled = second.emitter.executions().cancel(&space, ids[number]);
            cancelled.await.unwrap();
        }
        assert_eq!(second.lease(9).await.len(), 0);
        first.work(99).await;
        let expected = (0..30).filter(|number| ![11, 12, 20].contains(number));
        assert_eq!(cluster.runs(), Vec::from_iter(expected));
        assert_eq!(cluster.leftovers().await, [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn two_nodes_take_turns_at_a_group_with_stale_views() {
    for location in LOCATIONS {
        let cluster = Cluster::new(1, location);
        let [mut holder, mut other] = cluster.nodes.each_ref();
        let ids = holder.send(0..40).await;
        let is_cancelled = |number: &u32| number % 4 == 3;
        for (number, id) in (0..).zip(ids) {
            let leased = holder.lease(9).await;
            assert_eq!((leased.len(), other.lease(9).await.len()), (1, 0));
            if is_cancelled(&number) {
                // The node that cancels a job advances its group, and so queues the next one.
                let space = Space::default_space();
                other.emitter.executions().cancel(&space, id).await.unwrap();
                std::mem::swap(&mut holder, &mut other);
            } else {
                holder.run(&leased[0]).await;
            }
        }
        let expected = (0..40).filter(|number| !is_cancelled(number));
        assert_eq!(cluster.runs(), Vec::from_iter(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn successor_waits_for_a_pause_and_a_drain_without_using_an_attempt() {
    let cluster = Cluster::new(1, Location::Store);
    let node = &cluster.nodes[0];
    let ids = node.send(0..3).await;
    node.work(1).await;
    let leased = node.lease(9).await.remove(0);
    cluster.register(1, Some(1));
    let state = node.invoker().function_state(&leased.delivery);
    assert_eq!(state, FunctionState::Paused);
    cluster.register(1, None);
    let refused = node.attempt(&leased, true).await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::Draining);
    let space = Space::default_space();
    let (waiting, _) = node.emitter.executions().get(&space, ids[1]).await.unwrap();
    assert_eq!((waiting.status, waiting.attempts_made), (Status::Queued, 0));
    assert_eq!(node.lease(9).await.len(), 0);
    node.run(&leased).await;
    node.work(9).await;
    assert_eq!(cluster.runs(), [0, 1, 2]);
}

#[tokio::test(start_paused = true)]
async fn successor_queues_behind_other_groups_and_functions() {
    let cluster = Cluster::new(1, Location::Store);
    let node = &cluster.nodes[0];
    node.send(0..3).await;
    node.submit(call("f", 10), &group("b")).await.unwrap();
    node.submit(call("g", 20), &group("a")).await.unwrap();
    node.work(9).await;
    assert_eq!(cluster.runs(), [0, 20, 10, 1, 2]);
}

#[tokio::test(start_paused = true)]
async fn jobs_of_a_batch_join_in_one_commit_and_in_order() {
    let cluster = Cluster::new(1, Location::Store);
    let node = &cluster.nodes[0];
    node.emitter.jobs().groups().next_position().await.unwrap();
    node.take_cost();
    let keyed = |number: usize| Options {
        key: Some(number.to_string()),
        ..group("a")
    };
    let options = Vec::from_iter((0..40).map(keyed));
    let ids = node.send_together(&options).await.unwrap();
    assert_eq!((ids.len(), node.take_cost().commits), (TOGETHER_MAX, 1));
    assert!(ids.is_sorted());
    assert_eq!(node.submit(call("f", 5), &keyed(5)).await.unwrap(), ids[5]);
    node.work(99).await;
    assert_eq!(cluster.runs(), Vec::from_iter((0..).take(TOGETHER_MAX)));
    assert_eq!(cluster.leftovers().await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn shared_commit_stops_before_a_job_that_needs_more() {
    let keyed = |key: &str| Options {
        key: Some(key.to_owned()),
        ..group("a")
    };
    let delayed = Options {
        start: StartTime::After(DAY),
        ..group("a")
    };
    for third in [keyed("first"), keyed("used"), delayed, group("b")] {
        let cluster = Cluster::new(1, Location::Store);
        let node = &cluster.nodes[0];
        node.submit(call("f", 9), &keyed("used")).await.unwrap();
        let options = [keyed("first"), group("a"), third, group("a")];
        assert_eq!(node.send_together(&options).await.unwrap().len(), 2);
        node.work(9).await;
        assert_eq!(cluster.runs(), [9, 0, 1]);
    }
}
