//! Follows the registry: each current record has an open pool.

use std::collections::BTreeSet;
use std::sync::Arc;

use catalog::registry::{RegisteredFunction, Registry};
use tokio::time::Instant;

use super::{Action, InstancePlacement, PoolEntry, State};

impl State {
    /// Opens pools of new functions and versions, and closes those of replaced and deleted ones. A function that had instances here
    /// gets one with its new record.
    pub(in crate::executor) fn on_registry(
        &mut self,
        registry: &Registry,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        if self.is_draining {
            return Vec::new();
        }
        let may_have_switched = self.known.has_other_releases_than(registry);
        let (changes, mut actions) = self.known.on_registry(registry);
        let mut outdated = BTreeSet::new();
        for registered in &changes.removed {
            outdated.insert(registered.key);
            self.clear_history_if_deleted(registered);
        }
        let mut current = Vec::new();
        let mut opened = Vec::new();
        for registered in &changes.added {
            if registered.function.contract().is_some() {
                outdated.remove(&registered.key);
                current.push(registered.key);
                if self.set_record(registered) {
                    opened.push(registered.key);
                }
            }
        }
        self.start_ahead(&opened);
        self.hand_over_pools(&changes, now);
        for key in outdated {
            actions.extend(self.close(key, now));
        }
        if may_have_switched {
            for key in self.active.clone() {
                actions.extend(self.retire(key, now));
                if self.entry_with_volumes(key).is_some() {
                    actions.extend(self.free_volumes(key, now, placement));
                    opened.push(key);
                }
            }
        }
        for key in opened {
            actions.extend(self.scale(key, now, placement));
        }
        for key in current {
            self.unswept.insert(key);
            if self.needs_sweeps(key) {
                self.activate(key);
            }
        }
        actions
    }

    /// Gives a pool its current record. Returns whether it had to be opened for that, or opened again.
    pub(super) fn set_record(&mut self, registered: &Arc<RegisteredFunction>) -> bool {
        let key = registered.key;
        let (pool, is_opened) = match self.entries.get_mut(&key) {
            Some(entry) => {
                entry.registered = Arc::clone(registered);
                entry.pool.reopen(registered.function.scaling().max);
                let was_current = std::mem::replace(&mut entry.is_current, true);
                (entry.pool.clone(), !was_current)
            }
            None => {
                let pool = self.open(registered);
                let entry = PoolEntry::new(pool.clone(), Arc::clone(registered));
                self.entries.insert(key, entry);
                (pool, true)
            }
        };
        self.closed.remove(&key);
        self.pools.pools.insert(key, (pool, Arc::clone(registered)));
        self.has_pool_changes = true;
        is_opened
    }
}
