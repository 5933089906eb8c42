//! A slot in use, for one invocation.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use protocol::invocation::StartKind;
use protocol::{Deadline, InstanceId, Phases};
use providers::Invoke;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::freeze::Thaw;
use super::{Pool, PooledInstanceState};
use crate::instances::journal::Entry;
use crate::instances::wait_queue::SlotUse;

/// A slot in use. If it is dropped without [`Checkout::finish`] after the payload was handed over, its instance is recycled, which
/// stops the call. [`Checkout::keep_instance_on_drop`] changes that.
pub struct Checkout {
    pub(super) pool: Arc<Pool>,
    pub(super) id: InstanceId,
    pub(super) invoke: Arc<dyn Invoke>,
    pub(super) entry: Entry,
    /// Set if the instance must be thawed before it receives the payload.
    pub(super) thaw: Option<Arc<Thaw>>,
    /// How long the start took, when the caller waited for it.
    pub(super) start_phases: Option<Box<Phases>>,
    /// When the payload was handed over.
    pub(super) sent_at: Option<Instant>,
    /// Whether the instance responded with a 5xx; `None` if it has not responded.
    pub(super) is_server_error: Option<bool>,
    /// Set for a job, and for a call that waited.
    pub(super) slot_use: Option<SlotUse>,
    pub(super) has_caller_left: bool,
    /// Whether the call timed out or was cancelled, so that the instance may still be running it.
    pub(super) is_stuck: bool,
    pub(super) is_returned: bool,
    pub(super) on_drop: OnDrop,
}

/// What happens to the instance when a slot is dropped during its call.
#[derive(Debug, Clone, Copy)]
pub(super) enum OnDrop {
    Recycle,
    /// Keep the instance, unless this deadline has passed.
    Keep(Option<Deadline>),
}

impl Checkout {
    pub fn instance_id(&self) -> &InstanceId {
        &self.id
    }

    /// Calls the instance.
    pub fn invoke(&self) -> &Arc<dyn Invoke> {
        &self.invoke
    }

    /// Whether the caller waited for this instance to start.
    pub fn start(&self) -> StartKind {
        match self.start_phases {
            Some(_) => StartKind::Cold,
            None => StartKind::Warm,
        }
    }

    /// How long the start took, when the caller waited for it.
    pub fn start_phases(&self) -> Option<&Phases> {
        self.start_phases.as_deref()
    }

    /// Records, in memory and in the journal, that the payload is about to be sent. Returns the current time.
    pub fn mark_payload_sent(&mut self) -> Instant {
        self.entry.begin();
        *self.sent_at.insert(Instant::now())
    }

    /// Keeps the instance if the slot is dropped during the call, unless the deadline of the calling function has passed by then.
    pub fn keep_instance_on_drop(&mut self, caller_deadline: Option<Deadline>) {
        self.on_drop = OnDrop::Keep(caller_deadline);
    }

    /// Returns a closure that tests whether the instance is draining or gone.
    pub(crate) fn retirement_check(&self) -> impl Fn() -> bool + Send + use<> {
        let pool = Arc::clone(&self.pool);
        let id = self.id.clone();
        move || {
            let slots = pool.slots.lock();
            let instance = slots.instances.iter().find(|instance| instance.id == id);
            instance.is_none_or(|instance| instance.state == PooledInstanceState::Draining)
        }
    }

    /// Returns a closure that tests whether the instance was stopped or lost, although this slot is in use.
    pub(crate) fn removal_check(&self) -> impl Fn() -> bool + Send + use<> {
        let pool = Arc::clone(&self.pool);
        let id = self.id.clone();
        move || {
            let slots = pool.slots.lock();
            slots.instances.iter().all(|instance| instance.id != id)
        }
    }

    /// Returns a future that completes once the instance has stopped, or at once if it has already left the pool.
    pub(crate) fn instance_stopped(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut slots = self.pool.slots.lock();
        let instance = slots.find(&self.id);
        let released = instance.map(|instance| instance.reservation.released.clone());
        OptionFuture::from(released.map(CancellationToken::cancelled_owned)).map(drop)
    }

    /// Notes that the call timed out. This enables health checks of the instance even while all its slots are busy.
    pub(crate) fn note_timeout(&mut self) {
        self.is_stuck = true;
        self.pool.note_timeout(&self.id);
    }

    /// Counts the slot towards the share of jobs, also if the job did not wait for it.
    pub(crate) fn note_job(&mut self) {
        if self.slot_use.is_none() {
            let mut slots = self.pool.slots.lock();
            self.slot_use = Some(slots.waiters.begin_job(Instant::now()));
        }
    }

    /// Notes that nobody waits for the response any more.
    pub(crate) fn note_caller_left(&mut self) {
        self.has_caller_left = true;
    }

    /// Notes how long the call took, and whether it failed.
    pub fn note_outcome(&self, micros: u64, has_failed: bool) {
        self.pool.stats.add(micros, has_failed);
    }

    /// Notes the status with which the instance responded.
    pub(crate) fn note_status(&mut self, status: u16) {
        self.is_server_error = Some(status >= 500);
    }

    /// Returns the slot. An unhealthy instance is recycled. After a timeout, its other slots serve until its replacement is ready.
    pub fn finish(mut self, is_healthy: bool) {
        self.give_back(is_healthy);
    }

    /// Returns the slot of a call that timed out or was cancelled. Unless the call `has_ended`, its instance is replaced.
    pub(crate) fn finish_stopped(&mut self, has_ended: bool) {
        self.is_stuck = !has_ended;
        self.give_back(has_ended);
    }

    fn give_back(&mut self, is_healthy: bool) {
        if std::mem::replace(&mut self.is_returned, true) {
            return;
        }
        if self.sent_at.is_some() {
            self.entry.end();
        }
        let stays_open = is_healthy || (self.is_stuck && self.keep_other_slots());
        self.pool.release(self, stays_open);
    }
}

impl Drop for Checkout {
    fn drop(&mut self) {
        if self.is_returned {
            return;
        }
        let is_kept = match self.on_drop {
            OnDrop::Recycle => false,
            OnDrop::Keep(until) => {
                until.is_none_or(|until| Instant::now().into_std() < until.instant())
            }
        };
        self.has_caller_left |= self.sent_at.is_some();
        self.is_stuck = true;
        self.give_back(is_kept || self.sent_at.is_none());
    }
}

impl std::fmt::Debug for Checkout {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Checkout")
            .field("instance", &self.id)
            .finish_non_exhaustive()
    }
}
