//! Queues delayed executions when they are due. This runs on every node.
//!
//! A node leases a batch of due timers by moving them into the future, so they fire again if it dies. For each timer,
//! it increments the execution's fencing token to invalidate earlier deliveries, queues the parked delivery, and then
//! deletes the parked copy and the timer. If the queue is full, the timer moves to its function's overdue list, of
//! which only the oldest entries are retried. Executions that must wait for their groups go through `rejoin.rs` instead.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use protocol::{Component, Effect, ErrorCode, ExecutionId, Failure};
use queue::Delivery;
use store::{
    EmptyRange, Entry, Error as StoreError, Precondition, Transaction, Write, unless_conflict,
};
use support::clock;
use support::failure_log::{FailureLog, FailureSummary};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::delayed::{OVERDUE, TIMERS, Timer, timer_key};
use super::submit::QueuedInvocation;
use super::{Error, Executions, delivery_id, now_ms};
use crate::damaged;
use crate::node::Node;
use crate::quota_queue::QuotaQueue;

/// The maximum interval between polls of the timers.
pub(super) const POLL_INTERVAL_MS: u64 = 1_000;
const POLL_INTERVAL: Duration = Duration::from_millis(POLL_INTERVAL_MS);

/// The interval between polls of the overdue timers: normally, and after progress.
const OVERDUE_PAUSES: (Duration, Duration) = (Duration::from_secs(2), Duration::from_millis(50));

/// After this time, a leased timer fires again.
pub(super) const LEASE_MS: u64 = 10_000;

/// Timers that one transaction leases. etcd accepts 128 operations, and each needs two.
const BATCH_LEN: usize = 40;

/// The maximum number of overdue batches per function before moving on to the next function.
const OVERDUE_BATCHES_MAX: usize = 30;

/// What happened to a due execution.
enum FireOutcome {
    /// The timer is no longer needed.
    Done,
    /// The queue rejected the delivery.
    Refused,
    /// Another node has issued a newer fencing token.
    Superseded,
}

/// Fires the timers of delayed executions.
#[derive(Debug)]
pub(crate) struct DelayTimers {
    executions: Executions,
    node: Arc<dyn Node>,
    queue: QuotaQueue,
}

impl DelayTimers {
    pub(super) fn new(executions: Executions, node: Arc<dyn Node>, queue: QuotaQueue) -> Self {
        Self {
            executions,
            node,
            queue,
        }
    }

    /// Queues delayed executions when they are due, except while `paused` is true. Never returns.
    pub(crate) async fn run(&self, paused: &watch::Receiver<bool>) {
        tokio::join!(self.follow_due(paused), self.follow_overdue(paused));
    }

    async fn follow_due(&self, paused: &watch::Receiver<bool>) {
        let mut failures = FailureLog::default();
        let store = self.executions.store();
        let timers = EmptyRange::new(TIMERS);
        let key_at = |at_ms| timer_key(at_ms, "");
        loop {
            let next_poll_ms = now_ms() + POLL_INTERVAL_MS;
            let pause = if is_active(paused)
                && !timers.is_empty_before(store, next_poll_ms, key_at).await
            {
                next_pause(self.release_due(now_ms()).await, &mut failures)
            } else {
                POLL_INTERVAL
            };
            tokio::select! {
                () = sleep(pause) => {}
                () = self.executions.timer_stored.notified() => timers.forget().await,
            }
        }
    }

    async fn follow_overdue(&self, paused: &watch::Receiver<bool>) {
        let mut failures = FailureLog::default();
        let overdue = EmptyRange::new(OVERDUE);
        loop {
            let pause = if is_active(paused) && !overdue.is_empty(self.executions.store()).await {
                next_pause(self.release_overdue().await, &mut failures)
            } else {
                OVERDUE_PAUSES.0
            };
            sleep(pause).await;
        }
    }

    /// Fires a batch of due timers. Returns the time until the next poll.
    pub(crate) async fn release_due(&self, now_ms: u64) -> Result<Duration, Error> {
        let end = timer_key(now_ms + POLL_INTERVAL_MS, "");
        let store = self.executions.store();
        let mut timers = store
            .list_range(TIMERS, (None, end.as_str()), BATCH_LEN)
            .await?;
        let first_ms = timers.first().map(time_of);
        timers.retain(|timer| time_of(timer) <= now_ms);
        if timers.is_empty() {
            let pause = first_ms.map(|at_ms| Duration::from_millis(at_ms - now_ms));
            return Ok(pause.unwrap_or(POLL_INTERVAL));
        }
        self.fire_batch(timers, now_ms).await?;
        Ok(Duration::ZERO)
    }

