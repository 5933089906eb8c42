//! Lets invocations wait for a slot. [`WaitQueue`] decides their order.

use std::sync::Arc;
use std::time::Duration;

use protocol::{Failure, Phases};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::{Checkout, Pool, PooledInstanceState, Slots};
use crate::instances::wait_queue::{Ticket, WaitLimit, WaitQueue, Waiter};

/// A start that has not begun by then probably lacks memory.
const START_BEGINS_WITHIN: Duration = Duration::from_secs(1);

type Grant = Result<Box<Checkout>, WaitError>;

/// A send cannot fail, because an invocation leaves its queue before it drops its receiver.
pub(super) type Queue = WaitQueue<oneshot::Sender<Grant>>;

/// Why a wait ended without a slot.
#[derive(Debug, Clone, PartialEq)]
pub enum WaitError {
    /// The queue has reached this limit.
    Full(WaitLimit),
    /// No slot became free in time.
    TimedOut,
    /// No instance was ready in time, and no start has failed.
    NotStarted,
    /// Another node has a free slot: route the invocation again.
    Moved,
    /// The function was replaced or deleted: look it up again.
    Closed,
    /// No instance is available, and the last start failed.
    Failed(Failure),
}

/// The slots of the other nodes on which at least one is free.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SlotsElsewhere {
    pub(crate) free: u32,
    pub(crate) total: u32,
}

/// A place in a queue. Dropping it leaves the queue, and passes on a slot that was granted meanwhile.
pub(super) struct Place<'a> {
    pool: &'a Pool,
    queue: fn(&mut Slots) -> &mut Queue,
    ticket: Ticket,
    receiver: oneshot::Receiver<Grant>,
}

impl Pool {
    /// Like `checkout_for`, for a call that can run only on this node.
    ///
    /// # Errors
    /// [`WaitError`]; nothing ran.
    pub async fn checkout(self: &Arc<Self>, until: Instant) -> Result<Checkout, WaitError> {
        let waiter = Waiter::local_call(Instant::now());
        self.checkout_for(waiter, until).await
    }

    /// Takes a slot, or queues for one and asks the executor to check the pool.
    ///
    /// # Errors
    /// [`WaitError`]; nothing ran.
    ///
    /// # Cancel safety
    /// Dropping the future gives up the place in the queue; a slot that was granted meanwhile is passed on.
    pub(crate) async fn checkout_for(
        self: &Arc<Self>,
        waiter: Waiter,
        until: Instant,
    ) -> Result<Checkout, WaitError> {
        let place = {
            let mut slots = self.slots.lock();
            if slots.is_closed {
                return Err(WaitError::Closed);
            }
            if self.is_queue_empty(&mut slots)
                && let Some(checkout) = self.take(&mut slots)
            {
                slots.note_need();
                return Ok(checkout);
            }
            let place = self.join(&mut slots, |slots| &mut slots.waiters, waiter);
            // The queue may have kept a slot for a new call.
            self.grant_shared(&mut slots, None);
            place
        };
        place.wait(until).await
    }

    /// When the oldest waiting invocation began to wait here.
    pub(crate) fn waited_since(&self) -> Option<Instant> {
        let slots = self.slots.lock();
        let oldest = slots.queues().map(Queue::waited_since);
        oldest.into_iter().flatten().min()
    }

    /// How long it takes for as many invocations to arrive as are waiting.
    pub(crate) fn arrival_time(&self, now: Instant) -> Duration {
        let slots = self.slots.lock();
        let [shared, isolated] = slots.queues().map(|queue| queue.arrival_time(now));
        shared.max(isolated)
    }

    /// The limit that keeps further calls from waiting, if any does.
    pub(crate) fn reached_limit(&self) -> Option<WaitLimit> {
        let slots = self.slots.lock();
        let queue = &slots.waiters;
        queue.is_full(Instant::now()).then(|| queue.limit())
    }

