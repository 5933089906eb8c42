//! Runs of a `stdio` function: one instance each, never warm, as many at once as `max` and the node's budget allow.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};

use parking_lot::Mutex;
use protocol::InstanceKey;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::budget::{Budget, Reservation};
use super::pool::{PoolStatus, WaitError};
use super::pool_checks::PoolChecks;
use super::wait_queue::{SlotUse, Ticket, WaitLimit, WaitQueue, Waiter};

type Grant = Result<SlotUse, WaitError>;

/// The runs of one instance key.
#[derive(Debug)]
pub struct Runs {
    key: InstanceKey,
    memory_mb: u32,
    budget: Budget,
    pool_checks: PoolChecks,
    slots: Mutex<Slots>,
    is_closed: watch::Sender<bool>,
    running: AtomicU32,
    waiting: AtomicUsize,
    /// Waiting invocations that have a slot, but no share of the node's budget yet.
    without_budget: AtomicUsize,
    /// Whether an invocation has requested a check since the last sweep, which makes the pool active.
    is_check_requested: AtomicBool,
}

/// One slot for each run that `max` allows.
#[derive(Debug)]
struct Slots {
    max: u32,
    /// Exceeds `max` if that was lowered while the slots were in use.
    taken: u32,
    /// A send cannot fail, because an invocation leaves the queue before it drops its receiver.
    waiters: WaitQueue<oneshot::Sender<Grant>>,
}

/// A place in the queue, and later a slot. Dropping it gives up either.
#[derive(Debug)]
struct Claim {
    runs: Arc<Runs>,
    ticket: Ticket,
    receiver: oneshot::Receiver<Grant>,
    slot_use: Option<SlotUse>,
    is_finished: bool,
}

/// A permit for one run. Dropping it without `finish` means that the caller has left.
#[derive(Debug)]
pub struct RunPermit {
    // Declared first, so that the next run finds the memory free.
    _reservation: Reservation,
    claim: Claim,
}

/// Counts one waiting invocation until it is dropped.
struct WaiterGuard<'a>(&'a AtomicUsize);

impl<'a> WaiterGuard<'a> {
    fn count(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::AcqRel);
        Self(count)
    }
}

impl Runs {
    pub(crate) fn new(
        key: InstanceKey,
        memory_mb: u32,
        max: u32,
        wait_limit: WaitLimit,
        budget: Budget,
        pool_checks: PoolChecks,
    ) -> Arc<Self> {
        Arc::new(Self {
            key,
            memory_mb,
            budget,
            pool_checks,
            slots: Mutex::new(Slots {
                max,
                taken: 0,
                waiters: WaitQueue::new(wait_limit),
            }),
            is_closed: watch::Sender::new(false),
            running: AtomicU32::new(0),
            waiting: AtomicUsize::new(0),
            without_budget: AtomicUsize::new(0),
            is_check_requested: AtomicBool::new(false),
        })
    }

    /// Waits for the right to run once.
    ///
    /// # Errors
    /// [`WaitError`]; nothing ran.
    ///
    /// # Cancel safety
    /// Dropping the future gives up the place in the queue.
    pub(crate) async fn permit(
        self: &Arc<Self>,
        waiter: Waiter,
        until: Instant,
    ) -> Result<RunPermit, WaitError> {
        let _waiting = WaiterGuard::count(&self.waiting);
        if !self.is_check_requested.swap(true, Ordering::AcqRel) {
            self.pool_checks.request(self.key);
        }
        let mut is_closed = self.is_closed.subscribe();
        let granted = async {
            tokio::select! {
                biased;
                // Waiting invocations look the function up again. The sender lives in `self`, so the wait cannot fail.
                _ = is_closed.wait_for(|is_closed| *is_closed) => Err(WaitError::Closed),
                granted = self.granted(waiter) => granted,
            }
        };
        let (claim, reservation) = tokio::time::timeout_at(until, granted)
            .await
            .map_err(|_| WaitError::TimedOut)??;
        self.running.fetch_add(1, Ordering::AcqRel);
        Ok(RunPermit {
            _reservation: reservation,
            claim,
        })
    }

