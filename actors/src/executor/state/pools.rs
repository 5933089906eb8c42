//! The table of this node's pools, which keeps its indexes and the published [`Pools`] snapshot consistent.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::{Index, IndexMut};
use std::sync::Arc;

use catalog::registry::RegisteredFunction;
use protocol::{InstanceId, InstanceKey};
use tokio::time::Instant;

mod entry;

use super::{Dependencies, Starts, name_of};
use crate::calls::FunctionKey;
use crate::instances::budget::Reservation;
use crate::instances::history::History;
use crate::instances::{Pool, PoolKind, Pools, Runs};
pub(super) use entry::PoolEntry;

#[derive(Debug, Default)]
pub(super) struct PoolTable {
    entries: BTreeMap<InstanceKey, PoolEntry>,
    snapshot: Pools,
    is_snapshot_changed: bool,
    /// The pools that may have instances. Sweeps and evictions skip all others, so unused functions cost no time.
    active: BTreeSet<InstanceKey>,
    /// Pools whose record changed since the last sweep. The next sweep visits them too.
    unswept: BTreeSet<InstanceKey>,
    /// Pools that are removed once they are empty.
    closed: BTreeSet<InstanceKey>,
    /// The scaling history of each function, and the number of pools that share it.
    histories: HashMap<FunctionKey, (History, usize)>,
}

impl PoolTable {
    /// Takes over the pools that a previous executor published.
    pub(super) fn new(published: &Pools) -> Self {
        let mut table = Self {
            snapshot: published.clone(),
            active: published.active.keys().copied().collect(),
            ..Self::default()
        };
        for (key, (pool, registered)) in published.pools.iter() {
            if let Some(pool) = pool.pool() {
                // The restart lost the recorded demand, and possibly a check request.
                pool.clear_check_request();
                pool.note_need(pool.status().up);
                let shared = table.histories.entry(name_of(registered));
                shared.or_insert_with(|| (pool.history().clone(), 0)).1 += 1;
            }
            let entry = PoolEntry::new(pool.clone(), Arc::clone(registered));
            if !entry.is_current() {
                table.closed.insert(*key);
            }
            table.unswept.insert(*key);
            table.entries.insert(*key, entry);
        }
        table
    }

    pub(super) fn snapshot(&self) -> Pools {
        self.snapshot.clone()
    }

