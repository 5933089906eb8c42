//! The state that the queue and its tasks share.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use store::etcd::Members;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::dead_index::DeadIndex;
use super::held::{Batch, HandoverEntry, HeldDeliveries, UnwrittenChanges};
use super::keys::{Keys, SessionId};
use super::transaction::{Changes, CommitError};
use super::{Meters, Options};
use crate::backend::clock::Clock;
use crate::backend::counters::{Change, Ledger};
use crate::backend::dead_usage::DeadUsage;
use crate::backend::{Bound, Delivery, DeliveryId, Error, Origin, Stats};

/// How often the process checks whether it was suspended.
const AWAKE_EVERY: Duration = Duration::from_millis(100);

/// How many unconfirmed events are remembered.
const UNCONFIRMED_MAX: usize = 10_000;

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) members: Members,
    pub(super) keys: Keys,
    pub(super) options: Options,
    pub(super) clock: Clock,
    pub(super) meters: Meters,
    pub(super) state: Mutex<State>,
    pub(super) dead_index: Mutex<DeadIndex>,
    /// Wakes the delivery loop, as there may be something to lease.
    pub(super) changed: Notify,
    /// Wakes the writer.
    pub(super) wake: Notify,
    /// Wakes tasks that wait for changes: some were written, or the session changed.
    pub(super) written: Notify,
    /// Wakes the task that watches the cluster, as there may be something to take over.
    pub(super) refresh: Notify,
    pub(super) stop: CancellationToken,
}

/// The mutable state of the queue.
#[derive(Debug)]
pub(super) struct State {
    pub(super) held: HeldDeliveries,
    pub(super) ledger: Ledger,
    /// The cluster's dead letters as last counted, with this node's later changes.
    pub(super) dead_usage: DeadUsage,
    /// The session under which all deliveries are held.
    pub(super) session: Option<CurrentSession>,
    /// The error of the last transaction, if it failed.
    pub(super) commit_error: Option<CommitError>,
    pub(super) is_closing: bool,
    /// Whether the last lease left permits unused.
    pub(super) has_permits: bool,
    /// Whether a transaction is in flight.
    pub(super) is_writing: bool,
    /// The jobs of the writer, oldest first.
    pub(super) jobs: VecDeque<Job>,
    /// Events that were accepted without their callers receiving a confirmation. A caller may retry after the delivery
    /// has finished. The size distinguishes an event from its delivery as a group member, which has the same ID and
    /// must not be ignored.
    unconfirmed: HashSet<(DeliveryId, usize)>,
    /// What is known of the rest of the cluster.
    pub(super) cluster: Cluster,
    stats: Stats,
}

/// The session of this node.
#[derive(Debug, Clone, Copy)]
pub(super) struct CurrentSession {
    pub(super) id: SessionId,
    /// The session is valid at least until this time, unless a peer revokes it.
    pub(super) until: Instant,
    /// If this process is suspended for longer, others may have ended the session.
    pub(super) suspension_max: Duration,
    /// When this process was last known to run.
    pub(super) awake_at: Instant,
    /// The process was suspended for too long, and has not yet confirmed that the session still exists.
    pub(super) is_doubtful: bool,
}

/// The rest of the cluster, as last read from etcd.
#[derive(Debug, Default)]
pub(super) struct Cluster {
    /// The bytes that wait on other nodes.
    pub(super) bytes_elsewhere: u64,
    /// Why no events are accepted, when etcd lacks space.
    pub(super) storage: Option<String>,
    /// Whether etcd is so near its quota that the deliveries of accepted work are rejected too.
    pub(super) is_near_quota: bool,
    /// The revision of the last transaction of this node's session.
    pub(super) written_at: i64,
    /// The number of dead letters as of a revision.
    dead: i64,
    dead_at: i64,
    /// This node's later changes to that number, as `(revision, difference)`.
    dead_since: VecDeque<(i64, i64)>,
}

/// A change that a caller waits for.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) changes: Changes,
    /// The batches that this node will hold once the job is written.
    pub(super) batches: Vec<Batch>,
    /// The deliveries that it hands over.
    pub(super) handovers: Vec<HandoverEntry>,
    /// Whether queue capacity is reserved for `batches`.
    pub(super) has_room: bool,
    /// The change in the number of dead letters.
    pub(super) dead: i64,
    pub(super) reply: Option<oneshot::Sender<JobResult>>,
}

/// The revision at which a job was written; `None` when a guard did not hold.
pub(super) type JobResult = Result<Option<i64>, Error>;

