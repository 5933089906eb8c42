//! An at-least-once queue in etcd, shared by all nodes. When a node dies, the others take over its deliveries.
//!
//! # Guarantees
//! - A delivery is stored in etcd before `enqueue` returns, and belongs to the session of the accepting node.
//! - When that session ends, other nodes take over its deliveries and repeat those that were running. Only stored
//!   attempts count.
//! - Outcomes are written immediately but asynchronously, so a killed node may not have stored its last ones.
//! - A node without a session cannot accept, lease or settle deliveries.
//!
//! # Layout
//! `keys.rs` defines the keys, and `transaction.rs` changes them. `accept.rs` adds deliveries, `held.rs` is the
//! in-memory state, and `audit.rs` compares it with etcd. Background tasks renew the session (`session.rs`), write
//! changes (`writer.rs`), watch the other nodes (`cluster_view.rs`, `idle.rs`) and clean up (`maintenance.rs`). `takeover.rs` and
//! `handover.rs` move deliveries between nodes, `cancel.rs` cancels them on any node, and `dead.rs` manages dead
//! letters, which `dead_index.rs` counts by function.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use config::settings::EtcdSettings;
use metrics::{Counter, Gauge};
use protocol::{FunctionId, Generation, NodeId, Space};
use store::etcd::Members;
use store::{Revision, Transaction};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::DropGuard;
use tokio_util::task::TaskTracker;

use super::dead_usage::DeadUsage;
use super::lease_table::{LeasedEntry, micros};
use super::limits::count;
use super::{
    Audit, Backlog, Change, Counters, DeadLetterShare, Delivery, DeliveryGuarantee, DeliveryId,
    DlqEntry, Error, Lease, LeasedDelivery, Limits, Location, Outcome, Permits, Queue, Slots,
    Stats,
};

mod accept;
mod audit;
mod cancel;
mod cluster_view;
mod dead;
mod dead_index;
mod handover;
mod held;
mod idle;
mod import;
mod keys;
mod maintenance;
mod search;
mod session;
mod shared;
mod takeover;
mod transaction;
mod trim;
mod writer;

pub use super::FailureDetector;
use held::{Batch, BatchEntry};
pub use import::{check_import, import};
use keys::Keys;
use shared::{Job, JobResult, Shared, State, unavailable};
use transaction::{Changes, Op};

/// The maximum size of a batch. etcd's request limit is 50% higher.
const BATCH_BYTES_MAX: usize = transaction::BYTES_MAX;

/// The settings of a queue in etcd.
#[derive(Debug, Clone)]
pub struct Options {
    pub limits: Limits,
    /// This node.
    pub node: NodeId,
    pub generation: Generation,
    /// How long a session survives without being renewed.
    pub session_timeout: Duration,
    /// The time limit of one operation.
    pub operation_timeout: Duration,
    /// Bytes that may wait in the whole cluster.
    pub cluster_bytes_max: u64,
    /// The size limit of etcd. No events are accepted once [`storage_limit`] is used.
    pub storage_max: u64,
    /// The age at which etcd's history is compacted. Zero disables compaction.
    pub compact_after: Duration,
    /// The number of dead letters beyond which they count toward the backlogs.
    pub dead_len_max: usize,
    /// The size of dead letters beyond which they count toward the backlogs.
    pub dead_bytes_max: u64,
    /// How long dead letters are kept.
    pub dead_age_max: Duration,
}

/// The metrics of a queue.
#[derive(Debug, Clone)]
pub struct Meters {
    /// Deliveries that wait on this node.
    pub backlog: Gauge,
    /// Dead letters of the cluster.
    pub dead: Gauge,
    /// Bytes that etcd uses.
    pub bytes: Gauge,
    /// Expired leases, whose deliveries are repeated.
    pub lost: Counter,
    /// Expired dead letters that this node deleted.
    pub dropped: Counter,
    /// Deliveries that this node took over from others.
    pub taken_over: Counter,
    /// Sessions that this node lost.
    pub sessions_lost: Counter,
    /// Counts of what happens to deliveries.
    pub changes: Counters,
}

/// A queue in etcd, shared by the nodes of a cluster.
pub struct EtcdQueue {
    shared: Arc<Shared>,
    tasks: TaskTracker,
    _stop: DropGuard,
}

/// The size of etcd's data at which new work is rejected. The rest of the quota is left for etcd's history, the
/// cluster's records, and finishing accepted work.
pub fn storage_limit(quota: u64) -> u64 {
    quota / 4 * 3
}

