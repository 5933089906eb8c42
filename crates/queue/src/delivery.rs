//! The loop that leases deliveries from a queue and hands them to their functions.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use boxed_async::boxed_async;
use protocol::{Effect, Failure, FunctionId, Space};
use support::Backoff;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::backend::{
    Capacity, Delivery, DeliveryGuarantee, LeasedDelivery, Outcome, Permits, Queue, Stats,
    WaitCause,
};

mod attempt;
pub(crate) mod log_throttle;
mod meters;
mod retry;

pub use attempt::Attempt;
use log_throttle::LogThrottle;
pub use meters::Meters;
pub use retry::{Retry, RetryOverride, attempts_exhausted, is_capacity_rejection, is_retryable};

/// The minimum time allowed for closing the queue.
const CLOSE_TIME_MIN: Duration = Duration::from_secs(1);

/// How a successful attempt ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Completion {
    /// The function accepted the event.
    Delivered,
    /// There was nothing to do, for example because the execution had already finished.
    Void,
}

/// Whether a function is accepting deliveries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FunctionState {
    Active,
    /// Deliveries wait in order, and do not expire.
    Paused,
    /// The function was resumed this long ago, which caps the age of its deliveries.
    Resumed(Duration),
}

/// Hands an event, or an invocation, to a function.
#[boxed_async]
pub trait Deliver: Send + Sync + fmt::Debug + 'static {
    /// Makes one attempt and waits for it to finish. Must call [`Attempt::start`] before invoking the function.
    ///
    /// # Errors
    /// Returns the failure of the attempt, which decides whether the delivery is retried. See [`Retry`].
    ///
    /// # Cancel safety
    /// Dropping the future cancels the invocation.
    async fn deliver(&self, attempt: &Attempt<'_>) -> Result<Completion, Failure>;

    /// Waits until the functions are loaded, which [`Deliver::retry_override`] needs.
    ///
    /// # Errors
    /// Returns a capacity rejection if they are not loaded in time.
    async fn ready(&self) -> Result<(), Failure> {
        Ok(())
    }

    /// The settings of the subscription or function that replace those of [`Retry`]. Runs for every delivery, so it must be cheap.
    fn retry_override(&self, _delivery: &Delivery) -> RetryOverride {
        RetryOverride::default()
    }

    /// The state of the function that a delivery calls. Runs twice for every delivery, so it must be cheap.
    fn function_state(&self, _delivery: &Delivery) -> FunctionState {
        FunctionState::Active
    }

    /// The function's limit of concurrent work per group. An attempt does not start if this changes while it waits for
    /// a slot. Runs twice for every delivery, so it must be cheap.
    fn group_limit(&self, _delivery: &Delivery) -> Option<u32> {
        None
    }

    /// How many deliveries a function can run at once. See [`Slots::of`](crate::Slots::of).
    fn slots(&self, _space: &Space, _function_id: &FunctionId) -> Capacity {
        Capacity::Unknown
    }

    /// Records a failed attempt before the delivery is settled. Returns the outcome to settle it with.
    async fn failed(
        &self,
        _leased: &LeasedDelivery,
        _failure: &Failure,
        outcome: Outcome,
    ) -> Outcome {
        outcome
    }

    /// Runs after the queue has stored a delivery as a dead letter, unless the node dies first.
    async fn dead_letter_stored(&self, _delivery: &Delivery) {}
}

/// The parameters of a [`DeliveryLoop`].
#[derive(Debug)]
pub struct Args {
    /// The queue to lease deliveries from.
    pub queue: Arc<dyn Queue>,
    /// Invokes the functions.
    pub deliver: Arc<dyn Deliver>,
    /// The number of [`Permits`].
    pub permits: usize,
    /// How long the queue's leases last.
    pub lease_timeout: Duration,
    /// When a failed delivery is retried.
    pub retry: Retry,
    pub meters: Meters,
}

/// A running loop. Dropping it does not stop its tasks: use [`DeliveryLoop::drain`].
#[derive(Debug)]
pub struct DeliveryLoop {
    shared: Arc<Shared>,
    tasks: TaskTracker,
    /// The task that leases deliveries.
    leasing: JoinHandle<Option<()>>,
    /// Stops the leasing.
    stop: CancellationToken,
    /// Stops the leasing and cancels running deliveries.
    abort: CancellationToken,
}

#[derive(Debug)]
struct Shared {
    args: Args,
    running: Running,
    warnings: Warnings,
    /// Whether no attempt may start.
    paused: watch::Sender<bool>,
}

/// A throttle for each warning, so that a frequent one does not hide another.
#[derive(Debug, Default)]
struct Warnings {
    leasing: LogThrottle,
    settling: LogThrottle,
    giving_up: LogThrottle,
}

/// Counts the deliveries that run.
#[derive(Debug, Default)]
struct Running {
    count: AtomicUsize,
    ended: Notify,
}

/// The result of an attempt.
struct AttemptEnd {
    /// How the attempt ended.
    outcome: Outcome,
    /// The outcome that [`Deliver::failed`] chose to settle the delivery with.
    settled: Outcome,
}