impl Shared {
    pub(super) fn new(members: Members, keys: Keys, options: Options, meters: Meters) -> Self {
        let clock = Clock::start();
        Self {
            state: Mutex::new(State {
                held: HeldDeliveries::new(options.limits, clock.now()),
                ledger: Ledger::new(meters.changes.clone()),
                dead_usage: options.empty_dead_usage(),
                session: None,
                commit_error: None,
                is_closing: false,
                has_permits: true,
                is_writing: false,
                jobs: VecDeque::new(),
                unconfirmed: HashSet::new(),
                cluster: Cluster::default(),
                stats: Stats::default(),
            }),
            dead_index: Mutex::default(),
            members,
            keys,
            options,
            clock,
            meters,
            changed: Notify::new(),
            wake: Notify::new(),
            written: Notify::new(),
            refresh: Notify::new(),
            stop: CancellationToken::new(),
        }
    }

    /// Changes the gauges by the difference since the last call.
    pub(super) fn update_meters(&self, state: &mut State) {
        let now = state.stats();
        let before = std::mem::replace(&mut state.stats, now);
        self.meters.update(before, now);
    }

    /// Hands a job to the writer. The receiver gets its result.
    pub(super) fn push(&self, state: &mut State, mut job: Job) -> oneshot::Receiver<JobResult> {
        let (reply, written) = oneshot::channel();
        job.reply = Some(reply);
        state.jobs.push_back(job);
        self.wake.notify_one();
        written
    }

    /// Starts to hold deliveries under a session.
    pub(super) fn begin(&self, current: CurrentSession) {
        let mut state = self.state.lock();
        state.session = Some(current);
        state.commit_error = None;
        drop(state);
        self.changed.notify_one();
    }

    /// Notes that etcd keeps the session until this moment.
    pub(super) fn extend_session(&self, until: Instant) {
        if let Some(current) = &mut self.state.lock().session {
            current.until = until;
        }
    }

    /// Detects suspensions of this process, during which peers may have revoked its session even though the lease is
    /// still valid.
    pub(super) async fn watch_for_suspension(&self) -> ! {
        loop {
            tokio::time::sleep(AWAKE_EVERY).await;
            let now = Instant::now();
            if let Some(current) = &mut self.state.lock().session {
                current.is_doubtful |= current.was_suspended(now);
                current.awake_at = now;
            }
        }
    }

    /// Drops all deliveries of a lost session, which peers may have taken over, and fails the waiting callers.
    pub(super) fn forget(&self) {
        let mut state = self.state.lock();
        let held = HeldDeliveries::new(self.options.limits, self.clock.now());
        let held = std::mem::replace(&mut state.held, held);
        let lost = held.lease_table.stats().leased;
        state.ledger.note(Change::GivenUp, held.len());
        state.session = None;
        // The next session may be in a restored etcd, whose revisions are lower.
        state.cluster.forget_revisions();
        state.is_writing = false;
        for job in std::mem::take(&mut state.jobs) {
            job.refuse("the session of this node ended");
        }
        self.update_meters(&mut state);
        drop(state);
        self.meters.lost.increment(lost as u64);
        self.written.notify_waiters();
        self.changed.notify_one();
    }

    /// Waits until all currently awaited changes are written.
    ///
    /// # Errors
    /// Fails if etcd times out or the session ends. The result is then unknown.
    pub(super) async fn wait_until_written(&self) -> Result<(), Error> {
        self.until(State::is_written_before).await
    }

    /// Waits for pending writes before dead letters are read. Does not wait if etcd is out of space, because existing
    /// entries can still be read.
    ///
    /// # Errors
    /// See [`Shared::wait_until_written`].
    pub(super) async fn wait_until_dlq_written(&self) -> Result<(), Error> {
        let is_out_of_space =
            |state: &State| matches!(&state.commit_error, Some(error) if error.is_out_of_space);
        self.until(|state, number| state.is_written_before(number) || is_out_of_space(state))
            .await
    }

    /// Waits until the change with this number is written under this session.
    ///
    /// # Errors
    /// As [`Shared::wait_until_written`].
    pub(super) async fn wait_for_change(
        &self,
        (session, number): (SessionId, u64),
    ) -> Result<(), Error> {
        let is_written = |state: &State| state.held.is_written(number);
        self.until_in_session(Some(session), is_written).await
    }

    async fn until(&self, is_done: impl Fn(&State, u64) -> bool) -> Result<(), Error> {
        let (session, number) = {
            let state = self.state.lock();
            (
                state.session.map(|current| current.id),
                state.held.next_change_number(),
            )
        };
        self.until_in_session(session, |state| is_done(state, number))
            .await
    }