impl Options {
    fn empty_dead_usage(&self) -> DeadUsage {
        DeadUsage::new(self.limits, self.dead_len_max, self.dead_bytes_max)
    }
}

impl EtcdQueue {
    /// Opens the cluster's queue. This succeeds even if etcd is down, but deliveries are rejected until it responds.
    ///
    /// # Errors
    /// Fails if the etcd settings have no endpoint, or refer to an unreadable file.
    pub async fn open(
        settings: &EtcdSettings,
        cluster_id: &str,
        options: Options,
        failure_detector: Arc<dyn FailureDetector>,
        meters: Meters,
    ) -> Result<Self, store::Error> {
        let members = Members::new(settings).await?;
        let keys = Keys::new(settings, cluster_id);
        let patience = options.operation_timeout;
        let shared = Arc::new(Shared::new(members, keys, options, meters));
        let tasks = TaskTracker::new();
        tasks.spawn({
            let shared = Arc::clone(&shared);
            let stop = shared.stop.clone();
            async move {
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = run(&shared, &*failure_detector) => {}
                    never = shared.watch_dead_letters() => match never {},
                }
            }
        });
        let queue = Self {
            _stop: shared.stop.clone().drop_guard(),
            shared,
            tasks,
        };
        // Wait briefly for a session, so that the node can normally accept events as soon as it reports ready.
        let _ = tokio::time::timeout(patience, queue.has_session()).await;
        Ok(queue)
    }

    async fn has_session(&self) {
        while self.shared.state.lock().session.is_none() {
            self.shared.changed.notified().await;
        }
        self.shared.changed.notify_one();
    }
}

/// Runs a session, and starts a new one whenever it is lost.
async fn run(shared: &Shared, failure_detector: &dyn FailureDetector) {
    loop {
        let mut session = shared.begin_session().await;
        let id = session.id;
        let lease = session.lease;
        let ttl = session.ttl;
        let why = tokio::select! {
            why = shared.write(&mut session) => why,
            why = shared.renew_session(lease, ttl) => why,
            why = shared.watch_cluster(id, lease, failure_detector) => why,
            never = shared.watch_for_suspension() => match never {},
        };
        shared.forget();
        if shared.state.lock().is_closing {
            return;
        }
        shared.meters.sessions_lost.increment(1);
        tracing::warn!(
            session = %id, why,
            "the queue in etcd lost its session: other nodes take over its deliveries, and repeat those that ran"
        );
    }
}

#[boxed_async]
impl Queue for EtcdQueue {
    fn guarantee(&self) -> DeliveryGuarantee {
        DeliveryGuarantee::AtLeastOnce
    }

    fn location(&self) -> Location {
        Location::Store
    }

    async fn enqueue(&self, mut deliveries: Vec<Delivery>) -> Result<(), Error> {
        {
            let state = self.shared.state.lock();
            deliveries.retain(|delivery| !state.is_repeated(delivery));
        }
        if !deliveries.is_empty() {
            self.shared.accept(deliveries, Changes::default()).await?;
        }
        Ok(())
    }

    async fn enqueue_with(
        &self,
        deliveries: Vec<Delivery>,
        transaction: Transaction,
    ) -> Result<Option<Revision>, Error> {
        let Some(changes) = accept::changes_of(transaction, &self.shared.keys) else {
            return Ok(None);
        };
        let revision = self.shared.accept(deliveries, changes).await?;
        Ok(revision.map(|revision| Revision(revision.unsigned_abs())))
    }

    async fn lease_with(
        &self,
        permits: Permits,
        slots: &dyn Slots,
    ) -> Result<Vec<LeasedDelivery>, Error> {
        let shared = &self.shared;
        let now = shared.clock.now();
        let (taken, lost) = {
            let mut state = shared.state.lock();
            if state.is_closing || state.current().is_none() {
                return Ok(Vec::new());
            }
            let lost = state.held.lease_table.expire(now);
            let taken = state.held.lease_table.take(permits, slots, now);
            let left = Permits {
                free: permits.free.saturating_sub(taken.len()),
                ..permits
            };
            state.has_permits = state.held.lease_table.can_lease_more(left);
            shared.update_meters(&mut state);
            (taken, lost)
        };
        if lost > 0 {
            shared.meters.lost.increment(lost as u64);
            tracing::warn!(lost, "delivery leases expired, repeating the deliveries");
        }
        let leased = taken.into_iter().map(|taken| leased(taken, now));
        Ok(leased.collect())
    }

