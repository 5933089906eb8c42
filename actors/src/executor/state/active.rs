//! Decides which pools are active. Only those can have instances, and only those cost time in a sweep or a search for room.

use protocol::InstanceKey;

use super::{PoolEntry, State};

impl State {
    /// Makes the next sweeps visit a pool, until one finds that it has nothing to do.
    pub(super) fn activate(&mut self, key: InstanceKey) {
        if self.entries.contains_key(&key) && self.active.insert(key) {
            self.pools.active.insert(key, ());
            self.has_pool_changes = true;
        }
    }

    pub(super) fn deactivate(&mut self, key: InstanceKey) {
        if self.active.remove(&key) {
            self.pools.active.remove(&key);
            self.has_pool_changes = true;
        }
    }

    /// The active pools, by key.
    pub(super) fn active_entries(&self) -> impl Iterator<Item = (InstanceKey, &PoolEntry)> {
        let keys = self.active.iter();
        keys.filter_map(move |key| Some((*key, self.entries.get(key)?)))
    }

    /// Whether a pool has instances, or may get some without another invocation, which would request a check.
    pub(super) fn needs_sweeps(&self, key: InstanceKey) -> bool {
        let Some(entry) = self.entries.get(&key) else {
            return false;
        };
        // In this order, since a run stops waiting only after it counts as running.
        let is_used = entry.has_waiters() || !entry.is_empty() || self.coming(&key) > 0;
        let is_wanted = entry.starts_ahead
            || entry.demand.is_active()
            || entry.registered.function.scaling().min > 0;
        is_used || (entry.is_current && is_wanted)
    }
}