    async fn until_in_session(
        &self,
        session: Option<SessionId>,
        is_done: impl Fn(&State) -> bool,
    ) -> Result<(), Error> {
        let written = async {
            loop {
                let written = self.written.notified();
                let mut written = std::pin::pin!(written);
                written.as_mut().enable();
                {
                    let state = self.state.lock();
                    if state.session.map(|current| current.id) != session {
                        return Err(unavailable("the session of this node ended meanwhile"));
                    }
                    if is_done(&state) {
                        return Ok(());
                    }
                }
                written.await;
            }
        };
        let limit = self.options.operation_timeout;
        let written = tokio::time::timeout(limit, written).await;
        written.unwrap_or_else(|_| Err(unavailable("etcd did not accept it in time")))
    }
}

impl State {
    /// Returns the session if it is known to be valid.
    pub(super) fn current(&self) -> Option<SessionId> {
        let current = self.session?;
        let now = Instant::now();
        let is_sure = now < current.until && !current.is_doubtful && !current.was_suspended(now);
        is_sure.then_some(current.id)
    }

    /// The session for new deliveries.
    ///
    /// # Errors
    /// When none can be accepted.
    pub(super) fn accepting(&self) -> Result<SessionId, Error> {
        if self.is_closing {
            return Err(unavailable("the node is shutting down"));
        }
        if let Some(CommitError { why, .. }) = &self.commit_error {
            return Err(unavailable(why));
        }
        let current = self.current();
        current.ok_or_else(|| {
            unavailable("this node has no session with etcd and is requesting a new one")
        })
    }

    /// Checks that the queue of the cluster may grow by this many bytes.
    ///
    /// # Errors
    /// [`Error::Full`].
    pub(super) fn room_for(&self, bytes: u64, bytes_max: u64) -> Result<(), Error> {
        self.check_storage()?;
        let waiting = self.held.lease_table.stats().waiting_bytes as u64;
        if waiting + self.cluster.bytes_elsewhere + bytes > bytes_max {
            Err(Error::Full(Bound::Cluster(bytes_max)))
        } else {
            Ok(())
        }
    }

    /// Checks that etcd has space for new work.
    ///
    /// # Errors
    /// [`Error::Full`].
    pub(super) fn check_storage(&self) -> Result<(), Error> {
        match &self.cluster.storage {
            Some(why) => Err(Error::Full(Bound::Storage(why.clone()))),
            None => Ok(()),
        }
    }

    /// Checks that etcd has space for work that was accepted earlier: running workflows, and grouped or delayed work
    /// whose turn has come. It bypasses the limits on new work, because only finishing it frees its storage. Its own
    /// quotas bound its size.
    ///
    /// # Errors
    /// [`Error::Full`].
    pub(super) fn room_for_accepted(&self) -> Result<(), Error> {
        match &self.cluster.storage {
            Some(why) if self.cluster.is_near_quota => {
                Err(Error::Full(Bound::Storage(why.clone())))
            }
            _ => Ok(()),
        }
    }

    fn is_written_before(&self, number: u64) -> bool {
        self.held.is_written_before(number)
    }

    /// Notes that a dead letter was deleted at a revision.
    pub(super) fn note_purged(&mut self, revision: i64) {
        self.cluster.note_dead(revision, -1);
    }

    /// Whether all changes under this session are written, or it is no longer the current one.
    pub(super) fn has_written_all(&self, session: SessionId) -> bool {
        let is_same = self.session.is_some_and(|current| current.id == session);
        !is_same || (!self.is_writing && self.jobs.is_empty() && !self.held.has_unwritten())
    }

    pub(super) fn stats(&self) -> Stats {
        let dead = self.cluster.dead() + i64::try_from(self.held.dying()).unwrap_or_default();
        Stats {
            dead: usize::try_from(dead).unwrap_or_default(),
            ..self.held.lease_table.stats()
        }
    }