    /// Fires each function's oldest overdue timers until the queue rejects one. Returns the time until the next poll.
    pub(super) async fn release_overdue(&self) -> Result<Duration, Error> {
        let store = self.executions.store();
        let mut pause = OVERDUE_PAUSES.0;
        let mut after = None::<String>;
        loop {
            let mut timers = store.list_page(OVERDUE, after.as_deref(), 1).await?;
            let Some(prefix) = timers.first().map(function_prefix) else {
                return Ok(pause);
            };
            for _ in 0..OVERDUE_BATCHES_MAX {
                // Batches double, so that a full queue costs few writes.
                let len = BATCH_LEN.min(2 * timers.len());
                if timers.is_empty() || !self.fire_batch(timers, now_ms()).await? {
                    break;
                }
                pause = OVERDUE_PAUSES.1;
                timers = store.list_page(&prefix, None, len).await?;
            }
            after = Some(format!("{prefix}~"));
        }
    }

    /// Leases and fires timers. Returns `false` if another node leased them first, or the queue rejected a delivery.
    async fn fire_batch(&self, timers: Vec<Entry>, now_ms: u64) -> Result<bool, Error> {
        let joining = Box::pin(self.executions.join_due(&*self.node, &self.queue, timers));
        let Some(timers) = joining.await? else {
            return Ok(false);
        };
        let mut lease = Transaction::default();
        let mut firing = Vec::new();
        for timer in timers {
            let Ok(parsed) = timer.decode::<Timer>() else {
                Box::pin(self.repair(timer)).await?;
                continue;
            };
            let leased = timer_key(now_ms + LEASE_MS, name_of(&timer));
            let unchanged = (timer.key.clone(), Precondition::At(timer.revision));
            lease.preconditions.push(unchanged);
            firing.push(self.fire(leased.clone(), parsed));
            let moved = [Write::Delete(timer.key), Write::Put(leased, timer.value)];
            lease.writes.extend(moved);
        }
        if firing.is_empty() {
            return Ok(true);
        }
        // Bypass group commit, where each conflict between nodes would slow down unrelated writes.
        if !self.executions.store().try_commit(lease).await? {
            return Ok(false);
        }
        let mut are_taken = true;
        for is_taken in join_all(firing).await {
            are_taken &= is_taken?;
        }
        Ok(are_taken)
    }

    /// Rebuilds a malformed timer from its execution's record, so that it fires at the next poll. Without such a record,
    /// sets the timer aside.
    async fn repair(&self, timer: Entry) -> Result<(), StoreError> {
        let rebuilt = match name_of(&timer).parse() {
            Ok(id) => self.executions.rebuild_timer(id).await?,
            Err(_) => None,
        };
        let transaction = Transaction {
            preconditions: vec![(timer.key.clone(), Precondition::At(timer.revision))],
            writes: match &rebuilt {
                Some(rebuilt) => vec![Write::Put(timer.key, rebuilt.encode())],
                None => damaged::set_aside(timer).into(),
            },
        };
        self.executions.store().try_commit(transaction).await?;
        Ok(())
    }

    /// Queues the execution of a leased timer, and releases the lease. Returns `false` if the queue rejected it.
    async fn fire(&self, leased: String, timer: Timer) -> Result<bool, Error> {
        let mut transaction = Transaction::default();
        let is_taken = match self.release(&timer).await {
            Ok(FireOutcome::Done) => true,
            // The timer of a damaged record stays leased, so that the job runs once the record is repaired.
            Ok(FireOutcome::Superseded) | Err(Error::Store(StoreError::Damaged { .. })) => {
                return Ok(true);
            }
            Err(error) => return Err(error),
            Ok(FireOutcome::Refused) => {
                let overdue = Write::Put(timer.overdue_key(), timer.encode());
                transaction.writes.push(overdue);
                // If another node has leased the timer since, this write would create a second one.
                let is_own = (leased.clone(), Precondition::Present);
                transaction.preconditions.push(is_own);
                false
            }
        };
        transaction.writes.push(Write::Delete(leased));
        unless_conflict(self.executions.commits.commit(transaction).await)?;
        Ok(is_taken)
    }

