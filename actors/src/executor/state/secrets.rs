//! Lets servers and workers keep running while instances with a new value of a secret start. See docs/adr/0077.

use std::mem::swap;
use std::sync::Arc;

use catalog::registry::{FunctionChanges, RegisteredFunction, Role};
use protocol::{Domain, InstanceKey, SecretName};
use tokio::time::Instant;

use super::State;

impl State {
    /// Hands pools over to the records that differ from theirs only by new values of secrets.
    pub(super) fn hand_over_pools(&mut self, changes: &FunctionChanges, now: Instant) {
        for new in &changes.added {
            if new.secrets.iter().any(|it| it.record.follows.is_some())
                && let Some(old) = changes.removed.iter().find(|old| may_serve_for(old, new))
                && self.is_replaced_gradually(new)
                && self.can_hand_over(old.key, new.key)
            {
                let timeout = new.function.start_timeout(self.dependencies.start_timeout);
                self.swap_pools(old.key, new.key, now + timeout);
            }
        }
    }

    fn is_replaced_gradually(&self, registered: &RegisteredFunction) -> bool {
        let registry = self.known.registry();
        let function = &registered.function;
        let has_domain = || {
            let mut domains = registry.table::<Domain>().of_space(function.space.as_str());
            domains.any(|it| it.record.function_id == function.function_id)
        };
        (function.worker || function.health.is_some() || has_domain())
            && !function.is_single_worker()
            && !function.has_volumes()
            && registry.role(registered) != Role::Superseded
    }

    fn can_hand_over(&self, from: InstanceKey, to: InstanceKey) -> bool {
        let (Some(old), Some(new)) = (self.entries.get(&from), self.entries.get(&to)) else {
            return false;
        };
        let is_serving = old.pool.pool().is_some_and(|pool| pool.status().open > 0);
        old.is_current && is_serving && new.is_empty() && !new.has_waiters()
    }

    /// The whole pool moves, so that running and waiting calls keep their places. The old record gets the empty one.
    fn swap_pools(&mut self, from: InstanceKey, to: InstanceKey, until: Instant) {
        let Some(mut old) = self.entries.remove(&from) else {
            return;
        };
        if let Some(new) = self.entries.get_mut(&to) {
            swap(&mut old.pool, &mut new.pool);
            (new.retirement, new.candidate_at) = (old.retirement, old.candidate_at);
            new.starts_ahead = false;
            for (key, entry) in [(from, &old), (to, &*new)] {
                if let Some(pool) = entry.pool.pool() {
                    pool.move_to(key, until);
                }
                entry.report_starting();
                let published = (entry.pool.clone(), Arc::clone(&entry.registered));
                self.pools.pools.insert(key, published);
            }
            self.has_pool_changes = true;
        }
        self.entries.insert(from, old);
    }

    /// Drains the instances with an old value whose replacements took longer than the start timeout.
    pub(super) fn drain_overdue(&self, key: InstanceKey, now: Instant) {
        if let Some(pool) = self.entries.get(&key).and_then(|entry| entry.pool.pool()) {
            pool.drain_overdue(now);
        }
    }
}

/// Whether two records differ only by secrets whose old values may stay in use for a while.
fn may_serve_for(old: &RegisteredFunction, new: &RegisteredFunction) -> bool {
    let old_version = |name: &SecretName| {
        let secret = old.secrets.iter().find(|it| it.record.name == *name)?;
        Some(secret.record.version.as_str())
    };
    let mut secrets = new.secrets.iter().map(|it| &it.record);
    old.key != new.key
        && old.function.function_id == new.function.function_id
        && old.function.version == new.function.version
        && secrets.all(|secret| {
            old_version(&secret.name).is_some_and(|version| {
                secret.version == version || secret.follows.as_deref() == Some(version)
            })
        })
        && new.function.instance_key(old_version) == old.key
}