    async fn ready(&self) {
        let due = self.shared.state.lock().held.lease_table.next_due();
        match due.map(|due| self.shared.clock.instant(due)) {
            // A new, earlier deadline notifies `changed`, and the caller then waits again.
            Some(due) => tokio::select! {
                () = self.shared.changed.notified() => {}
                () = tokio::time::sleep_until(due) => {}
            },
            None => self.shared.changed.notified().await,
        }
    }

    async fn start(&self, lease: &Lease, must_store: bool) -> Result<(), Error> {
        let shared = &self.shared;
        let awaited = {
            let mut state = shared.state.lock();
            let session = state.current().ok_or(Error::LeaseLost(*lease))?;
            let started = state.held.lease_table.start(lease);
            started.ok_or(Error::LeaseLost(*lease))?;
            if state.stats().waiting > 0 {
                shared.changed.notify_one();
            }
            if !must_store {
                return Ok(());
            }
            (session, state.held.store_start(lease.id))
        };
        shared.wake.notify_one();
        shared.wait_for_change(awaited).await?;
        // While waiting, the delivery may have been cancelled, or the session may have been lost.
        self.extend(lease).await
    }

    async fn extend(&self, lease: &Lease) -> Result<(), Error> {
        let now = self.shared.clock.now();
        let mut state = self.shared.state.lock();
        if state.current().is_some() && state.held.lease_table.extend(lease, now) {
            Ok(())
        } else {
            Err(Error::LeaseLost(*lease))
        }
    }

    async fn settle(&self, lease: &Lease, outcome: Outcome) -> Result<(), Error> {
        let shared = &self.shared;
        let now = shared.clock.now();
        let mut state = shared.state.lock();
        // Requeue an unstarted delivery even while the session is in doubt, because its lease would block its lane.
        let is_held = state.current().is_some() || matches!(outcome, Outcome::Wait { .. });
        let change = outcome.change();
        let State {
            held, dead_usage, ..
        } = &mut *state;
        let attempts = is_held.then(|| held.lease_table.record(lease, &outcome, now));
        let is_settled = is_held
            && match outcome {
                Outcome::Wait { .. } => held.put_back(lease, attempts.flatten().is_some()),
                Outcome::Delivered | Outcome::Void | Outcome::Failed => held.end(lease),
                Outcome::Retry { after, .. } => {
                    let due = now.saturating_add(micros(after));
                    held.again(lease, due, now)
                }
                Outcome::DeadLetter { reason, answer } => {
                    let charge = held.move_to_dlq(lease, now, reason, answer);
                    charge.map(|charge| dead_usage.add(&charge)).is_some()
                }
            };
        if !is_settled {
            return Err(Error::LeaseLost(*lease));
        }
        state.ledger.note(change, 1);
        fault_point!("etcd.settle.noted");
        if change == Change::DeadLettered {
            fault_point!("etcd.death.noted");
        }
        shared.update_meters(&mut state);
        // The function may now be eligible for another lease.
        let has_waiting = state.stats().waiting > 0;
        drop(state);
        shared.wake.notify_one();
        if has_waiting {
            shared.changed.notify_one();
        }
        Ok(())
    }

    async fn cancel(&self, id: DeliveryId) -> Result<bool, Error> {
        if self.shared.cancel_locally(id).await? {
            Ok(true)
        } else {
            self.shared.cancel_remotely(id).await
        }
    }

    async fn list_dlq(&self, after: u64, max: usize) -> Result<Vec<DlqEntry>, Error> {
        self.shared.list_dlq(after, max).await
    }

    async fn list_dlq_of(
        &self,
        space: &Space,
        after: u64,
        max: usize,
    ) -> Result<Vec<DlqEntry>, Error> {
        self.shared.list_dlq_of(space, after, max).await
    }

    async fn find_in_dlq(&self, id: DeliveryId) -> Result<Option<DlqEntry>, Error> {
        let stored = self.shared.find_in_dlq(id).await?;
        Ok(stored.map(|stored| stored.letter))
    }

    async fn redrive(&self, id: DeliveryId) -> Result<bool, Error> {
        self.shared.redrive(id).await
    }

    async fn purge(&self, id: DeliveryId) -> Result<bool, Error> {
        self.shared.purge(id).await
    }

    fn stats(&self) -> Stats {
        self.shared.state.lock().stats()
    }

    fn check_storage(&self) -> Result<(), Error> {
        self.shared.state.lock().check_storage()
    }

    fn check_dead_letters(&self, space: &Space, function_id: &FunctionId) -> Result<(), Error> {
        self.shared
            .state
            .lock()
            .dead_usage
            .check(space, function_id)
    }

