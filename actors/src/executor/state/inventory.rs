//! This node's instances in every phase of their lives, and the steps that take them out of service.

use std::sync::Arc;

use catalog::registry::{Registry, Role};
use config::settings::ExecutorSettings;
use protocol::{Function, InstanceId, InstanceKey};

use super::adoption::Adoption;
use super::known::KnownFunctions;
use super::peers::InstancePlacement;
use super::pools::{PoolEntry, PoolTable};
use super::rollout::PoolView;
use super::starts::Starts;
use super::stops::Stops;
use super::turn::Turn;
use crate::instances::budget::Reservation;
use crate::instances::stop_reason::StopReason;
use crate::instances::{Kind, PoolKind, Pools};

/// Owns the records and the instances of this node, and answers the questions that span them.
#[derive(Debug)]
pub(super) struct Inventory {
    pub(super) known: KnownFunctions,
    pub(super) pools: PoolTable,
    pub(super) starts: Starts,
    pub(super) stops: Stops,
    pub(super) adoption: Adoption,
    /// Once this is set, no instance starts or is adopted.
    pub(super) is_shutting_down: bool,
}

impl Inventory {
    /// Takes over the published pools, so that restarting the executor interrupts no call.
    pub(super) fn new(settings: &ExecutorSettings, published: &Pools) -> Self {
        let pools = PoolTable::new(published);
        let records = pools
            .iter()
            .map(|(_, entry)| Arc::clone(entry.registered()));
        Self {
            known: KnownFunctions::new(records.collect()),
            pools,
            starts: Starts::default(),
            stops: Stops::new(settings),
            adoption: Adoption::default(),
            is_shutting_down: false,
        }
    }

    pub(super) fn registry(&self) -> &Registry {
        self.known.registry()
    }

    pub(super) fn role(&self, key: InstanceKey) -> Role {
        self.pools.get(key).map_or(Role::Standalone, |entry| {
            self.registry().role(entry.registered())
        })
    }

    /// Counts the instances of a pool that are starting or being adopted.
    pub(super) fn coming(&self, key: InstanceKey) -> u32 {
        self.starts
            .count(key)
            .saturating_add(self.adoption.count(key))
    }

    /// Counts the instances of a pool that are open, starting or being adopted.
    pub(super) fn present(&self, key: InstanceKey) -> u32 {
        let open = self.pools.pool(key).map_or(0, |pool| pool.status().open);
        open.saturating_add(self.coming(key))
    }

    /// Counts the runs and the open or starting instances of a pool on all nodes.
    pub(super) fn in_cluster(&self, key: InstanceKey, placement: &dyn InstancePlacement) -> u32 {
        let open = self
            .pools
            .get(key)
            .map_or(0, |entry| entry.pool_kind().instances());
        open.saturating_add(self.coming(key))
            .saturating_add(placement.instances(key))
    }

    /// Counts the instances of a pool that are open, starting or being adopted, and have their full memory.
    pub(super) fn present_with_memory(&self, key: InstanceKey) -> u32 {
        let shrunk = self.pools.pool(key).map_or(0, |pool| pool.status().shrunk);
        self.present(key).saturating_sub(shrunk)
    }

    /// Whether no instance can serve a pool's calls until this node frees memory. Calls that wait here to wake an instance have
    /// found no free slot on a peer.
    pub(super) fn is_starving(&self, key: InstanceKey, placement: &dyn InstancePlacement) -> bool {
        match self.present(key) {
            0 => self.in_cluster(key, placement) == 0,
            _ => self.present_with_memory(key) == 0,
        }
    }

    /// Whether a pool has an instance in any phase before its stop.
    pub(super) fn has_instances(&self, key: InstanceKey) -> bool {
        let entry = self.pools.get(key);
        entry.is_some_and(|entry| !entry.pool_kind().is_empty()) || self.coming(key) > 0
    }

    /// Whether a start or a run may own an instance that the provider lists but the pool does not.
    pub(super) fn has_unpooled_instances(&self, key: InstanceKey) -> bool {
        let pool = self.pools.get(key).map(PoolEntry::pool_kind);
        self.starts.count(key) > 0
            || matches!(pool, Some(PoolKind::Runs(runs)) if runs.running() > 0)
    }

    /// Whether a pool has instances, or may need some without another call. A call would activate it by requesting a check.
    pub(super) fn needs_sweeps(&self, key: InstanceKey) -> bool {
        let Some(entry) = self.pools.get(key) else {
            return false;
        };
        // The order matters: a run counts as running before it stops counting as a waiter.
        let is_used = entry.has_waiters() || !entry.pool_kind().is_empty() || self.coming(key) > 0;
        let is_wanted = entry.demand().is_active()
            || entry.function().scaling().min > 0
            || entry.standby().is_some()
            || entry.rolling().is_active();
        is_used || (entry.is_current() && is_wanted)
    }