/// Counts one delivery as running until it is dropped.
struct Permit(Arc<Shared>);

impl DeliveryLoop {
    /// Starts the loop.
    ///
    /// # Panics
    /// Panics outside a tokio runtime.
    pub fn start(args: Args) -> Self {
        let shared = Arc::new(Shared {
            args,
            running: Running::default(),
            warnings: Warnings::default(),
            paused: watch::Sender::new(false),
        });
        let tasks = TaskTracker::new();
        let abort = CancellationToken::new();
        let stop = abort.child_token();
        let leasing = lease_deliveries(
            Arc::clone(&shared),
            tasks.clone(),
            abort.clone(),
            stop.clone(),
        );
        let leasing = tasks.spawn(abort.clone().run_until_cancelled_owned(leasing));
        Self {
            shared,
            tasks,
            leasing,
            stop,
            abort,
        }
    }

    /// Stops starting attempts until [`DeliveryLoop::drain`]. Running attempts continue, and those waiting for a slot
    /// return to the queue.
    pub fn pause(&self) {
        self.shared.set_paused(true);
        self.shared.args.queue.pause();
    }

    /// Prepares [`DeliveryLoop::drain`] while callers still enqueue. Pauses a durable queue, which keeps its
    /// deliveries, and resumes one that would lose them.
    pub fn begin_drain(&self) {
        match self.shared.args.queue.guarantee() {
            DeliveryGuarantee::AtLeastOnce => self.pause(),
            DeliveryGuarantee::AtMostOnce => self.shared.set_paused(false),
        }
    }

    /// Stops the loop, and returns what remains in the queue. Callers must have stopped enqueueing.
    ///
    /// Waits for running deliveries until the deadline, then cancels them. If the queue is not durable, waiting
    /// deliveries are delivered too.
    pub async fn drain(self, deadline: Instant) -> Stats {
        let queue = &self.shared.args.queue;
        let guarantee = queue.guarantee();
        self.shared
            .set_paused(guarantee == DeliveryGuarantee::AtLeastOnce);
        if guarantee == DeliveryGuarantee::AtLeastOnce {
            self.stop.cancel();
            // Deliveries that are being leased still get their tasks, so that no lease is left without a task. The deadline cancels them.
            let _ = tokio::time::timeout_at(deadline, self.leasing).await;
        }
        let is_drained = || match guarantee {
            DeliveryGuarantee::AtMostOnce => {
                let stats = queue.stats();
                stats.waiting + stats.leased == 0
            }
            DeliveryGuarantee::AtLeastOnce => {
                self.shared.running.count.load(Ordering::Acquire) == 0
            }
        };
        let mut backoff = Backoff::capped(Duration::from_millis(2), Duration::from_millis(100));
        while !is_drained() && Instant::now() < deadline {
            tokio::time::sleep_until(deadline.min(Instant::now() + backoff.next_pause())).await;
        }
        self.abort.cancel();
        self.tasks.close();
        self.tasks.wait().await;
        let left = queue.stats();
        self.shared.count_lost(left.waiting + left.leased);
        // Even past the deadline, the queue gets some time to store what happened to its deliveries.
        queue
            .close(deadline.max(Instant::now() + CLOSE_TIME_MIN))
            .await;
        left
    }
}

/// Leases deliveries whenever some are due and permits are free, and starts a task for each.
async fn lease_deliveries(
    shared: Arc<Shared>,
    tasks: TaskTracker,
    abort: CancellationToken,
    stop: CancellationToken,
) {
    let Args { queue, deliver, .. } = &shared.args;
    let slots = |space: &Space, function_id: &FunctionId| deliver.slots(space, function_id);
    while !stop.is_cancelled() {
        let permits = shared.permits();
        // Ask the queue even without free permits, because that tells a shared queue to hand deliveries over to other
        // nodes.
        let leased = queue.lease_with(permits, &slots).await;
        let leased = leased.unwrap_or_else(|error| {
            shared
                .warnings
                .leasing
                .warn(|more| tracing::warn!(%error, more, "leasing deliveries failed"));
            Vec::new()
        });
        let has_none = leased.is_empty();
        if !has_none {
            fault_point!("loop.leased");
        }
        for leased in leased {
            let permit = Permit::take(&shared);
            let attempt = attempt(Arc::clone(&shared), leased, permit);
            tasks.spawn(abort.clone().run_until_cancelled_owned(attempt));
        }
        if !has_none {
            // More deliveries may be due, since functions at their share of permits were skipped.
            continue;
        }
        tokio::select! {
            () = stop.cancelled() => {}
            // Even without a free permit, new work may take a borrowed one, or need none.
            () = queue.ready(), if permits.total > 0 => {}
            () = shared.running.ended.notified() => {}
        }
    }
}

