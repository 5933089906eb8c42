//! The node's memory and instance limits, from which each start and run reserves a share.

pub(crate) mod one_off;

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use protocol::InstanceKey;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio_util::sync::CancellationToken;

use super::nested_calls::NestedCalls;

/// The limits for all instances of this node together; cheap to clone.
#[derive(Debug, Clone)]
pub struct Budget {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    memory_max_mb: u64,
    instances_max: u32,
    used: Mutex<Used>,
    /// MiB set aside for pools that are evicting instances of other spaces. Other pools cannot reserve them. Lock
    /// before `used`.
    claims: Mutex<HashMap<InstanceKey, u32>>,
    /// MiB that a pool must leave free for the functions that it calls.
    headroom: Mutex<HashMap<InstanceKey, u64>>,
    evictable: Mutex<Evictable>,
    nested_calls: NestedCalls,
    /// The instances that belong to no pool.
    one_offs: Mutex<HashMap<InstanceKey, one_off::Entry>>,
    freed: Notify,
}

/// The total of all reservations.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Used {
    /// Memory reserved for instances, in MiB.
    pub memory_mb: u64,
    /// Instances that are up, starting or stopping.
    pub instances: u32,
}

/// The reservations that can be evicted for a start or a wake-up, as of the executor's last sweep.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Evictable {
    /// The reservations of sleeping instances.
    pub(crate) sleeping: Used,
    /// The memory of all idle instances above `scaling.min`, sleeping or not, in MiB.
    pub(crate) idle_mb: u64,
}

/// A share of the budget, returned when dropped.
#[derive(Debug)]
pub struct Reservation {
    shared: Arc<Shared>,
    memory_mb: u64,
    /// The part of the memory limit that was returned while the instance is frozen.
    returned_mb: u64,
    /// Counts the instance for its pool until it is gone; see [`super::Pool::copies`].
    pub(super) copy: Option<Arc<()>>,
    /// Cancelled when the share is returned, which happens only after its instance has stopped.
    pub(super) released: CancellationToken,
}

impl Budget {
    pub fn new(memory_max_mb: u64, instances_max: u32) -> Self {
        Self {
            shared: Arc::new(Shared {
                memory_max_mb,
                instances_max,
                used: Mutex::default(),
                claims: Mutex::default(),
                headroom: Mutex::default(),
                evictable: Mutex::default(),
                nested_calls: NestedCalls::default(),
                one_offs: Mutex::default(),
                freed: Notify::new(),
            }),
        }
    }

    /// Reserves capacity for one instance and consumes the pool's claim; `None` if the instance does not fit.
    pub(crate) fn reserve_for(&self, key: InstanceKey, memory_mb: u32) -> Option<Reservation> {
        let mut claims = self.shared.claims.lock();
        let reservation = self.reserve_beside(self.set_aside(&claims, key), memory_mb)?;
        claims.remove(&key);
        Some(reservation)
    }

    /// Sets capacity aside for one instance of a pool as it becomes free.
    pub(crate) fn claim(&self, key: InstanceKey, memory_mb: u32) {
        if self.shared.claims.lock().insert(key, memory_mb).is_none() {
            // The claims of other pools no longer block this one.
            self.shared.freed.notify_waiters();
        }
    }

    /// Whether capacity is set aside for a pool.
    pub(crate) fn has_claim(&self, key: InstanceKey) -> bool {
        self.shared.claims.lock().contains_key(&key)
    }

    /// Releases the claims for which `is_kept` returns false.
    pub(crate) fn retain_claims(&self, is_kept: impl Fn(&InstanceKey) -> bool) {
        let mut claims = self.shared.claims.lock();
        let before = claims.len();
        claims.retain(|key, _| is_kept(key));
        if claims.len() < before {
            self.shared.freed.notify_waiters();
        }
    }

    /// The total of all reservations, and of the capacity that this pool must leave free.
    pub(crate) fn unavailable_to(&self, key: InstanceKey) -> Used {
        let claimed = self.set_aside(&self.shared.claims.lock(), key);
        let used = self.used();
        Used {
            memory_mb: used.memory_mb + claimed.memory_mb,
            instances: used.instances + claimed.instances,
        }
    }

    /// Sets the memory that a pool must leave free for the functions that it calls.
    pub(crate) fn set_headroom(&self, key: InstanceKey, memory_mb: u64) {
        let mut headroom = self.shared.headroom.lock();
        let before = match memory_mb {
            0 => headroom.remove(&key),
            _ => headroom.insert(key, memory_mb),
        };
        if before.is_some_and(|before| memory_mb < before) {
            self.shared.freed.notify_waiters();
        }
    }

    /// The functions that have waited for others on this node.
    pub(crate) fn nested_calls(&self) -> &NestedCalls {
        &self.shared.nested_calls
    }

    fn set_aside(&self, claims: &HashMap<InstanceKey, u32>, key: InstanceKey) -> Used {
        let mut claimed = claimed_against(claims, key);
        claimed.memory_mb += self.shared.headroom.lock().get(&key).copied().unwrap_or(0);
        claimed
    }

    fn reserve_beside(&self, claimed: Used, memory_mb: u32) -> Option<Reservation> {
        let memory_mb = u64::from(memory_mb);
        let mut used = self.shared.used.lock();
        let fits = used.memory_mb + claimed.memory_mb + memory_mb <= self.shared.memory_max_mb
            && used.instances + claimed.instances < self.shared.instances_max;
        fits.then(|| {
            used.memory_mb += memory_mb;
            used.instances += 1;
            Reservation {
                shared: Arc::clone(&self.shared),
                memory_mb,
                returned_mb: 0,
                copy: None,
                released: CancellationToken::new(),
            }
        })
    }