    /// Sends waiting invocations to nodes with free slots. Those nodes have no queue, so they get their share of this one, by
    /// their number of slots. Moving only one for each free slot would take many rounds of gossip.
    pub(crate) fn move_waiters(&self, elsewhere: SlotsElsewhere) {
        let now = Instant::now();
        let mut slots = self.slots.lock();
        let serving = slots.instances.iter().filter(|instance| {
            instance.state == PooledInstanceState::Open
                && instance.probation.paused_until().is_none()
        });
        let here = serving.count() * self.concurrency as usize;
        // Calls stay until the start of the first instance has begun. It continues, and serves later calls.
        let is_start_expected = here == 0
            && slots.starting == 0
            && (slots.waiters.waited_since())
                .is_some_and(|since| now < since + START_BEGINS_WITHIN);
        if elsewhere.free == 0 || is_start_expected {
            return;
        }
        let there = elsewhere.total.max(elsewhere.free) as usize;
        let share = slots.waiters.len() * there / (there + here);
        let count = share.max(elsewhere.free as usize);
        for waiter in slots.waiters.take_movable(count, now) {
            let _ = waiter.send(Err(WaitError::Moved));
        }
    }

    /// Fails all waiting invocations.
    pub(crate) fn fail_waiters(&self, failure: &Failure) {
        let error = WaitError::Failed(failure.clone());
        self.slots.lock().end_waits(&error);
    }

    /// The place must not be dropped while the pool is locked.
    pub(super) fn join(
        &self,
        slots: &mut Slots,
        queue: fn(&mut Slots) -> &mut Queue,
        waiter: Waiter,
    ) -> Place<'_> {
        let (sender, receiver) = oneshot::channel();
        let full = WaitError::Full(slots.waiters.limit());
        let error = slots.start_failure().map_or(full, WaitError::Failed);
        let ticket = queue(slots).push(waiter, sender, Instant::now(), |rejected| {
            let _ = rejected.send(Err(error.clone()));
        });
        slots.note_need();
        Place {
            pool: self,
            queue,
            ticket,
            receiver,
        }
    }

    /// Gives free slots to waiting invocations; `start_phases` are the phases of the start that they waited for.
    pub(super) fn grant_shared(self: &Arc<Self>, slots: &mut Slots, start_phases: Option<&Phases>) {
        let now = Instant::now();
        while slots.waiters.wants_slot(now)
            && let Some(mut checkout) = self.take(slots)
        {
            let next = slots.waiters.pop(now);
            let (waiter, slot_use) = next.expect("the queue is not empty");
            checkout.start_phases = start_phases.copied().map(Box::new);
            checkout.slot_use = Some(slot_use);
            let _ = waiter.send(Ok(Box::new(checkout)));
        }
    }
}

impl Place<'_> {
    pub(super) async fn wait(mut self, until: Instant) -> Result<Checkout, WaitError> {
        self.pool.request_check();
        match timeout_at(until, &mut self.receiver).await {
            Ok(Ok(grant)) => grant.map(|checkout| *checkout),
            Ok(Err(_)) => Err(WaitError::Closed),
            Err(_) => Err(self.pool.slots.lock().timeout_error()),
        }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut slots = self.pool.slots.lock();
        (self.queue)(&mut slots).abandon(self.ticket, Instant::now());
    }
}

impl Slots {
    /// Ends all waits with the same error.
    pub(super) fn end_waits(&mut self, error: &WaitError) {
        for queue in [&mut self.waiters, &mut self.isolation.waiters] {
            for waiter in queue.take_all() {
                let _ = waiter.send(Err(error.clone()));
            }
        }
    }

    fn queues(&self) -> [&Queue; 2] {
        [&self.waiters, &self.isolation.waiters]
    }

    /// The error for a wait that timed out.
    fn timeout_error(&self) -> WaitError {
        match (self.has_open(), &self.start_failure) {
            (true, _) => WaitError::TimedOut,
            (false, Some(failure)) => WaitError::Failed(failure.clone()),
            (false, None) => WaitError::NotStarted,
        }
    }
}