    /// Applies the changes of a transaction that was written.
    pub(super) fn apply(
        &mut self,
        written: &UnwrittenChanges,
        jobs: Vec<Job>,
        revision: i64,
        now: u64,
    ) {
        self.is_writing = false;
        self.held.mark_written(written);
        let mut dead = i64::try_from(written.dead).unwrap_or_default();
        for job in jobs {
            dead += job.dead;
            job.handovers
                .iter()
                .for_each(|handover| self.held.complete_handover(handover));
            self.ledger.note(Change::GivenUp, job.handovers.len());
            let change = match job.has_room {
                // A redriven delivery was a dead letter before.
                true if job.dead < 0 => Change::Redriven,
                true => Change::Accepted,
                false => Change::TakenOver,
            };
            let is_unconfirmed = job.reply.as_ref().is_none_or(oneshot::Sender::is_closed);
            for batch in job.batches {
                if is_unconfirmed && change == Change::Accepted {
                    self.remember_unconfirmed(&batch);
                }
                let new = self.held.insert(batch, job.has_room, now);
                self.ledger.note(change, new);
            }
            if let Some(reply) = job.reply {
                // Sending fails only if the caller was dropped.
                let _ = reply.send(Ok(Some(revision)));
            }
        }
        self.cluster.note_dead(revision, dead);
        self.cluster.written_at = revision;
    }

    /// Whether a delivery repeats one that this node holds, or has accepted without a confirmation.
    pub(super) fn is_repeated(&self, delivery: &Delivery) -> bool {
        let id = delivery.id;
        let size = delivery.stored_len();
        self.held.lease_table.entries.contains_key(&id) || self.unconfirmed.contains(&(id, size))
    }

    /// Remembers only events: an execution or a workflow may need another delivery with the same id.
    fn remember_unconfirmed(&mut self, batch: &Batch) {
        if self.unconfirmed.len() >= UNCONFIRMED_MAX {
            self.unconfirmed.clear();
        }
        for (id, entry) in &batch.entries {
            let delivery = &entry.kept.delivery;
            if matches!(delivery.origin, Origin::Subscription(_)) {
                self.unconfirmed.insert((*id, delivery.stored_len()));
            }
        }
    }

    /// Fails an unwritten job, and releases its reserved capacity.
    pub(super) fn refuse(&mut self, job: Job, answer: JobResult) {
        if job.has_room {
            for (_, entry) in job.batches.iter().flat_map(|batch| &batch.entries) {
                self.held
                    .lease_table
                    .release_room(&entry.lane, entry.room as usize);
            }
        }
        for handover in job.handovers {
            self.held.cancel_handover(handover);
        }
        if let Some(reply) = job.reply {
            let _ = reply.send(answer);
        }
    }
}

impl CurrentSession {
    pub(super) fn new(id: SessionId, ttl: Duration, until: Instant) -> Self {
        Self {
            id,
            until,
            // The time after which peers take over, minus the renewal interval.
            suspension_max: ttl / 2,
            awake_at: Instant::now(),
            is_doubtful: false,
        }
    }

    /// Notes that the session existed at this moment.
    pub(super) fn confirm_session(&mut self, at: Instant) {
        let now = Instant::now();
        // A request from before a suspension says nothing about the time since.
        if now.saturating_duration_since(at) < self.suspension_max {
            (self.is_doubtful, self.awake_at) = (false, now);
        }
    }

    fn was_suspended(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.awake_at) >= self.suspension_max
    }
}

impl Cluster {
    fn dead(&self) -> i64 {
        let since: i64 = self.dead_since.iter().map(|(_, more)| more).sum();
        self.dead + since
    }

    fn forget_revisions(&mut self) {
        (self.dead, self.dead_at, self.written_at) = (self.dead(), 0, 0);
        self.dead_since.clear();
    }

    fn note_dead(&mut self, revision: i64, more: i64) {
        if more != 0 && revision > self.dead_at {
            self.dead_since.push_back((revision, more));
        }
    }

    /// Sets the number of dead letters as of this revision.
    pub(super) fn count_dead(&mut self, dead: i64, revision: i64) {
        if revision < self.dead_at {
            return;
        }
        (self.dead, self.dead_at) = (dead, revision);
        self.dead_since.retain(|(at, _)| *at > revision);
    }
}

impl Job {
    /// Whether the job needs its own transaction. New deliveries share one despite their guards, which rarely fail.
    pub(super) fn is_alone(&self) -> bool {
        let is_new = self.has_room && self.dead == 0;
        !is_new && !self.changes.guards.is_empty()
    }

    fn refuse(self, why: &str) {
        if let Some(reply) = self.reply {
            let _ = reply.send(Err(unavailable(why)));
        }
    }
}

/// The text of an error from etcd.
pub(super) fn why(error: store::Error) -> String {
    match error {
        store::Error::Unavailable { why, .. } => format!("etcd: {why}"),
        error => error.to_string(),
    }
}

/// Converts an etcd error from an operation that changed nothing.
pub(super) fn of_etcd(error: store::Error) -> Error {
    Error::Unavailable(why(error))
}

pub(super) fn unavailable(why: impl Into<String>) -> Error {
    Error::Unavailable(why.into())
}
