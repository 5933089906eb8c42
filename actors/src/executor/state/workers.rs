//! Keeps a worker with `scaling.max = 1` from running twice: the old copy stops before a new one starts, on any node.

use std::time::Duration;

use protocol::InstanceKey;
use tokio::time::Instant;

use super::{InstancePlacement, State, name_of};
use crate::instances::history::Step;

impl State {
    /// Handles a start that found a copy on a peer. It is no failure: a release's check keeps waiting.
    pub(in crate::executor) fn on_start_withdrawn(&mut self, key: InstanceKey, now: Instant) {
        self.on_start_ended(key);
        let Some(entry) = self.entries.get_mut(&key) else {
            return;
        };
        entry.starting = entry.starting.saturating_sub(1);
        entry.report_starting();
        // 1 to 3 s at random, so that two nodes that found each other's start do not meet again.
        let pause = Duration::from_millis(1000 + 8 * u64::from(rand::random::<u8>()));
        entry.spread.withdrawn_until = Some(now + pause);
        if let Some(pool) = entry.pool.pool() {
            let reason = "the start is withdrawn, since another node has a copy of the worker";
            pool.history().record(Step::Stop, None, reason);
        }
    }

    /// Drains the copy of a worker that must make way: for a new version, or for the copy that a peer starts when this node leaves.
    pub(super) fn stop_displaced(&self, key: InstanceKey, placement: &dyn InstancePlacement) {
        let Some(entry) = self
            .entries
            .get(&key)
            .filter(|it| it.registered.function.worker)
        else {
            return;
        };
        let (worker, Some(pool)) = (&entry.registered.function, entry.pool.pool()) else {
            return;
        };
        let reason = if self.known.registry().is_displaced(worker) {
            "a release starts its next version, which must run alone"
        } else if worker.is_single_worker() && !worker.has_volumes() && placement.is_leaving() {
            "the node leaves, and the worker must run alone"
        } else {
            return;
        };
        for id in pool.instance_ids() {
            pool.drain(&id, reason);
        }
    }

    /// Whether a pool is that of a worker which may not start now.
    pub(super) fn must_wait_for_copy(
        &self,
        key: InstanceKey,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> bool {
        let Some(entry) = self
            .entries
            .get(&key)
            .filter(|it| it.registered.function.worker)
        else {
            return false;
        };
        let worker = &entry.registered.function;
        let name = name_of(&entry.registered);
        let is_here = || {
            let mut own = self
                .active_entries()
                .filter(|(_, other)| name_of(&other.registered) == name);
            own.any(|(key, other)| {
                self.coming(&key) > 0 || other.pool.pool().is_some_and(|pool| pool.copies() > 0)
            })
        };
        self.known.registry().is_displaced(worker)
            || entry
                .spread
                .withdrawn_until
                .is_some_and(|until| now < until)
            || (worker.is_single_worker() && (is_here() || placement.may_have_copy(worker)))
    }
}
