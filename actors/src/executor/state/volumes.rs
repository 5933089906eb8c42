//! Gives a function with volumes one instance: the old one stops before another starts. The runtime's lock on the disk is what
//! excludes a second writer; this only keeps starts from waiting for it.

use std::time::Duration;

use protocol::InstanceKey;
use tokio::time::Instant;

use super::{Action, InstancePlacement, PoolEntry, State, name_of};
use crate::instances::Kind;
use crate::instances::history::Step;

/// How long running calls delay the stop signal. New calls wait meanwhile, so a WebSocket or a download must not keep the instance.
const CALLS_GRACE: Duration = Duration::from_secs(5);

/// How long an instance may fail its health check before it is restarted. No other one can be tried beside it.
const UNHEALTHY_FOR_MAX: Duration = Duration::from_secs(60);

/// Since when the instance of a pool is in a state that must not last.
#[derive(Debug, Default)]
pub(super) struct Timers {
    draining_since: Option<Instant>,
    failing_since: Option<Instant>,
}

impl State {
    /// Stops the instance of a pool if something else needs its volumes, or it stays unhealthy.
    pub(super) fn free_volumes(
        &mut self,
        key: InstanceKey,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        let Some(entry) = self.entry_with_volumes(key) else {
            return Vec::new();
        };
        let reason = self.stop_reason(entry, placement);
        let pool = entry.pool.pool().cloned();
        let (Some(pool), Some(entry)) = (pool, self.entries.get_mut(&key)) else {
            return Vec::new();
        };
        let timers = &mut entry.volume_timers;
        let is_hung =
            lasted(&mut timers.failing_since, pool.status().failing > 0, now) >= UNHEALTHY_FOR_MAX;
        if let Some(reason) = reason.or_else(|| is_hung.then_some("it fails its health check")) {
            for id in pool.instance_ids() {
                pool.drain(&id, reason);
            }
        }
        let busy = pool
            .instances()
            .into_iter()
            .find(|it| it.is_draining && it.busy > 0);
        if lasted(&mut timers.draining_since, busy.is_some(), now) >= CALLS_GRACE
            && let Some(instance) = busy
        {
            timers.draining_since = None;
            pool.history().record(
                Step::Stop,
                Some(&instance.id),
                "its volumes are needed, and its calls have not ended",
            );
            let reservation = pool.remove(&instance.id);
            return vec![self.stop(Kind::Container, key, instance.id, reservation, now)];
        }
        self.stop_drained(key, now)
    }

    /// Whether a pool may not start an instance now, because of its volumes. It is scaled again when another instance has stopped.
    pub(super) fn must_wait_for_volumes(
        &mut self,
        key: InstanceKey,
        placement: &dyn InstancePlacement,
    ) -> bool {
        let Some(entry) = self.entry_with_volumes(key) else {
            return false;
        };
        if entry.pool.instances() > 0 || self.stop_reason(entry, placement).is_some() {
            return true;
        }
        let name = name_of(&entry.registered);
        let is_taken = self.active_entries().any(|(key, other)| {
            other.registered.function.has_volumes()
                && name_of(&other.registered) == name
                && (!other.is_empty() || self.coming(&key) > 0)
        });
        if is_taken {
            self.blocked.insert(key);
        }
        is_taken
    }

    pub(super) fn outlives_node(&self, entry: &PoolEntry) -> bool {
        let function = &entry.registered.function;
        self.keeps_volumes && entry.is_current && function.has_volumes() && function.is_pooled()
    }

    /// The pool of a server or a worker with volumes.
    pub(super) fn entry_with_volumes(&self, key: InstanceKey) -> Option<&PoolEntry> {
        let entry = self.entries.get(&key);
        entry.filter(|it| it.registered.function.has_volumes() && it.pool.pool().is_some())
    }

    fn stop_reason(
        &self,
        entry: &PoolEntry,
        placement: &dyn InstancePlacement,
    ) -> Option<&'static str> {
        let function = &entry.registered.function;
        let active = self
            .known
            .registry()
            .active_record(&function.space, &function.function_id);
        // A restarted executor has its pools before it has a registry.
        if self.known.registry().is_loaded && active.is_none_or(|it| it.key != entry.registered.key)
        {
            Some("another version gets its volumes")
        } else if placement.is_drained() {
            Some("the node is drained")
        } else {
            placement.hold_reason(function)
        }
    }
}

/// For how long a condition has held without a break.
fn lasted(since: &mut Option<Instant>, holds: bool, now: Instant) -> Duration {
    *since = holds.then(|| since.unwrap_or(now));
    since.map_or(Duration::ZERO, |since| now - since)
}