    /// Collects the facts for a rollout decision, skipping lookups that cannot affect the pool's workload.
    pub(super) fn rollout_view(&self, key: InstanceKey, turn: &Turn<'_>) -> PoolView {
        let Some(entry) = self
            .pools
            .get(key)
            .filter(|entry| entry.workload().is_resident())
        else {
            return PoolView::default();
        };
        let function = entry.function();
        let mut view = PoolView {
            is_single_use: entry.pool().is_none(),
            has_open_instance: entry.pool_kind().instances() > 0,
            is_displaced: self.registry().is_displaced(function),
            is_withdrawn: entry.is_withdrawn(turn.now),
            is_node_leaving: turn.placement.is_leaving(),
            is_node_drained: turn.placement.is_drained(),
            ..PoolView::default()
        };
        if entry.is_pinned() {
            let active = self
                .registry()
                .active_record(&function.space, &function.function_id);
            // A restarted executor has its pools before it has a registry.
            view.has_lost_volumes =
                self.registry().is_loaded && active.is_none_or(|record| record.key != key);
            view.hold_reason = turn.placement.hold_reason(function);
        }
        view
    }

    /// Like [`Self::rollout_view`], with the facts that only a start depends on. Finding them scans all active pools.
    pub(super) fn start_view(&self, key: InstanceKey, turn: &Turn<'_>) -> PoolView {
        let mut view = self.rollout_view(key, turn);
        let Some(entry) = self.pools.get(key) else {
            return view;
        };
        let function = entry.function();
        if entry.workload().is_exclusive_worker() {
            let has_replica = |key| {
                self.coming(key) > 0 || self.pools.pool(key).is_some_and(|pool| pool.copies() > 0)
            };
            view.may_have_replica = has_replica(key)
                || self.pools_of(function).any(|(key, _)| has_replica(key))
                || turn.placement.may_have_copy(function);
        }
        if entry.is_pinned() {
            view.are_volumes_in_use = view.has_open_instance
                || self.pools_of(function).any(|(key, other)| {
                    other.workload().is_pinned()
                        && (!other.pool_kind().is_empty() || self.coming(key) > 0)
                });
        }
        view
    }

    /// Drains a pool once another release has replaced it.
    pub(super) fn retire(&mut self, key: InstanceKey, turn: &mut Turn<'_>) {
        let role = self.role(key);
        if self.pools[key].retire(role, turn.now) {
            self.stop_drained(key, turn);
        }
    }

    /// Drains a pool if its rollout requires it, and frees the volumes of a draining instance.
    pub(super) fn roll_out(&mut self, key: InstanceKey, view: PoolView, turn: &mut Turn<'_>) {
        let entry = &mut self.pools[key];
        entry.apply_rollout(view, turn.now);
        if !entry.is_pinned() {
            return;
        }
        match entry.remove_lingering(turn.now) {
            Some((id, reservation)) => self.stop(Kind::Container, key, id, reservation, turn),
            None => self.stop_drained(key, turn),
        }
    }

    /// Closes a pool and stops its idle instances.
    pub(super) fn close(&mut self, key: InstanceKey, turn: &mut Turn<'_>) {
        self.pools.close(key);
        self.stop_drained(key, turn);
    }

    /// Stops the draining instances that have finished their calls.
    pub(super) fn stop_drained(&mut self, key: InstanceKey, turn: &mut Turn<'_>) {
        let Some(entry) = self.pools.get(key) else {
            return;
        };
        let kind = entry.provider();
        for (id, reservation, reason) in entry.remove_drained(self.is_shutting_down) {
            self.stop(kind, key, id.clone(), Some(reservation), turn);
            // This includes an instance that was to sleep for its memory, and could not.
            if reason == StopReason::LeastValuable {
                self.stops.await_capacity(&id, turn.now);
            }
        }
    }

    /// Stops an instance that is not in a pool, or no longer.
    pub(super) fn stop(
        &mut self,
        kind: Kind,
        key: InstanceKey,
        id: InstanceId,
        reservation: Option<Reservation>,
        turn: &mut Turn<'_>,
    ) {
        let function = self.pools.get(key).map(PoolEntry::function);
        let stop = self.stops.begin(kind, function, id, reservation, turn.now);
        turn.actions.push(stop);
    }

    /// The active pools of all records and versions of a function.
    fn pools_of(&self, function: &Function) -> impl Iterator<Item = (InstanceKey, &PoolEntry)> {
        self.pools.active().filter(|(_, entry)| {
            let other = entry.function();
            other.function_id == function.function_id && other.space == function.space
        })
    }
}