    pub(super) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.is_snapshot_changed)
    }

    pub(super) fn get(&self, key: InstanceKey) -> Option<&PoolEntry> {
        self.entries.get(&key)
    }

    pub(super) fn get_mut(&mut self, key: InstanceKey) -> Option<&mut PoolEntry> {
        self.entries.get_mut(&key)
    }

    pub(super) fn pool(&self, key: InstanceKey) -> Option<&Arc<Pool>> {
        self.get(key)?.pool()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (InstanceKey, &PoolEntry)> {
        self.entries.iter().map(|(key, entry)| (*key, entry))
    }

    pub(super) fn active(&self) -> impl Iterator<Item = (InstanceKey, &PoolEntry)> {
        self.active
            .iter()
            .filter_map(|key| Some((*key, self.get(*key)?)))
    }

    /// The IDs of the instances in the selected pools.
    pub(super) fn instance_ids(
        &self,
        is_selected: impl Fn(&PoolEntry) -> bool,
    ) -> impl Iterator<Item = InstanceId> {
        self.active()
            .filter(move |(_, entry)| is_selected(entry))
            .filter_map(|(_, entry)| entry.pool())
            .flat_map(|pool| pool.instance_ids())
    }

    /// Makes the next sweeps visit a pool, until one finds that it has nothing to do.
    pub(super) fn activate(&mut self, key: InstanceKey) {
        if self.entries.contains_key(&key) && self.active.insert(key) {
            self.snapshot.active.insert(key, ());
            self.is_snapshot_changed = true;
        }
    }

    pub(super) fn deactivate(&mut self, key: InstanceKey) {
        if self.active.remove(&key) {
            self.snapshot.active.remove(&key);
            self.is_snapshot_changed = true;
        }
    }

    /// Returns the pools that a sweep must visit.
    pub(super) fn begin_sweep(&mut self) -> BTreeSet<InstanceKey> {
        let mut keys = std::mem::take(&mut self.unswept);
        keys.extend(&self.active);
        keys
    }

    /// Sorts pools by their longest waiting call. Pools without one come last.
    pub(super) fn longest_waiting_first(
        &self,
        keys: impl IntoIterator<Item = InstanceKey>,
    ) -> Vec<InstanceKey> {
        let mut keys = Vec::from_iter(keys);
        keys.sort_by_cached_key(|key| {
            let since = self.pool(*key).and_then(|pool| pool.waited_since());
            (since.is_none(), since)
        });
        keys
    }

    /// Sets the current record of a pool. Returns whether the pool had to be created or reopened.
    pub(super) fn set_record(
        &mut self,
        registered: &Arc<RegisteredFunction>,
        dependencies: &Dependencies,
    ) -> bool {
        let key = registered.key;
        let is_opened = if let Some(entry) = self.get_mut(key) {
            entry.reopen(registered)
        } else {
            let pool = self.open(registered, dependencies);
            self.entries
                .insert(key, PoolEntry::new(pool, Arc::clone(registered)));
            true
        };
        self.closed.remove(&key);
        self.unswept.insert(key);
        self.publish(key);
        is_opened
    }

    /// Opens a pool for a record that is not stored yet, unless an open pool already has the same instance key.
    pub(super) fn stage(
        &mut self,
        registered: &Arc<RegisteredFunction>,
        dependencies: &Dependencies,
    ) {
        if !self.get(registered.key).is_some_and(PoolEntry::is_current) {
            self.set_record(registered, dependencies);
            self[registered.key].mark_staged();
        }
    }

    /// Passes the demand of running pools on to the newly `opened` pools of the same functions. A version inherits from itself
    /// or an earlier version. The unversioned record never inherits from a version, because that version keeps its callers.
    /// The unversioned record keeps its callers too, unless a release published the version.
    pub(super) fn inherit_demand(&mut self, opened: &[InstanceKey]) {
        if opened.is_empty() {
            return;
        }
        let id = |entry: &PoolEntry| {
            let version = entry.function().version;
            (name_of(entry.registered()), version)
        };
        let with_instances = self.active().filter_map(|(_, entry)| {
            let pool = entry.pool().filter(|pool| pool.status().awake() > 0)?;
            // Include the demand since the last sweep, and put it back because the old pool may stay in use.
            let needed = pool.take_need().peak;
            pool.note_need(needed);
            Some((id(entry), (entry.demand().clone(), needed)))
        });
        let mut running: BTreeMap<_, _> = with_instances.collect();
        let with_id = |key: &InstanceKey| Some((*key, id(self.entries.get(key)?)));
        let mut opened: Vec<_> = opened.iter().filter_map(with_id).collect();
        // A changed secret opens a pool for every version, and those that ran come first.
        opened.sort_by_key(|(_, own)| !running.contains_key(own));
        for (key, (name, version)) in opened {
            let entry = self.entries.get(&key);
            let is_released = entry.is_some_and(|entry| entry.registered().release.is_some());
            let replaces_unversioned = version.is_none() || is_released;
            let mut earlier = running.range((name.clone(), None)..=(name, version));
            let nearest = earlier.next_back().map(|(nearest, _)| nearest.clone());
            let nearest = nearest.filter(|(_, old)| old.is_some() || replaces_unversioned);
            if let Some((demand, needed)) = nearest.and_then(|nearest| running.remove(&nearest))
                && let Some(entry) = self.entries.get_mut(&key)
            {
                entry.inherit_demand(demand, needed);
            }
        }
    }

    /// Moves a serving pool to an unused record, where its instances serve until they are replaced. The whole pool moves, so that
    /// running and waiting calls keep their places. The old record receives the empty pool.
    pub(super) fn transfer(
        &mut self,
        from: InstanceKey,
        to: InstanceKey,
        now: Instant,
        starts: &Starts,
    ) {
        let is_serving = self.get(from).is_some_and(PoolEntry::is_current)
            && self
                .pool(from)
                .is_some_and(|pool| pool.status().awake() > 0);
        let is_unused =
            self.is_empty(to, starts) && self.get(to).is_some_and(|new| !new.has_waiters());
        if is_serving
            && is_unused
            && let Some(mut old) = self.entries.remove(&from)
        {
            if let Some(new) = self.get_mut(to) {
                new.swap_pool_with(&mut old);
            }
            self.entries.insert(from, old);
            for key in [from, to] {
                if let Some(pool) = self.pool(key) {
                    pool.move_to(key, now);
                    pool.set_starting(starts.count(key));
                }
                self.publish(key);
            }
        }
    }

    /// Removes an instance that has died from whichever pool has it.
    pub(super) fn remove_lost(
        &mut self,
        id: &InstanceId,
        now: Instant,
    ) -> Option<(InstanceKey, Reservation)> {
        self.active.iter().find_map(|key| {
            let reservation = self.entries.get_mut(key)?.remove_lost(id, now)?;
            Some((*key, reservation))
        })
    }

    pub(super) fn close(&mut self, key: InstanceKey) {
        if let Some(entry) = self.get_mut(key) {
            entry.close();
            self.closed.insert(key);
        }
    }

    /// Removes the closed pools that are empty, and returns their keys with the names of their functions.
    pub(super) fn remove_closed(&mut self, starts: &Starts) -> Vec<(InstanceKey, FunctionKey)> {
        let closed = self.closed.iter().copied();
        let empty: Vec<_> = closed.filter(|key| self.is_empty(*key, starts)).collect();
        empty
            .into_iter()
            .filter_map(|key| Some((key, self.remove(key)?)))
            .collect()
    }

    pub(super) fn clear_history(&self, name: &FunctionKey) {
        if let Some((history, _)) = self.histories.get(name) {
            history.clear();
        }
    }

    #[cfg(test)]
    pub(super) fn history_count(&self) -> usize {
        self.histories.len()
    }

    #[cfg(test)]
    pub(super) fn unswept(&self) -> &BTreeSet<InstanceKey> {
        &self.unswept
    }

    fn is_empty(&self, key: InstanceKey, starts: &Starts) -> bool {
        starts.count(key) == 0
            && self
                .get(key)
                .is_none_or(|entry| entry.pool_kind().is_empty())
    }

    fn publish(&mut self, key: InstanceKey) {
        let entry = &self[key];
        let published = (entry.pool_kind().clone(), Arc::clone(entry.registered()));
        self.snapshot.pools.insert(key, published);
        self.is_snapshot_changed = true;
    }

    fn remove(&mut self, key: InstanceKey) -> Option<FunctionKey> {
        self.closed.remove(&key);
        self.deactivate(key);
        self.snapshot.pools.remove(&key);
        self.is_snapshot_changed = true;
        let entry = self.entries.remove(&key)?;
        let name = name_of(entry.registered());
        if entry.pool().is_some()
            && let Some((_, pools)) = self.histories.get_mut(&name)
        {
            *pools -= 1;
            if *pools == 0 {
                self.histories.remove(&name);
            }
        }
        Some(name)
    }

    fn open(&mut self, registered: &RegisteredFunction, dependencies: &Dependencies) -> PoolKind {
        let limits = registered.function.limits();
        let key = registered.key;
        let wait_limit = dependencies.wait_limit;
        let pool_checks = dependencies.pool_checks.clone();
        if registered.function.is_pooled() {
            let journal = dependencies.journal.clone();
            let (history, pools) = self.histories.entry(name_of(registered)).or_default();
            *pools += 1;
            PoolKind::Pool(Pool::new(
                key,
                limits.concurrency,
                wait_limit,
                pool_checks,
                journal,
                history.of_version(registered.function.version),
            ))
        } else {
            let max = registered.function.scaling().max;
            let budget = dependencies.budget.clone();
            PoolKind::Runs(Runs::new(
                key,
                limits.memory_mb,
                max,
                wait_limit,
                budget,
                pool_checks,
            ))
        }
    }
}

impl Index<InstanceKey> for PoolTable {
    type Output = PoolEntry;

    fn index(&self, key: InstanceKey) -> &PoolEntry {
        &self.entries[&key]
    }
}

impl IndexMut<InstanceKey> for PoolTable {
    fn index_mut(&mut self, key: InstanceKey) -> &mut PoolEntry {
        self.get_mut(key)
            .expect("the caller has looked the pool up")
    }
}