    async fn granted(self: &Arc<Self>, waiter: Waiter) -> Result<(Claim, Reservation), WaitError> {
        let mut claim = self.join(waiter);
        let grant = (&mut claim.receiver).await;
        claim.slot_use = Some(grant.unwrap_or(Err(WaitError::Closed))?);
        if let Some(reservation) = self.budget.reserve_for(self.key, self.memory_mb) {
            return Ok((claim, reservation));
        }
        let _without_budget = WaiterGuard::count(&self.without_budget);
        loop {
            let freed = self.budget.freed();
            if let Some(reservation) = self.budget.reserve_for(self.key, self.memory_mb) {
                return Ok((claim, reservation));
            }
            // Ask the executor to evict idle instances of other functions.
            self.pool_checks.request(self.key);
            freed.await;
        }
    }

    fn join(self: &Arc<Self>, waiter: Waiter) -> Claim {
        let (sender, receiver) = oneshot::channel();
        let now = Instant::now();
        let mut slots = self.slots.lock();
        let limit = slots.waiters.limit();
        let ticket = slots.waiters.push(waiter, sender, now, |rejected| {
            let _ = rejected.send(Err(WaitError::Full(limit)));
        });
        slots.grant(now);
        drop(slots);
        Claim {
            runs: Arc::clone(self),
            ticket,
            receiver,
            slot_use: None,
            is_finished: false,
        }
    }

    /// How many more runs may begin now.
    pub fn free(&self) -> u32 {
        let slots = self.slots.lock();
        slots.max.saturating_sub(slots.taken)
    }

    /// Runs under way.
    pub fn running(&self) -> u32 {
        self.running.load(Ordering::Acquire)
    }

    /// Invocations that wait for a permit.
    pub fn waiting(&self) -> usize {
        self.waiting.load(Ordering::Acquire)
    }

    /// The runs as if they were a pool of instances with one slot each.
    pub(crate) fn status(&self) -> PoolStatus {
        let running = self.running();
        PoolStatus {
            busy: running,
            open: running,
            up: running,
            working: running,
            waiters: self.waiting(),
            waiting_calls: self.slots.lock().waiters.calls_len(),
            ..PoolStatus::default()
        }
    }

    /// The limit that keeps further calls from waiting, if any does.
    pub(crate) fn reached_limit(&self) -> Option<WaitLimit> {
        let slots = self.slots.lock();
        let queue = &slots.waiters;
        queue.is_full(Instant::now()).then(|| queue.limit())
    }

    pub(crate) fn needs_room(&self) -> bool {
        self.without_budget.load(Ordering::Acquire) > 0
            && !self.budget.has_room(self.key, self.memory_mb)
    }

    /// Makes the next invocation request a check. Earlier invocations are then visible in [`Runs::waiting`] or
    /// [`Runs::running`].
    pub(crate) fn clear_check_request(&self) {
        self.is_check_requested.swap(false, Ordering::AcqRel);
    }

    /// Applies a changed `max`.
    pub(crate) fn set_max(&self, max: u32) {
        let mut slots = self.slots.lock();
        slots.max = max;
        slots.grant(Instant::now());
    }

    /// Rejects further runs, because the function was replaced or deleted.
    pub(crate) fn close(&self) {
        self.is_closed.send_replace(true);
    }

    /// Accepts runs again after the record was restored.
    pub(crate) fn reopen(&self) {
        self.is_closed.send_replace(false);
    }

    pub(crate) fn is_closed(&self) -> bool {
        *self.is_closed.borrow()
    }
}

impl Slots {
    fn grant(&mut self, now: Instant) {
        while self.taken < self.max
            && let Some((waiter, slot_use)) = self.waiters.pop(now)
        {
            self.taken += 1;
            let _ = waiter.send(Ok(slot_use));
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let now = Instant::now();
        let mut slots = self.runs.slots.lock();
        slots.waiters.abandon(self.ticket, now);
        let unread = self.receiver.try_recv().ok().and_then(Result::ok);
        if let Some(slot_use) = self.slot_use.or(unread) {
            let max = slots.max;
            slots.waiters.finish(slot_use, !self.is_finished, max, now);
            slots.taken -= 1;
            slots.grant(now);
        }
    }
}

impl RunPermit {
    /// Returns the permit after its run.
    pub(crate) fn finish(mut self) {
        self.claim.is_finished = true;
    }
}

impl Drop for RunPermit {
    fn drop(&mut self) {
        self.claim.runs.running.fetch_sub(1, Ordering::AcqRel);
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests;
