//! An at-least-once queue in NATS JetStream. When a node dies, the others take over its deliveries.
//!
//! JetStream serves as a log with compare-and-swap: replacing a record requires its sequence number. A record contains
//! the deliveries of one `enqueue`, and names the session that holds them. Ordering and leases live in that node's
//! memory. As deliveries finish, the record is rewritten with the remaining ones, and finally deleted. A takeover
//! rewrites the record under the new session, which fences off the previous holder. See ADR 0019.
//!
//! # Layout
//! - Deliveries: `accept.rs` adds them, `held.rs` is the in-memory state, `persist.rs` writes changes, `cancel.rs`
//!   cancels on any node, and `audit.rs` compares memory with NATS.
//! - Nodes: `session.rs` tracks liveness, `sweep.rs` takes over from dead nodes, `handover.rs` hands over at shutdown,
//!   and `run.rs` runs the tasks.
//! - Dead letters: `dead.rs` stores them, `search.rs` lists them by space, `dead_index.rs` counts them by function, and
//!   `trim.rs` enforces retention.
//! - NATS: `connect.rs` connects, `api.rs` sends requests, `streams.rs` sets up the streams, and `reserve.rs` lets a
//!   full stream drain.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use boxed_async::boxed_async;
use config::settings::JetStreamSettings;
use metrics::{Counter, Gauge};
use parking_lot::Mutex;
use protocol::{FunctionId, Generation, NodeId, Space};
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::clock::Clock;
use super::dead_usage::DeadUsage;
use super::lease_table::micros;
use super::limits::count;
use super::{
    Audit, Backlog, Counters, DeadLetterShare, Delivery, DeliveryGuarantee, DeliveryId, DlqEntry,
    Error, FailureDetector, Lease, LeasedDelivery, Limits, Outcome, Permits, Queue, Slots, Stats,
};
use crate::delivery::log_throttle::LogThrottle;

mod accept;
mod api;
mod audit;
mod cancel;
mod connect;
mod dead;
mod dead_index;
mod handover;
mod held;
mod import;
mod persist;
mod reserve;
mod run;
mod search;
mod session;
mod streams;
mod sweep;
mod trim;

use api::{Api, RequestError};
use held::HeldDeliveries;
pub use import::import;
use persist::Lost;
use session::Sessions;
use streams::Names;

/// The part of a NATS message that is reserved for everything but the events: names of functions, a reason, headers.
const HEAD_BYTES: usize = 16 << 10;

/// The settings of a queue in NATS.
#[derive(Debug, Clone)]
pub struct Options {
    pub limits: Limits,
    pub settings: JetStreamSettings,
    /// The id of the cluster.
    pub cluster: String,
    /// This node. After a restart it takes back its deliveries at once.
    pub node: NodeId,
    pub generation: Generation,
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
    /// Dead letters that are kept, of all nodes.
    pub dead: Gauge,
    /// Expired leases, whose deliveries are repeated.
    pub lost: Counter,
    /// Deliveries that were taken over from nodes that are gone.
    pub taken_over: Counter,
    /// Counts of what happens to deliveries.
    pub changes: Counters,
    /// Expired dead letters that this node deleted.
    pub dropped: Counter,
}

/// Why the queue cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A setting cannot be used.
    #[error("setting queue.jetstream.{key} is {value}, which cannot be used: {why}")]
    Setting {
        key: &'static str,
        value: String,
        why: String,
    },
    /// The client cannot be created.
    #[error("cannot connect to NATS: {0}")]
    Connect(String),
    /// A stream with this name exists with incompatible settings.
    #[error(
        "stream {stream} of NATS has {field} {found}, expected {wanted}: delete it (`nats stream rm {stream}`) if nothing in it is needed, or choose another name with queue.jetstream.stream"
    )]
    Stream {
        stream: String,
        /// The field that differs.
        field: String,
        found: String,
        wanted: String,
    },
    /// The server may lose what its replicas acknowledged.
    #[error(
        "NATS {version} can lose acknowledged events when one of its servers is killed, so queue.jetstream.replicas = {replicas} needs NATS 2.11 or later: update NATS, or set 1"
    )]
    Version {
        /// The version of the server.
        version: String,
        /// The configured number of replicas.
        replicas: u32,
    },
    /// JetStream rejected a stream's configuration.
    #[error("NATS refuses stream {stream}: {why}")]
    Refused { stream: String, why: String },
    /// JetStream did not respond.
    #[error("{0}")]
    Unavailable(String),
}

