//! Rolling replacement of instances with an old secret value, which serve until their replacements are ready.

use protocol::InstanceKey;
use tokio::time::Instant;

use super::{Pool, PooledInstance, PooledInstanceState};
use crate::instances::stop_reason::StopReason;

impl Pool {
    /// Moves the pool to another key and marks its instances as outdated, with a drain deadline of `until`.
    pub(crate) fn move_to(&self, key: InstanceKey, until: Instant) {
        *self.key.lock() = key;
        // A pending request names the old key.
        self.clear_check_request();
        for instance in &mut self.slots.lock().instances {
            instance.outdated_until.get_or_insert(until);
        }
    }

    /// How many instances wait for a replacement.
    pub(crate) fn outdated(&self) -> u32 {
        let slots = self.slots.lock();
        let outdated = slots
            .instances
            .iter()
            .filter(|instance| instance.is_outdated());
        u32::try_from(outdated.count()).unwrap_or(u32::MAX)
    }

    /// Drains one outdated instance, since a new one is ready.
    pub(crate) fn drain_replaced(&self) {
        let mut slots = self.slots.lock();
        if let Some(instance) = slots
            .instances
            .iter_mut()
            .find(|instance| instance.is_outdated())
        {
            instance.drain(StopReason::SecretReplaced);
            drop(slots);
            self.request_check();
        }
    }

    /// Drains the outdated instances whose deadline has passed.
    pub(crate) fn drain_overdue(&self, now: Instant) {
        for instance in &mut self.slots.lock().instances {
            if instance.outdated_until.is_some_and(|until| now >= until) {
                instance.drain(StopReason::SecretOverdue);
            }
        }
    }
}

impl PooledInstance {
    fn is_outdated(&self) -> bool {
        self.outdated_until.is_some() && self.state != PooledInstanceState::Draining
    }
}
