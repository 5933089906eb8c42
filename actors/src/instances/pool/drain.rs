//! Takes instances, or the whole pool, out of service.

use protocol::InstanceId;
use tokio::time::Instant;

use super::{Pool, PooledInstance, PooledInstanceState, WaitError};
use crate::instances::budget::Reservation;
use crate::instances::stop_reason::StopReason;

/// Asks for whichever instances become idle first. The executor cannot pick them, because waiting calls take a free slot at once.
#[derive(Debug, Clone, Copy)]
pub(super) struct DrainRequest {
    count: u32,
    reason: StopReason,
    until: Instant,
}

impl DrainRequest {
    /// Drains an instance that has just returned a slot, if it is idle and the request still needs one.
    pub(super) fn apply(&mut self, instance: &mut PooledInstance, now: Instant) {
        let is_idle = instance.state == PooledInstanceState::Open && instance.busy == 0;
        if is_idle && self.count > 0 && now < self.until {
            self.count -= 1;
            instance.drain(self.reason);
        }
    }
}

impl Pool {
    /// Drains an instance if it is open and idle, and returns whether it did.
    pub(crate) fn drain_if_idle(&self, id: &InstanceId, reason: StopReason) -> bool {
        let mut slots = self.slots.lock();
        let idle = |instance: &&mut PooledInstance| {
            instance.id == *id
                && instance.users() == 0
                && instance.state == PooledInstanceState::Open
        };
        match slots.instances.iter_mut().find(idle) {
            Some(instance) => {
                instance.drain(reason);
                true
            }
            None => false,
        }
    }

    /// Drains an instance, which accepts no more calls and stops when the running ones have finished. Returns whether
    /// it was not draining already.
    pub(crate) fn drain(&self, id: &InstanceId, reason: StopReason) -> bool {
        let mut slots = self.slots.lock();
        let mut instances = slots.instances.iter_mut();
        let Some(instance) = instances.find(|instance| instance.id == *id) else {
            return false;
        };
        let was_draining = instance.state == PooledInstanceState::Draining;
        instance.drain(reason);
        !was_draining
    }

    /// Drains the next `count` instances that finish their calls, unless `until` passes first. Returns whether the request is new.
    pub(crate) fn drain_next_idle(&self, count: u32, reason: StopReason, until: Instant) -> bool {
        let request = DrainRequest {
            count,
            reason,
            until,
        };
        let earlier = self.slots.lock().drain_request.replace(request);
        earlier.is_none_or(|earlier| earlier.count == 0 || earlier.until <= Instant::now())
    }

    /// Drains all instances.
    pub(crate) fn drain_all(&self, reason: StopReason) {
        for instance in &mut self.slots.lock().instances {
            instance.drain(reason);
        }
    }

    /// Drains all instances because peers serve the function now, and lets waiting invocations choose a node again.
    pub(crate) fn hand_over(&self, reason: StopReason) {
        self.drain_all(reason);
        self.slots.lock().end_waits(&WaitError::Closed);
    }

    /// Removes an instance, even a busy one, and returns its share of the budget.
    pub(crate) fn remove(&self, id: &InstanceId) -> Option<Reservation> {
        let mut slots = self.slots.lock();
        let index = slots
            .instances
            .iter()
            .position(|instance| instance.id == *id)?;
        let instance = slots.instances.remove(index);
        instance.invoke.close_abandoned_calls();
        slots.isolation.note_crash(id, instance.busy);
        slots.busy = slots.busy.saturating_sub(instance.busy);
        self.journal.close(&instance.entry);
        Some(instance.reservation)
    }

    /// Closes the pool. Waiting invocations look the function up again, and instances drain.
    pub(crate) fn close(&self) {
        let mut slots = self.slots.lock();
        slots.is_closed = true;
        for instance in &mut slots.instances {
            instance.state = PooledInstanceState::Draining;
        }
        slots.end_waits(&WaitError::Closed);
    }

    /// Whether the function was replaced or deleted.
    pub(crate) fn is_closed(&self) -> bool {
        self.slots.lock().is_closed
    }

    /// Reopens the pool after its record was restored. Draining instances continue to drain.
    pub(crate) fn reopen(&self) {
        self.slots.lock().is_closed = false;
    }
}