/// A queue in streams of NATS, shared by the nodes of a cluster.
pub struct JetStreamQueue {
    shared: Arc<Shared>,
    _stop_on_drop: DropGuard,
}

/// What the tasks of a queue share.
struct Shared {
    options: Options,
    api: Api,
    names: Names,
    sessions: Sessions,
    /// The name of this session, which is in every record that this node holds.
    session: String,
    clock: Clock,
    held: Mutex<HeldDeliveries>,
    /// Limits the writes in flight to NATS.
    in_flight: Arc<Semaphore>,
    changed: Notify,
    /// Cancelled when this node starts no more deliveries.
    paused: CancellationToken,
    /// Requests a sweep.
    sweep: Notify,
    /// Held during a sweep.
    sweeping: tokio::sync::Mutex<()>,
    /// Held by a task that writes a dead letter, if the stream may be full.
    dlq_writer: tokio::sync::Mutex<()>,
    /// The replicas of the stream of deliveries; 0 until it is set up.
    replicas: AtomicU64,
    known_spaces: Mutex<search::KnownSpaces>,
    reserve: reserve::Reserve,
    /// The last setup error, until the streams are ready.
    setup_error: Mutex<Option<String>>,
    meters: Meters,
    warnings: Warnings,
    tasks: TaskTracker,
    stop: CancellationToken,
}

/// Log messages that may come often. Each has its own limit, so that none hides another.
#[derive(Debug, Default)]
struct Warnings {
    ends: LogThrottle,
    dead_letters: LogThrottle,
    taken_over: LogThrottle,
}

impl Options {
    fn empty_dead_usage(&self) -> DeadUsage {
        DeadUsage::new(self.limits, self.dead_len_max, self.dead_bytes_max)
    }
}

impl JetStreamQueue {
    /// Opens the queue, and creates any missing streams. This succeeds even if NATS is down, but events are rejected
    /// until it is reachable.
    ///
    /// # Errors
    /// Fails if a setting is invalid, or an existing stream has incompatible settings.
    pub async fn open(
        options: Options,
        failure_detector: Arc<dyn FailureDetector>,
        meters: Meters,
    ) -> Result<Self, OpenError> {
        let settings = &options.settings;
        let client = connect::client(settings, options.node.as_str()).await?;
        let api = Api::new(client, settings.operation_timeout, &settings.servers);
        let clock = Clock::start();
        let node = options.node.clone();
        let generation = options.generation;
        let sessions = Sessions::new(node, generation, failure_detector, settings.session_timeout);
        let stop = CancellationToken::new();
        let shared = Arc::new(Shared {
            names: Names::new(&settings.stream, &options.cluster),
            session: sessions.own().to_owned(),
            sessions,
            held: Mutex::new(HeldDeliveries::new(
                options.limits,
                options.empty_dead_usage(),
                meters.changes.clone(),
                clock.now(),
            )),
            in_flight: Arc::new(Semaphore::new(settings.in_flight_max)),
            changed: Notify::new(),
            paused: CancellationToken::new(),
            sweep: Notify::new(),
            sweeping: tokio::sync::Mutex::default(),
            dlq_writer: tokio::sync::Mutex::default(),
            replicas: AtomicU64::new(0),
            known_spaces: Mutex::default(),
            reserve: reserve::Reserve::default(),
            setup_error: Mutex::default(),
            warnings: Warnings::default(),
            tasks: TaskTracker::new(),
            stop: stop.clone(),
            options,
            api,
            clock,
            meters,
        });
        let result = run::begin(&shared).await;
        let _stop_on_drop = stop.drop_guard();
        result?;
        Ok(Self {
            shared,
            _stop_on_drop,
        })
    }
}

#[boxed_async]
impl Queue for JetStreamQueue {
    fn guarantee(&self) -> DeliveryGuarantee {
        DeliveryGuarantee::AtLeastOnce
    }