/// Makes one attempt, and settles the delivery.
async fn attempt(shared: Arc<Shared>, leased: LeasedDelivery, permit: Permit) {
    let Args {
        queue,
        deliver,
        meters,
        ..
    } = &shared.args;
    let Some(AttemptEnd { outcome, settled }) = shared.deliver_under_lease(&leased).await else {
        shared.count_lost(1);
        return;
    };
    meters.count_first_attempt(&leased, &outcome);
    let counter = meters.ended(&outcome).clone();
    let is_dead_letter = matches!(settled, Outcome::DeadLetter { .. });
    fault_point!("loop.ended");
    match queue.settle(&leased.lease, settled).await {
        Ok(()) => {
            fault_point!("loop.settled");
            counter.increment(1);
            if is_dead_letter {
                deliver.dead_letter_stored(&leased.delivery).await;
            }
        }
        Err(error) => {
            shared.count_lost(1);
            shared
                .warnings
                .settling
                .warn(|more| tracing::warn!(%error, more, "settling a delivery failed"));
        }
    }
    drop(permit);
}

impl Shared {
    fn permits(&self) -> Permits {
        let total = if *self.paused.borrow() {
            0
        } else {
            self.args.permits
        };
        let running = self.running.count.load(Ordering::Acquire);
        Permits {
            free: total.saturating_sub(running),
            total,
        }
    }

    fn set_paused(&self, is_paused: bool) {
        self.paused.send_replace(is_paused);
        self.running.ended.notify_one();
    }

    /// Makes an attempt, and decides what happens to the delivery.
    async fn deliver(&self, leased: &LeasedDelivery) -> AttemptEnd {
        let Args { queue, deliver, .. } = &self.args;
        fault_point!("loop.begun");
        let readiness = deliver.ready().await;
        let state = deliver.function_state(&leased.delivery);
        if state == FunctionState::Paused && !leased.handling.is_overflow {
            return AttemptEnd::held();
        }
        let retry = self.retry(leased, state);
        let attempt = Attempt::new(
            &**queue,
            leased,
            retry.attempts_max(),
            self.paused.subscribe(),
        )
        .made_by(&**deliver);
        let (failure, outcome) = if let Err(failure) = readiness {
            (
                failure.clone(),
                self.classify_failure(leased, &retry, failure),
            )
        } else if let Some(reason) = self.exhausted_reason(leased, &retry) {
            (reason.clone(), self.give_up(leased, reason))
        } else {
            let delivered = tokio::select! {
                biased;
                delivered = deliver.deliver(&attempt) => delivered,
                failure = attempt.interrupted() => Err(failure),
            };
            match delivered {
                Ok(completion) => return completion.into(),
                Err(failure) => (
                    failure.clone(),
                    self.classify_failure(leased, &retry, failure),
                ),
            }
        };
        fault_point!("loop.failed");
        let mut settled = deliver.failed(leased, &failure, outcome.clone()).await;
        if let Outcome::Retry { counts, .. } = &mut settled {
            // An attempt that may have run counts even if its end could not be recorded.
            *counts |= attempt.is_started() && failure.effect != Effect::Refused;
        }
        AttemptEnd { outcome, settled }
    }

    /// Makes an attempt, and extends its lease meanwhile. When the lease is lost, this cancels the attempt and returns `None`, as
    /// another one may be running.
    async fn deliver_under_lease(&self, leased: &LeasedDelivery) -> Option<AttemptEnd> {
        let queue = &self.args.queue;
        let mut delivering = std::pin::pin!(self.deliver(leased));
        let pause = self.args.lease_timeout / 3;
        let mut extension = tokio::time::interval_at(Instant::now() + pause, pause);
        extension.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                end = &mut delivering => return Some(end),
                _ = extension.tick() => {
                    if let Err(error) = queue.extend(&leased.lease).await {
                        tracing::warn!(%error, "delivery cancelled: its lease was lost");
                        return None;
                    }
                }
            }
        }
    }

    /// Counts deliveries whose outcome is unknown, unless the queue repeats them.
    fn count_lost(&self, count: usize) {
        let Args { queue, meters, .. } = &self.args;
        if queue.guarantee() == DeliveryGuarantee::AtMostOnce {
            meters.lost.increment(count as u64);
        }
    }
}

impl AttemptEnd {
    /// The outcome for a paused function. The lane leases its first delivery again within a second.
    fn held() -> Self {
        let outcome = Outcome::Wait {
            at_least: Duration::ZERO,
            cause: WaitCause::Busy,
        };
        Self {
            settled: outcome.clone(),
            outcome,
        }
    }
}

impl From<Completion> for AttemptEnd {
    fn from(completion: Completion) -> Self {
        let outcome = match completion {
            Completion::Delivered => Outcome::Delivered,
            Completion::Void => Outcome::Void,
        };
        Self {
            settled: outcome.clone(),
            outcome,
        }
    }
}

impl Permit {
    fn take(shared: &Arc<Shared>) -> Self {
        shared.running.count.fetch_add(1, Ordering::AcqRel);
        Self(Arc::clone(shared))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.running.count.fetch_sub(1, Ordering::AcqRel);
        self.0.running.ended.notify_one();
    }
}

#[cfg(test)]
mod tests;
