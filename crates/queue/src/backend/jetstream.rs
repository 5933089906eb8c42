//! An at-least-once queue in streams of NATS: what was accepted survives the node, and another one takes it over.
//!
//! JetStream is used as a log in which a record replaces the previous one only if its writer names that one's sequence. A record has
//! the deliveries of one `enqueue`, and the session of the node that holds them. Their order and their leases are in that node's
//! memory. When some of them have ended, a record with the others replaces it, and when all have, it is deleted. A node that takes a
//! record over writes it again under its own session, and from then on the previous holder can change nothing: see ADR 0022.
//!
//! `accept.rs` accepts deliveries, `held.rs` is what the node holds in memory, `persist.rs` writes its changes, and `audit.rs` compares
//! it with NATS. `session.rs` knows which nodes are alive, `sweep.rs` takes over the deliveries of dead ones, `handover.rs` gives
//! away those of a node that stops, and `run.rs` has the tasks.
//! `dead.rs` has the dead letters, `search.rs` lists those of a space, `trim.rs` limits their number, and `cancel.rs` cancels deliveries on any node. `api.rs` has
//! the requests to JetStream, `connect.rs` the connection, `streams.rs` the streams, and `reserve.rs` makes room in a full one.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use config::settings::JetStreamSettings;
use metrics::{Counter, Gauge};
use parking_lot::Mutex;
use protocol::{Generation, NodeId, Space};
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::clock::Clock;
use super::lease_table::micros;
use super::limits::count;
use super::{
    Audit, Backlog, Counters, Delivery, DeliveryGuarantee, DeliveryId, DlqEntry, Error,
    FailureDetector, Lease, LeasedDelivery, Limits, Outcome, Permits, Queue, Stats,
};
use crate::delivery::log_throttle::LogThrottle;

mod accept;
mod api;
mod audit;
mod cancel;
mod connect;
mod dead;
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
    /// The limits of what waits on this node, and the duration of leases.
    pub limits: Limits,
    /// The settings of NATS.
    pub settings: JetStreamSettings,
    /// The id of the cluster.
    pub cluster: String,
    /// This node. After a restart it takes back its deliveries at once.
    pub node: NodeId,
    /// Its generation.
    pub generation: Generation,
    /// The number of dead letters that are kept. Beyond it the oldest are dropped.
    pub dead_len_max: usize,
    /// Bytes of dead letters that are kept.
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
    /// Leases that were lost, so that their deliveries are repeated.
    pub lost: Counter,
    /// Deliveries that were taken over from nodes that are gone.
    pub taken_over: Counter,
    /// Counts of what happens to deliveries.
    pub changes: Counters,
    /// Dead letters that this node dropped, as there were too many or they were too old.
    pub dropped: Counter,
}

/// Why the queue cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A setting cannot be used.
    #[error("setting queue.jetstream.{key} is {value}, which cannot be used: {why}")]
    Setting {
        /// The setting.
        key: &'static str,
        /// Its value.
        value: String,
        /// What is wrong with it.
        why: String,
    },
    /// The client cannot be created.
    #[error("cannot connect to NATS: {0}")]
    Connect(String),
    /// A stream with this name has other settings.
    #[error(
        "stream {stream} of NATS has {field} {found}, expected {wanted}: delete it (`nats stream rm {stream}`) if nothing in it is needed, or choose another name with queue.jetstream.stream"
    )]
    Stream {
        /// The stream.
        stream: String,
        /// The field that differs.
        field: String,
        /// Its value.
        found: String,
        /// The expected value.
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
    /// JetStream refuses a stream.
    #[error("NATS refuses stream {stream}: {why}")]
    Refused {
        /// The stream.
        stream: String,
        /// Its reason.
        why: String,
    },
    /// JetStream does not answer.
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
    /// Permits for the events on their way to NATS.
    in_flight: Arc<Semaphore>,
    changed: Notify,
    /// Cancelled when this node starts no more deliveries.
    paused: CancellationToken,
    /// Requests a sweep.
    sweep: Notify,
    /// Held during a sweep.
    sweeping: tokio::sync::Mutex<()>,
    /// Held while dead letters are dropped.
    dlq_index: tokio::sync::Mutex<trim::DlqIndex>,
    known_spaces: Mutex<search::KnownSpaces>,
    reserve: reserve::Reserve,
    /// Why the streams are not set up, until they are.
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

impl JetStreamQueue {
    /// Opens the queue, and creates missing streams. If NATS cannot be reached, this succeeds, and events are refused until it can.
    ///
    /// # Errors
    /// When a setting cannot be used, or a stream with the same name has other settings.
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
                meters.changes.clone(),
                clock.now(),
            )),
            in_flight: Arc::new(Semaphore::new(settings.in_flight_max)),
            changed: Notify::new(),
            paused: CancellationToken::new(),
            sweep: Notify::new(),
            sweeping: tokio::sync::Mutex::default(),
            dlq_index: tokio::sync::Mutex::default(),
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

    async fn lease(&self, permits: Permits) -> Result<Vec<LeasedDelivery>, Error> {
        let shared = &self.shared;
        if !shared.sessions.is_held() || shared.paused.is_cancelled() {
            return Ok(Vec::new());
        }
        let now = shared.clock.now();
        let (taken, lost) = {
            let mut held = shared.held.lock();
            let lost = held.lease_table.expire(now);
            let taken = held.lease_table.take(permits, now);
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
            // While this node may not start deliveries, `changed` wakes it when it may again.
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
        // Also if it is not stored now: an orderly end of the session then stores it.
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
                // A pause that costs no attempt is not written: after a crash the delivery is only retried sooner.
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

    /// Wakes the delivery loop if something waits, as a function may have another lease now.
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