    /// Reserves a share for an instance that already runs, even beyond the limit.
    pub fn adopt(&self, memory_mb: u32) -> Reservation {
        let mut used = self.shared.used.lock();
        used.memory_mb += u64::from(memory_mb);
        used.instances += 1;
        Reservation {
            shared: Arc::clone(&self.shared),
            memory_mb: memory_mb.into(),
            returned_mb: 0,
            copy: None,
            released: CancellationToken::new(),
        }
    }

    /// Whether one more instance of a pool fits now.
    pub(crate) fn has_room(&self, key: InstanceKey, memory_mb: u32) -> bool {
        self.fits(self.unavailable_to(key), memory_mb)
    }

    /// Whether one more instance of a pool fits, if sleeping instances stop for it.
    pub(crate) fn has_room_without_sleeping(&self, key: InstanceKey, memory_mb: u32) -> bool {
        self.fits(self.unavailable_to(key).minus(self.sleeping()), memory_mb)
    }

    fn fits(&self, used: Used, memory_mb: u32) -> bool {
        used.memory_mb + u64::from(memory_mb) <= self.shared.memory_max_mb
            && used.instances < self.shared.instances_max
    }

    pub(crate) fn set_evictable(&self, evictable: Evictable) {
        *self.shared.evictable.lock() = evictable;
    }

    /// The part of [`Self::used`] that sleeping instances held at the last sweep.
    pub(crate) fn sleeping(&self) -> Used {
        self.shared.evictable.lock().sleeping
    }

    /// Whether an instance of this size would fit on an empty node.
    pub fn could_fit(&self, memory_mb: u32) -> bool {
        u64::from(memory_mb) <= self.shared.memory_max_mb && self.shared.instances_max > 0
    }

    /// Resolves when a share is returned after this call.
    pub fn freed(&self) -> Notified<'_> {
        self.shared.freed.notified()
    }

    /// The current total of all reservations.
    pub fn used(&self) -> Used {
        *self.shared.used.lock()
    }

    /// The memory limit for all instances together, in MiB.
    pub fn memory_max_mb(&self) -> u64 {
        self.shared.memory_max_mb
    }

    /// The maximum number of instances.
    pub fn instances_max(&self) -> u32 {
        self.shared.instances_max
    }
}

/// The claimed capacity that a pool must leave free. A pool with its own claim ignores the others.
fn claimed_against(claims: &HashMap<InstanceKey, u32>, key: InstanceKey) -> Used {
    if claims.contains_key(&key) {
        return Used::default();
    }
    Used {
        memory_mb: claims.values().copied().map(u64::from).sum(),
        instances: u32::try_from(claims.len()).unwrap_or(u32::MAX),
    }
}

impl Used {
    pub(crate) fn minus(self, other: Self) -> Self {
        Self {
            memory_mb: self.memory_mb.saturating_sub(other.memory_mb),
            instances: self.instances.saturating_sub(other.instances),
        }
    }
}

impl Reservation {
    /// The memory that is reserved now, in MiB.
    pub(crate) fn memory_mb(&self) -> u64 {
        self.memory_mb
    }

    /// Whether less than the instance's limit is reserved.
    pub(crate) fn is_shrunk(&self) -> bool {
        self.returned_mb > 0
    }

    /// Releases all memory above `memory_mb`. The instance must not run until [`Self::restore`] succeeds.
    pub(crate) fn shrink_to(&mut self, memory_mb: u64) {
        let returned_mb = self.memory_mb.saturating_sub(memory_mb);
        self.shared.used.lock().memory_mb -= returned_mb;
        self.memory_mb -= returned_mb;
        self.returned_mb += returned_mb;
        self.shared.freed.notify_waiters();
    }

    /// Whether [`Self::restore`] would succeed now.
    pub(crate) fn can_restore(&self) -> bool {
        !self.is_shrunk()
            || self.shared.used.lock().memory_mb + self.returned_mb <= self.shared.memory_max_mb
    }

    /// Whether [`Self::restore`] would succeed once other idle instances have slept or stopped.
    pub(crate) fn can_restore_after_evictions(&self) -> bool {
        self.can_restore() || {
            let idle_mb = self.shared.evictable.lock().idle_mb;
            let needed_mb = self.shared.used.lock().memory_mb + self.returned_mb;
            needed_mb <= self.shared.memory_max_mb + idle_mb.saturating_sub(self.memory_mb)
        }
    }

    /// Reserves the instance's full memory limit again. Returns false if it does not fit.
    pub(crate) fn restore(&mut self) -> bool {
        let mut used = self.shared.used.lock();
        if self.is_shrunk() && used.memory_mb + self.returned_mb > self.shared.memory_max_mb {
            return false;
        }
        used.memory_mb += self.returned_mb;
        self.memory_mb += std::mem::take(&mut self.returned_mb);
        true
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut used = self.shared.used.lock();
        used.memory_mb = used.memory_mb.saturating_sub(self.memory_mb);
        used.instances = used.instances.saturating_sub(1);
        drop(used);
        self.shared.freed.notify_waiters();
        self.released.cancel();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_and_instance_limits_hold_and_reservations_are_released() {
        let budget = Budget::new(100, 2);
        let key = InstanceKey::hash([b"f".as_slice()]);
        let first = budget.reserve_for(key, 60).unwrap();
        assert!(budget.reserve_for(key, 60).is_none(), "memory is the limit");
        let second = budget.reserve_for(key, 10).unwrap();
        assert!(
            budget.reserve_for(key, 10).is_none(),
            "instances are the limit"
        );
        drop(first);
        assert_eq!(
            budget.used(),
            Used {
                memory_mb: 10,
                instances: 1
            }
        );
        drop(second);
        assert!(budget.has_room(key, 100));
    }
}