    async fn announced_servers(&self, timeout: Duration) -> Vec<String> {
        let info = self.shared.api.client().server_info();
        let mut servers = info.connect_urls;
        if info.cluster.is_some() {
            let settings = &self.shared.options.settings;
            match tokio::time::timeout(timeout, connect::announced_servers(settings)).await {
                Ok(Ok(current)) => servers.extend(current),
                failed => tracing::debug!(?failed, "the servers of NATS were not listed"),
            }
        }
        servers
    }

    async fn enqueue(&self, deliveries: Vec<Delivery>) -> Result<(), Error> {
        if deliveries.is_empty() {
            return Ok(());
        }
        self.shared.enqueue(deliveries).await
    }

    async fn lease_with(
        &self,
        permits: Permits,
        slots: &dyn Slots,
    ) -> Result<Vec<LeasedDelivery>, Error> {
        let shared = &self.shared;
        if !shared.sessions.is_held() || shared.paused.is_cancelled() {
            return Ok(Vec::new());
        }
        let now = shared.clock.now();
        let (taken, lost) = {
            let mut held = shared.held.lock();
            let lost = held.lease_table.expire(now);
            let taken = held.lease_table.take(permits, slots, now);
            shared.meters.update(&mut held);
            (taken, lost)
        };
        if lost > 0 {
            shared.meters.lost.increment(lost as u64);
            tracing::warn!(lost, "delivery leases expired, repeating the deliveries");
        }
        let leased = taken.into_iter().map(|taken| LeasedDelivery {
            lease: taken.lease,
            age: taken
                .kept
                .delivery
                .age_after(now.saturating_sub(taken.since)),
            delivery: taken.kept.delivery,
            attempts: taken.attempts,
            handling: taken.handling,
        });
        Ok(leased.collect())
    }

    async fn ready(&self) {
        let shared = &self.shared;
        let due = shared.held.lock().lease_table.next_due();
        match due.map(|due| shared.clock.instant(due)) {
            // While this node may not start deliveries, only `changed` wakes it.
            Some(due) if shared.sessions.is_held() => tokio::select! {
                () = shared.changed.notified() => {}
                () = tokio::time::sleep_until(due) => {}
            },
            _ => shared.changed.notified().await,
        }
    }

    async fn start(&self, lease: &Lease, must_store: bool) -> Result<(), Error> {
        let shared = &self.shared;
        let batch = shared.held.lock().start(lease);
        let batch = batch.ok_or(Error::LeaseLost(*lease))?;
        shared.notify_if_waiting();
        // Mark the batch as changed even if it is not written now, so that a graceful shutdown writes it.
        batch.change();
        if !must_store {
            return Ok(());
        }
        match shared.persist_in_time(batch).await {
            Some(Ok(())) if !shared.stop.is_cancelled() => self.extend(lease).await,
            Some(Err(Lost)) => Err(Error::LeaseLost(*lease)),
            _ => Err(unavailable(
                "NATS did not store the start of an attempt in time",
            )),
        }
    }

    async fn extend(&self, lease: &Lease) -> Result<(), Error> {
        let now = self.shared.clock.now();
        if self.shared.held.lock().lease_table.extend(lease, now) {
            Ok(())
        } else {
            Err(Error::LeaseLost(*lease))
        }
    }

    async fn settle(&self, lease: &Lease, outcome: Outcome) -> Result<(), Error> {
        let shared = &self.shared;
        let now = shared.clock.now();
        let attempts = shared.held.lock().lease_table.record(lease, &outcome, now);
        let (batch, must_persist) = match outcome {
            Outcome::Wait { .. } => (
                shared.held.lock().again(lease, None, now),
                attempts.is_some(),
            ),
            Outcome::Delivered | Outcome::Void | Outcome::Failed => {
                (shared.held.lock().end(lease, outcome.change()), true)
            }
            Outcome::Retry { after, counts } => {
                let due = now.saturating_add(micros(after));
                // A retry that uses no attempt is not persisted. After a crash, the delivery is merely retried sooner.
                let must_persist = counts || attempts.is_some();
                (
                    shared.held.lock().again(lease, Some(due), now),
                    must_persist,
                )
            }
            Outcome::DeadLetter { reason, answer } => {
                let result = shared.move_to_dlq(lease, reason, answer).await;
                shared.notify_if_waiting();
                return result;
            }
        };
        let batch = batch.ok_or(Error::LeaseLost(*lease))?;
        shared.notify_if_waiting();
        if !must_persist {
            return Ok(());
        }
        batch.change();
        let persisted = shared.persist(batch).await;
        persisted.map_err(|Lost| Error::LeaseLost(*lease))
    }

