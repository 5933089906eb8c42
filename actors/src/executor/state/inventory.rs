//! Answers the questions that span several parts of the executor's state.

use catalog::registry::{Registry, Role};
use protocol::{Function, InstanceKey};
use tokio::time::Instant;

use super::rollout::PoolView;
use super::{Adoption, InstancePlacement, PoolEntry, PoolTable, Starts, Stops};
use crate::instances::PoolKind;

/// A borrowed view of this node's instances in every phase of their lives.
#[derive(Clone, Copy)]
pub(super) struct Inventory<'a> {
    pub(super) registry: &'a Registry,
    pub(super) pools: &'a PoolTable,
    pub(super) starts: &'a Starts,
    pub(super) stops: &'a Stops,
    pub(super) adoption: &'a Adoption,
}

impl Inventory<'_> {
    pub(super) fn role(&self, key: InstanceKey) -> Role {
        self.pools.get(key).map_or(Role::Standalone, |entry| {
            self.registry.role(entry.registered())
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
            || entry.standby().is_some();
        is_used || (entry.is_current() && is_wanted)
    }

    /// Collects the facts for a rollout decision, skipping lookups that cannot affect the pool's workload.
    pub(super) fn rollout_view(
        &self,
        key: InstanceKey,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> PoolView {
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
            is_displaced: self.registry.is_displaced(function),
            is_withdrawn: entry.is_withdrawn(now),
            is_node_leaving: placement.is_leaving(),
            is_node_drained: placement.is_drained(),
            ..PoolView::default()
        };
        if entry.is_pinned() {
            let active = self
                .registry
                .active_record(&function.space, &function.function_id);
            // A restarted executor has its pools before it has a registry.
            view.has_lost_volumes =
                self.registry.is_loaded && active.is_none_or(|record| record.key != key);
            view.hold_reason = placement.hold_reason(function);
        }
        view
    }

    /// Like [`Self::rollout_view`], with the facts that only a start depends on. Finding them scans all active pools.
    pub(super) fn start_view(
        &self,
        key: InstanceKey,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> PoolView {
        let mut view = self.rollout_view(key, now, placement);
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
                || placement.may_have_copy(function);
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

    /// The active pools of all records and versions of a function.
    fn pools_of(&self, function: &Function) -> impl Iterator<Item = (InstanceKey, &PoolEntry)> {
        self.pools.active().filter(|(_, entry)| {
            let other = entry.function();
            other.function_id == function.function_id && other.space == function.space
        })
    }
}
