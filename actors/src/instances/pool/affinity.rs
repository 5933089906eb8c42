//! Slot selection for sticky sessions: returning clients use their instance, and new clients are spread over all
//! instances.

use std::sync::Arc;

use protocol::InstanceId;
use rand::seq::IteratorRandom;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::{Checkout, Pool, PooledInstanceState};

impl Pool {
    /// Waits `until` a deadline for a slot on the matching instance. Returns `None` if no such instance is open.
    ///
    /// # Cancel safety
    /// Safe: dropping the future changes nothing.
    pub(crate) async fn checkout_matching(
        self: &Arc<Self>,
        is_match: impl Fn(&InstanceId) -> bool,
        until: Instant,
    ) -> Option<Checkout> {
        loop {
            let returned = {
                let mut slots = self.slots.lock();
                let mut instances = slots.instances.iter_mut().enumerate();
                let (index, instance) = instances.find(|(_, instance)| {
                    instance.state == PooledInstanceState::Open && is_match(&instance.id)
                })?;
                if instance.free(self.concurrency, Instant::now()) > 0 {
                    if instance.frozen.is_some() && !instance.claim() {
                        return None;
                    }
                    let checkout = self.take_at(&mut slots, index);
                    slots.note_need();
                    return Some(checkout);
                }
                slots.sticky_waiters.retain(|waiter| !waiter.is_closed());
                if slots.sticky_waiters.len() >= slots.waiters.limit().calls_max() {
                    return None;
                }
                let (sender, returned) = oneshot::channel();
                slots.sticky_waiters.push(sender);
                returned
            };
            let _woken = timeout_at(until, returned).await.ok()?;
        }
    }

    /// Like [`Pool::try_checkout`], but picks a random running instance with a free slot.
    pub(crate) fn try_checkout_any(self: &Arc<Self>) -> Option<Checkout> {
        let mut slots = self.slots.lock();
        let now = Instant::now();
        let instances = slots.instances.iter().enumerate();
        let free = instances.filter(|(_, instance)| {
            instance.state == PooledInstanceState::Open
                && instance.frozen.is_none()
                && instance.free(self.concurrency, now) > 0
        });
        let chosen = free.map(|(index, _)| index).choose(&mut rand::rng());
        let Some(index) = chosen.filter(|_| slots.waiters.is_empty()) else {
            drop(slots);
            return self.try_checkout();
        };
        let checkout = self.take_at(&mut slots, index);
        slots.note_need();
        Some(checkout)
    }
}