    /// Moves a due execution from the store into the queue. This is idempotent.
    async fn release(&self, timer: &Timer) -> Result<FireOutcome, Error> {
        let executions = &self.executions;
        let space = &timer.space;
        let id = timer.id;
        let parked = timer.parked();
        let claimed = executions.change(space, id, Duration::ZERO, |record| {
            // If it has started or ended already, the write only removes the parked delivery.
            record.fencing_token +=
                u32::from(record.parked_bytes.is_some() && record.is_unstarted());
            record.parked_bytes.map(|_| Vec::new())
        });
        let fencing_token = match claimed.await? {
            Some((record, _)) if record.parked_bytes.is_some() => record.fencing_token,
            Some(_) => return Ok(FireOutcome::Done),
            None => {
                let removal = Transaction {
                    preconditions: Vec::new(),
                    writes: parked.deletions(),
                };
                executions.commits.commit(removal).await?;
                return Ok(FireOutcome::Done);
            }
        };
        let stored = parked.load(executions.store()).await?;
        let failure = match stored.and_then(|stored| with_fencing_token(stored, id, fencing_token))
        {
            Some(delivery) => match self.queue.enqueue(vec![delivery]).await {
                Ok(()) => return self.finish_release(timer, fencing_token).await,
                // The cluster has moved to a queue with a lower limit.
                Err(failure) if failure.code == ErrorCode::PayloadTooLarge => failure,
                Err(_) => return Ok(FireOutcome::Refused),
            },
            None => {
                let why = "its payload is missing from the store, or damaged";
                Failure::new(ErrorCode::Internal, Component::Store, Effect::Refused, why)
            }
        };
        // This does nothing if the execution has finished or has a newer token. The sweep sends the notifications.
        executions
            .give_up(space, id, fencing_token, &failure, true)
            .await?;
        Ok(FireOutcome::Done)
    }

    /// Removes the parked delivery, now that the queue has it.
    async fn finish_release(
        &self,
        timer: &Timer,
        fencing_token: u32,
    ) -> Result<FireOutcome, Error> {
        let executions = &self.executions;
        let changed = executions.change(&timer.space, timer.id, Duration::ZERO, |record| {
            let is_own = record.fencing_token == fencing_token && record.parked_bytes.is_some();
            is_own.then(|| record.unpark())
        });
        Ok(match changed.await? {
            Some((record, _)) if record.parked_bytes.is_some() => FireOutcome::Superseded,
            _ => FireOutcome::Done,
        })
    }
}

/// Prepares a parked delivery for the queue. It keeps `not_before`, from which its age counts.
pub(super) fn with_fencing_token(
    parked: Delivery,
    id: ExecutionId,
    fencing_token: u32,
) -> Option<Delivery> {
    let mut submitted: QueuedInvocation = rmp_serde::from_slice(&parked.event).ok()?;
    submitted.fencing_token = fencing_token;
    Some(Delivery {
        id: delivery_id(id, fencing_token),
        event: submitted.encode(),
        accepted_at: clock::now(),
        ..parked
    })
}

fn is_active(paused: &watch::Receiver<bool>) -> bool {
    !*paused.borrow() && clock::is_known()
}

fn time_of(timer: &Entry) -> u64 {
    let time = timer.key.split('/').nth(1);
    time.and_then(|time| time.parse().ok()).unwrap_or_default()
}

fn name_of(timer: &Entry) -> &str {
    timer.key.rsplit('/').next().unwrap_or_default()
}

/// The prefix of the overdue timers of the same function.
fn function_prefix(timer: &Entry) -> String {
    timer.key.split_inclusive('/').take(3).collect()
}

/// Returns the time until the next poll, and logs any failure.
fn next_pause(outcome: Result<Duration, Error>, failures: &mut FailureLog) -> Duration {
    match outcome {
        Ok(pause) => {
            failures.reset(Instant::now());
            pause
        }
        // The store reports its own outage.
        Err(Error::Store(StoreError::Unavailable { .. })) => POLL_INTERVAL,
        Err(error) => {
            if let Some(FailureSummary { times, seconds }) = failures.record(Instant::now()) {
                tracing::warn!(%error, times, seconds, "queueing delayed executions failed, retrying");
            }
            POLL_INTERVAL
        }
    }
}
