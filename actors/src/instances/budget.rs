//! The node's memory and instance limits, from which each start and run reserves a share.

pub(crate) mod one_off;

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use protocol::InstanceKey;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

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
    /// The MiB of pools for which instances of other spaces give way. Other pools leave this room free. Locked before `used`.
    claims: Mutex<HashMap<InstanceKey, u32>>,
    /// The instances that belong to no pool.
    one_offs: Mutex<HashMap<InstanceKey, one_off::Entry>>,
    freed: Notify,
}

/// What is reserved at one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Used {
    /// Memory reserved for instances, in MiB.
    pub memory_mb: u64,
    /// Instances that are up, starting or stopping.
    pub instances: u32,
}

/// A share of the budget, returned when dropped.
#[derive(Debug)]
pub struct Reservation {
    shared: Arc<Shared>,
    memory_mb: u64,
    /// The part of the instance's memory limit that was given back while it is frozen.
    returned_mb: u64,
    /// Counts the instance for its pool until it is gone; see [`super::Pool::copies`].
    pub(super) copy: Option<Arc<()>>,
}

impl Budget {
    /// Creates an unused budget.
    pub fn new(memory_max_mb: u64, instances_max: u32) -> Self {
        Self {
            shared: Arc::new(Shared {
                memory_max_mb,
                instances_max,
                used: Mutex::default(),
                claims: Mutex::default(),
                one_offs: Mutex::default(),
                freed: Notify::new(),
            }),
        }
    }

    /// Reserves a share for one instance of a pool, which ends the pool's claim; `None` when there is no room for it.
    pub(crate) fn reserve_for(&self, key: InstanceKey, memory_mb: u32) -> Option<Reservation> {
        let mut claims = self.shared.claims.lock();
        let reservation = self.reserve_beside(claimed_against(&claims, key), memory_mb)?;
        claims.remove(&key);
        Some(reservation)
    }

    /// Keeps room for one instance of a pool, as soon as it is free.
    pub(crate) fn claim(&self, key: InstanceKey, memory_mb: u32) {
        if self.shared.claims.lock().insert(key, memory_mb).is_none() {
            // The pool may now take room that other claims kept from it.
            self.shared.freed.notify_waiters();
        }
    }

    /// Ends the claims of all other pools than these.
    pub(crate) fn retain_claims(&self, is_kept: impl Fn(&InstanceKey) -> bool) {
        let mut claims = self.shared.claims.lock();
        let before = claims.len();
        claims.retain(|key, _| is_kept(key));
        if claims.len() < before {
            self.shared.freed.notify_waiters();
        }
    }

    /// What is reserved, and what a pool must leave free for others.
    pub(crate) fn unavailable_to(&self, key: InstanceKey) -> Used {
        let claimed = claimed_against(&self.shared.claims.lock(), key);
        let used = self.used();
        Used {
            memory_mb: used.memory_mb + claimed.memory_mb,
            instances: used.instances + claimed.instances,
        }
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
        }
    }

    /// Whether one more instance of a pool has room now.
    pub(crate) fn has_room(&self, key: InstanceKey, memory_mb: u32) -> bool {
        let used = self.unavailable_to(key);
        used.memory_mb + u64::from(memory_mb) <= self.shared.memory_max_mb
            && used.instances < self.shared.instances_max
    }

    /// Whether an instance of this size can ever have room.
    pub fn could_fit(&self, memory_mb: u32) -> bool {
        u64::from(memory_mb) <= self.shared.memory_max_mb && self.shared.instances_max > 0
    }

    /// Resolves when a share is returned after this call.
    pub fn freed(&self) -> Notified<'_> {
        self.shared.freed.notified()
    }

    /// What is reserved now.
    pub fn used(&self) -> Used {
        *self.shared.used.lock()
    }

    /// Memory that instances may have in all, in MiB.
    pub fn memory_max_mb(&self) -> u64 {
        self.shared.memory_max_mb
    }

    /// Instances there may be in all.
    pub fn instances_max(&self) -> u32 {
        self.shared.instances_max
    }
}

/// The room that a pool must leave free: none if it has a claim itself.
fn claimed_against(claims: &HashMap<InstanceKey, u32>, key: InstanceKey) -> Used {
    if claims.contains_key(&key) {
        return Used::default();
    }
    Used {
        memory_mb: claims.values().copied().map(u64::from).sum(),
        instances: u32::try_from(claims.len()).unwrap_or(u32::MAX),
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

    /// Gives back all memory above `memory_mb`. The instance must not run before [`Self::restore`] has succeeded.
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

    /// Reserves the instance's whole limit again; false when there is no room.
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
