//! Marks the instances that serve only until their replacements are ready. See docs/adr/0003.

use std::time::Duration;

use protocol::{InstanceId, InstanceKey};
use tokio::time::Instant;

use super::checkout::OnDrop;
use super::{Checkout, Pool, PooledInstance, PooledInstanceState, Slots};
use crate::instances::stop_reason::StopReason;

/// Why an instance needs a replacement, most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outdated {
    /// A call timed out or was cancelled, and only stopping the instance ends it.
    StuckCall,
    OldSecret,
    Restart,
}

/// The causes for replacing one instance. It can have several.
#[derive(Debug, Default)]
pub(super) struct Marks {
    /// The slots that stuck calls occupy.
    pub(super) stuck_calls: u32,
    stuck_since: Option<Instant>,
    secret_changed_at: Option<Instant>,
    is_restart_requested: bool,
}

impl Pool {
    /// Moves the pool to another key, because a secret has a new value. Sleeping instances stop without a replacement.
    pub(crate) fn move_to(&self, key: InstanceKey, now: Instant) {
        *self.key.lock() = key;
        // A pending request names the old key.
        self.clear_check_request();
        for instance in &mut self.slots.lock().instances {
            instance.marks.secret_changed_at.get_or_insert(now);
            if instance.is_asleep() {
                instance.drain(StopReason::SleepsWithOldSecret);
            }
        }
    }

    /// Marks all instances for a restart, or removes those marks. Sleeping instances stop without a replacement.
    pub(crate) fn set_restart_marks(&self, is_requested: bool) {
        for instance in &mut self.slots.lock().instances {
            instance.marks.is_restart_requested = is_requested;
            if is_requested && instance.is_asleep() {
                instance.drain(StopReason::Restarted);
            }
        }
    }

    pub(crate) fn mark_for_restart(&self, id: &InstanceId) {
        if let Some(instance) = self.slots.lock().find(id) {
            instance.marks.is_restart_requested = true;
        }
    }

    /// Counts the instances that a restart has yet to replace.
    pub(crate) fn awaiting_restart(&self) -> u32 {
        self.count(|instance| instance.outdated().is_some() && instance.marks.is_restart_requested)
    }

    /// Counts the instances that wait for a replacement.
    pub(crate) fn outdated(&self) -> u32 {
        self.count(|instance| instance.outdated().is_some())
    }

    /// Why the instance that [`Pool::drain_outdated`] would choose needs a replacement.
    pub(crate) fn next_outdated(&self) -> Option<Outdated> {
        self.slots.lock().next_outdated()?.outdated()
    }

    /// Drains the instance whose replacement is most urgent. Returns whether there was one.
    pub(crate) fn drain_outdated(&self) -> bool {
        let mut slots = self.slots.lock();
        let Some(instance) = slots.next_outdated() else {
            return false;
        };
        let reason = match instance.outdated() {
            Some(Outdated::StuckCall) => StopReason::StuckCall,
            Some(Outdated::OldSecret) => StopReason::SecretReplaced,
            Some(Outdated::Restart) | None => StopReason::Restarted,
        };
        instance.drain(reason);
        drop(slots);
        self.request_check();
        true
    }

    /// Drains the instances that have had a stuck call or an old secret for `patience`. A restart has no such deadline, because
    /// its old instances stay if it fails.
    pub(crate) fn drain_overdue(&self, patience: Duration, now: Instant) {
        let is_overdue =
            |since: Option<Instant>| since.is_some_and(|since| now >= since + patience);
        for instance in &mut self.slots.lock().instances {
            if is_overdue(instance.marks.stuck_since) {
                instance.drain(StopReason::StuckCall);
            } else if is_overdue(instance.marks.secret_changed_at) {
                instance.drain(StopReason::SecretOverdue);
            }
        }
    }

    fn count(&self, is_counted: impl Fn(&PooledInstance) -> bool) -> u32 {
        let slots = self.slots.lock();
        let counted = slots
            .instances
            .iter()
            .filter(|instance| is_counted(instance));
        u32::try_from(counted.count()).unwrap_or(u32::MAX)
    }
}

impl Checkout {
    /// Asks for a replacement of the instance, on which this call may still be running. Returns whether its other slots serve
    /// until then. Otherwise the caller must drain it.
    pub(super) fn keep_other_slots(&mut self) -> bool {
        let Some(sent_at) = self.sent_at.filter(|_| self.invoke.is_listening()) else {
            return false;
        };
        let now = Instant::now();
        let mut slots = self.pool.slots.lock();
        let Some(instance) = slots.find(&self.id) else {
            return false;
        };
        // A program that hangs as a whole has not responded since this call began, or shortly after.
        let is_responsive = instance.responded_at >= Some(sent_at + (now - sent_at) / 2);
        // A job may be retried or followed by the next of its group, so it must not run on for nobody's benefit.
        let is_job = matches!(self.on_drop, OnDrop::Recycle);
        let is_lone_job = is_job && !is_responsive && instance.busy == 1;
        if is_lone_job || instance.marks.stuck_calls + 1 >= self.pool.concurrency {
            return false;
        }
        instance.marks.stuck_calls += 1;
        instance.marks.stuck_since.get_or_insert(now);
        if !is_responsive {
            instance.probation.on_silence(now);
        }
        drop(slots);
        // The head of a response that then stalled does not show that the instance works now.
        self.is_server_error = None;
        self.pool.request_check();
        true
    }
}

impl Slots {
    fn next_outdated(&mut self) -> Option<&mut PooledInstance> {
        let instances = self.instances.iter_mut();
        instances
            .filter(|instance| instance.outdated().is_some())
            .min_by_key(|instance| (instance.outdated(), instance.busy))
    }
}

impl PooledInstance {
    /// The most urgent cause for replacing the instance; `None` if it has none, or is draining already.
    pub(super) fn outdated(&self) -> Option<Outdated> {
        let marks = &self.marks;
        if self.state == PooledInstanceState::Draining {
            None
        } else if marks.stuck_since.is_some() {
            Some(Outdated::StuckCall)
        } else if marks.secret_changed_at.is_some() {
            Some(Outdated::OldSecret)
        } else {
            marks.is_restart_requested.then_some(Outdated::Restart)
        }
    }
}
