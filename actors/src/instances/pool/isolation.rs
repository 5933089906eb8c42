//! Gives a job an instance to itself, because it may be the one that crashed an instance under other calls.
//!
//! Such jobs have their own queue, so that they do not hold up the calls that fit beside others.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use protocol::InstanceId;
use tokio::time::Instant;

use super::{Checkout, Pool, PooledInstanceState, Queue, Slots, WaitError};
use crate::instances::wait_queue::{WaitLimit, Waiter};

/// How long other calls have priority before an instance is emptied for the next job.
const RESERVE_AFTER: Duration = Duration::from_secs(1);

/// How many crashes are remembered. The calls of a crashed instance all fail within moments.
const CRASHES_MAX: usize = 16;

#[derive(Debug)]
pub(super) struct Isolation {
    pub(super) waiters: Queue,
    /// When the last isolated job finished.
    pub(super) finished_at: Option<Instant>,
    /// The instances that recently failed while they ran several calls, and when.
    shared_crashes: VecDeque<(InstanceId, Instant)>,
}

/// Which calls an instance accepts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Tenancy {
    #[default]
    Shared,
    /// The instance finishes its calls, and then runs an isolated job.
    Reserved,
    /// The instance runs an isolated job.
    Exclusive,
}

impl Isolation {
    pub(super) fn new(wait_limit: WaitLimit) -> Self {
        Self {
            waiters: Queue::new(wait_limit),
            finished_at: None,
            shared_crashes: VecDeque::new(),
        }
    }

    /// Records that an instance failed while it ran `busy` calls.
    pub(super) fn note_crash(&mut self, id: &InstanceId, busy: u32) {
        if busy > 1 {
            self.shared_crashes.retain(|(other, _)| other != id);
            self.shared_crashes.truncate(CRASHES_MAX - 1);
            self.shared_crashes.push_front((id.clone(), Instant::now()));
        }
    }
}

impl Pool {
    /// Like [`Pool::checkout_for`], but waits for an idle instance, which then takes no other call.
    pub(crate) async fn checkout_isolated(
        self: &Arc<Self>,
        waiter: Waiter,
        until: Instant,
    ) -> Result<Checkout, WaitError> {
        let place = {
            let mut slots = self.slots.lock();
            if slots.is_closed {
                return Err(WaitError::Closed);
            }
            let place = self.join(&mut slots, |slots| &mut slots.isolation.waiters, waiter);
            self.grant(&mut slots, None);
            place
        };
        place.wait(until).await
    }

    /// Gives idle instances to the waiting jobs. If a backlog leaves none idle, reserves one.
    pub(super) fn grant_isolated(self: &Arc<Self>, slots: &mut Slots) {
        let now = Instant::now();
        while !slots.isolation.waiters.is_empty()
            && let Some(index) = slots.claim_idle(self.concurrency, now)
            && let Some(waiter) = slots.isolation.waiters.pop_job()
        {
            let checkout = self.take_at(slots, index);
            slots.instances[index].tenancy = Tenancy::Exclusive;
            let _ = waiter.send(Ok(Box::new(checkout)));
        }
        slots.update_reservation(now);
    }
}

impl Checkout {
    /// Records that the instance failed during this call, and returns whether it ran other calls too.
    pub(crate) fn note_crash(&self) -> bool {
        let mut slots = self.pool.slots.lock();
        let busy = slots.find(&self.id).map_or(0, |instance| instance.busy);
        slots.isolation.note_crash(&self.id, busy);
        // A server can outlive the crash of its worker process. That crash says nothing about later calls.
        (slots.isolation.shared_crashes.iter())
            .any(|(id, at)| *id == self.id && self.sent_at.is_some_and(|sent_at| sent_at < *at))
    }
}

impl Slots {
    /// Finds an open instance without calls, and claims it if it is frozen.
    fn claim_idle(&mut self, concurrency: u32, now: Instant) -> Option<usize> {
        self.instances.iter_mut().position(|instance| {
            instance.state == PooledInstanceState::Open
                && instance.used(Duration::ZERO) == 0
                && instance.invoke.abandoned_calls() < concurrency
                && instance.inherited.is_none()
                && instance.marks.stuck_calls == 0
                && instance
                    .probation
                    .paused_until()
                    .is_none_or(|until| now >= until)
                && (instance.frozen.is_none() || instance.claim())
        })
    }

    /// Keeps one instance for the waiting jobs, unless one of them is running or a new instance is on its way.
    fn update_reservation(&mut self, now: Instant) {
        let Some(since) = self.isolation.waiters.waited_since() else {
            for instance in &mut self.instances {
                if instance.tenancy == Tenancy::Reserved {
                    instance.tenancy = Tenancy::Shared;
                }
            }
            return;
        };
        let since = self
            .isolation
            .finished_at
            .map_or(since, |time| time.max(since));
        let mut open: Vec<_> = (self.instances.iter_mut())
            .filter(|instance| instance.state == PooledInstanceState::Open)
            .collect();
        if now >= since + RESERVE_AFTER
            && self.starting == 0
            && open
                .iter()
                .all(|instance| instance.tenancy == Tenancy::Shared)
            && let Some(instance) = open.iter_mut().min_by_key(|instance| instance.busy)
        {
            instance.tenancy = Tenancy::Reserved;
        }
    }
}