    fn fullest_dead_letter_share(&self) -> Option<DeadLetterShare> {
        self.shared.state.lock().dead_usage.fullest()
    }

    fn problem(&self) -> Option<String> {
        let state = self.shared.state.lock();
        let refusal = state.accepting().err().filter(|_| !state.is_closing);
        refusal.map(|error| error.to_string())
    }

    fn backlogs(&self) -> Vec<Backlog> {
        self.shared.state.lock().held.lease_table.backlogs()
    }

    fn waiting_of(&self, space: &Space) -> usize {
        self.shared.state.lock().held.lease_table.waiting_of(space)
    }

    fn has_waiting(&self, id: DeliveryId) -> bool {
        self.shared.state.lock().held.lease_table.has_waiting(id)
    }

    fn promote(&self, id: DeliveryId) -> bool {
        let mut state = self.shared.state.lock();
        let is_waiting = state.held.lease_table.promote(id, self.shared.clock.now());
        if is_waiting {
            self.shared.changed.notify_one();
        }
        is_waiting
    }

    fn batch_bytes_max(&self) -> usize {
        BATCH_BYTES_MAX
    }

    async fn audit(&self) -> Result<Audit, Error> {
        self.shared.run_audit().await
    }

    async fn close(&self, until: Instant) {
        let _ = tokio::time::timeout_at(until, self.shared.leave()).await;
        self.shared.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

fn leased(taken: LeasedEntry<BatchEntry>, now: u64) -> LeasedDelivery {
    LeasedDelivery {
        lease: taken.lease,
        age: taken
            .kept
            .delivery
            .age_after(now.saturating_sub(taken.since)),
        delivery: taken.kept.delivery,
        attempts: taken.attempts,
        handling: taken.handling,
    }
}

/// Waits for the result of a job.
async fn answered(written: oneshot::Receiver<JobResult>) -> Result<bool, Error> {
    Ok(written_at(written).await?.is_some())
}

async fn written_at(written: oneshot::Receiver<JobResult>) -> JobResult {
    let lost = || Error::MayBeAccepted("the session of this node ended meanwhile".into());
    written.await.unwrap_or_else(|_| Err(lost()))
}

impl Job {
    /// A job that adds a batch to the deliveries of this node.
    fn holding(batch: Batch, has_room: bool, ops: Vec<Op>) -> Self {
        Self {
            changes: Changes {
                guards: Vec::new(),
                ops,
            },
            batches: vec![batch],
            handovers: Vec::new(),
            has_room,
            dead: 0,
            reply: None,
        }
    }
}

impl Shared {
    /// Writes all changes to etcd, and leaves the deliveries of this node to the others.
    async fn leave(&self) {
        let now = self.clock.now();
        let session = {
            let mut state = self.state.lock();
            state.is_closing = true;
            state.held.end_leases(now);
            for job in std::mem::take(&mut state.jobs) {
                state.refuse(job, Err(unavailable("the node is shutting down")));
            }
            state.session.map(|current| current.id)
        };
        let Some(session) = session else { return };
        self.wake.notify_one();
        loop {
            let written = self.written.notified();
            let mut written = std::pin::pin!(written);
            written.as_mut().enable();
            if self.state.lock().has_written_all(session) {
                break;
            }
            written.await;
        }
        if let Err(error) = self.end_session(session).await {
            tracing::warn!(%error, "the session of the queue could not be ended: other nodes take over its deliveries when it expires");
        }
    }
}

impl Meters {
    /// Metrics that are not exported.
    pub fn none() -> Self {
        Self {
            backlog: Gauge::noop(),
            dead: Gauge::noop(),
            bytes: Gauge::noop(),
            lost: Counter::noop(),
            dropped: Counter::noop(),
            taken_over: Counter::noop(),
            sessions_lost: Counter::noop(),
            changes: Counters::none(),
        }
    }

    fn bytes(&self, used: u64) {
        let used = usize::try_from(used).unwrap_or(usize::MAX);
        self.bytes.set(count(used));
    }

    /// Changes the gauges by the difference, as other nodes in this process add to the same gauges.
    fn update(&self, before: Stats, now: Stats) {
        let growth = |field: fn(&Stats) -> usize| count(field(&now)) - count(field(&before));
        self.backlog.increment(growth(|stats| stats.waiting));
        self.dead.increment(growth(|stats| stats.dead));
    }
}

impl fmt::Debug for EtcdQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EtcdQueue")
            .field("stats", &self.stats())
            .finish_non_exhaustive()
    }
}