    async fn cancel(&self, id: DeliveryId) -> Result<bool, Error> {
        self.shared.cancel(id).await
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
        Ok(stored.as_ref().and_then(dead::read))
    }

    async fn redrive(&self, id: DeliveryId) -> Result<bool, Error> {
        self.shared.redrive(id).await
    }

    async fn purge(&self, id: DeliveryId) -> Result<bool, Error> {
        self.shared.purge(id).await
    }

    fn pause(&self) {
        self.shared.paused.cancel();
    }

    async fn close(&self, until: Instant) {
        run::end(&self.shared, until).await;
    }

    fn stats(&self) -> Stats {
        self.shared.held.lock().stats()
    }

    fn check_dead_letters(&self, space: &Space, function_id: &FunctionId) -> Result<(), Error> {
        self.shared.held.lock().dead_usage.check(space, function_id)
    }

    fn fullest_dead_letter_share(&self) -> Option<DeadLetterShare> {
        self.shared.held.lock().dead_usage.fullest()
    }

    fn problem(&self) -> Option<String> {
        let shared = &self.shared;
        let is_silent = !shared.sessions.is_held() && !shared.sessions.is_ended();
        let silence =
            is_silent.then(|| format!("this node has no session with {}", shared.api.servers()));
        let setup_error = shared.setup_error.lock().clone();
        shared.reserve.problem().or(setup_error).or(silence)
    }

    fn recent_overflow(&self) -> Option<String> {
        self.shared.reserve.recent_overflow()
    }

    fn backlogs(&self) -> Vec<Backlog> {
        self.shared.held.lock().lease_table.backlogs()
    }

    fn waiting_of(&self, space: &Space) -> usize {
        self.shared.held.lock().lease_table.waiting_of(space)
    }

    fn has_waiting(&self, id: DeliveryId) -> bool {
        self.shared.held.lock().lease_table.has_waiting(id)
    }

    fn promote(&self, id: DeliveryId) -> bool {
        let mut held = self.shared.held.lock();
        let is_waiting = held.lease_table.promote(id, self.shared.clock.now());
        if is_waiting {
            self.shared.changed.notify_one();
        }
        is_waiting
    }

    fn batch_bytes_max(&self) -> usize {
        self.shared.record_bytes_max()
    }

    async fn audit(&self) -> Result<Audit, Error> {
        self.shared.run_audit().await
    }
}

impl Shared {
    /// The largest record that NATS accepts.
    fn record_bytes_max(&self) -> usize {
        self.api.client().max_payload().saturating_sub(HEAD_BYTES)
    }

    /// Wakes the delivery loop if deliveries are waiting, since a function may now be eligible for another lease.
    fn notify_if_waiting(&self) {
        let mut held = self.held.lock();
        self.meters.update(&mut held);
        if held.stats().waiting > 0 {
            self.changed.notify_one();
        }
    }
}

fn unavailable(why: impl fmt::Display) -> Error {
    Error::Unavailable(why.to_string())
}

impl From<RequestError> for OpenError {
    fn from(failed: RequestError) -> Self {
        Self::Unavailable(failed.to_string())
    }
}

impl Meters {
    /// Metrics that are not exported.
    pub fn none() -> Self {
        Self {
            backlog: Gauge::noop(),
            dead: Gauge::noop(),
            lost: Counter::noop(),
            taken_over: Counter::noop(),
            changes: Counters::none(),
            dropped: Counter::noop(),
        }
    }

    /// Changes the gauges by the difference, as other nodes in this process add to the same gauges.
    fn update(&self, held: &mut HeldDeliveries) {
        let before = held.reported;
        let now = held.stats();
        held.reported = now;
        self.backlog
            .increment(count(now.waiting) - count(before.waiting));
        self.dead.increment(count(now.dead) - count(before.dead));
    }
}

impl fmt::Debug for JetStreamQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JetStreamQueue")
            .field("servers", &self.shared.options.settings.servers)
            .field("session", &self.shared.session)
            .field("stats", &self.stats())
            .finish_non_exhaustive()
    }
}
