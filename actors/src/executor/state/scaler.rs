//! Starts the instances that pools need, and frees capacity for them.

use std::sync::Arc;

use protocol::{Component, Effect, ErrorCode, Failure, InstanceKey};

use super::Dependencies;
use super::capacity::Capacity;
use super::demand::MemoryUse;
use super::eviction::Eviction;
use super::inventory::Inventory;
use super::releases::{self, SharedMax};
use super::rollout::{self, StartRule};
use super::scale::ScaleUp;
use super::starts::StartLimit;
use super::turn::{Action, Turn};
use super::{spread, standby};
use crate::instances::Pool;
use crate::instances::history::Step;
use crate::router::plan::Plan;

/// Begins every start, and remembers the pools whose starts have to wait.
#[derive(Debug)]
pub(super) struct Scaler {
    dependencies: Dependencies,
    capacity: Capacity,
}

impl Scaler {
    pub(super) fn new(dependencies: Dependencies) -> Self {
        Self {
            capacity: Capacity::new(dependencies.budget.clone()),
            dependencies,
        }
    }

    pub(super) fn memory_use_mut(&mut self) -> &mut MemoryUse {
        self.capacity.memory_use_mut()
    }

    pub(super) fn begin_sweep(&mut self, turn: &Turn<'_>) {
        self.capacity
            .begin_sweep(turn.now, self.dependencies.settings.memory_share);
    }

    /// Serves commands and peers. They come after the local pools, which thus have the first pick of start permits and memory.
    pub(super) fn finish_sweep(&mut self, inventory: &mut Inventory, turn: &mut Turn<'_>) {
        // The stops that the sweep began may already free enough for a waiting command.
        self.free_capacity_for_node(inventory, turn);
        for key in turn.placement.keys_waiting_on_peers() {
            if let Some(other) = releases::evict_for_peer(inventory, key, turn.placement) {
                inventory.stop_drained(other, turn);
            }
        }
        self.help_peers(inventory, turn);
        // Only now has every pool had the chance to renew its claim.
        self.capacity.finish_sweep(inventory);
    }

    /// Frees capacity for a waiting one-off instance, or else if adopted instances exceed the node's memory.
    pub(super) fn free_capacity_for_node(
        &mut self,
        inventory: &mut Inventory,
        turn: &mut Turn<'_>,
    ) {
        let mut evictions = self.capacity.evictions_for_one_off(inventory, turn.now);
        if evictions.is_empty() {
            evictions = self.capacity.evictions_for_excess(inventory);
        }
        self.evict(inventory, evictions, None, turn);
    }

    /// Starts instances for the calls of peers that are leaving or short of CPU.
    pub(super) fn help_peers(&mut self, inventory: &mut Inventory, turn: &mut Turn<'_>) {
        let mut helped = 0;
        for key in turn.placement.keys_of_peers_in_need() {
            let adopting = inventory.adoption.count(key);
            let entry = inventory.pools.get_mut(key);
            let Some(entry) = entry.filter(|entry| entry.pool().is_some()) else {
                continue;
            };
            let Some(for_peer) = entry.plan(adopting, turn.placement).for_peer else {
                continue;
            };
            entry.spread_mut().request_for_peer(for_peer);
            inventory.pools.activate(key);
            let actions_before = turn.actions.len();
            self.scale(inventory, key, turn);
            helped += usize::from(turn.actions.len() > actions_before);
            if helped == spread::HELPED_MAX {
                break;
            }
        }
    }

    /// Takes an instance from a pool whose nested calls need its memory.
    pub(super) fn yield_to_children(
        &mut self,
        inventory: &mut Inventory,
        key: InstanceKey,
        turn: &mut Turn<'_>,
    ) {
        let evictions = self.capacity.evictions_for_children(inventory, key);
        self.evict(inventory, evictions, Some(key), turn);
    }

    /// Queues a pool for [`Scaler::scale_blocked`].
    pub(super) fn block(&mut self, key: InstanceKey) {
        self.capacity.block(key);
    }

    /// Scales the blocked pools, longest waiting call first.
    pub(super) fn scale_blocked(&mut self, inventory: &mut Inventory, turn: &mut Turn<'_>) {
        let blocked = self.capacity.take_blocked();
        for key in inventory.pools.longest_waiting_first(blocked) {
            self.scale(inventory, key, turn);
        }
    }

    /// Scales a pool up, unless it must wait for its rollout, the first listing or memory.
    pub(super) fn scale(
        &mut self,
        inventory: &mut Inventory,
        key: InstanceKey,
        turn: &mut Turn<'_>,
    ) {
        let Turn { now, placement, .. } = *turn;
        self.capacity.update_headroom(inventory, key, placement);
        let view = inventory.start_view(key, turn);
        let coming = inventory.coming(key);
        let role = inventory.role(key);
        let Some(entry) = inventory.pools.get_mut(key) else {
            return;
        };
        let rule = rollout::decide(entry.workload(), &view).start;
        match rule {
            StartRule::Allowed | StartRule::Forbidden => {}
            StartRule::WaitForVolumes => self.capacity.block(key),
            // Otherwise every node's turn would have come by the time the replica is gone, and all would start one.
            StartRule::WaitForReplica => entry.spread_mut().restart_turns(),
        }
        if rule != StartRule::Allowed || !entry.is_current() {
            return;
        }
        let for_peer = entry.spread_mut().take_for_peer();
        if inventory.is_shutting_down || inventory.adoption.blocks_starts(entry.provider()) {
            return self.capacity.block(key);
        }
        if entry.pool_kind().needs_room() {
            return self.free_capacity(inventory, key, turn);
        }
        let Some(pool) = entry.pool().cloned() else {
            return;
        };
        let present = pool.status().open.saturating_add(coming);
        let for_standby = entry
            .standby()
            .map_or(0, |standby| standby.missing(present, now));
        if entry.is_staged() || (for_standby > 0 && !entry.has_waiters()) {
            // Old and new instances overlap, so they may exceed `scaling.max` together.
            let wanted = ScaleUp {
                count: for_standby,
                reason: standby::REASON.into(),
            };
            return self.begin_starts(inventory, key, &pool, &wanted, &Plan::default(), turn);
        }
        if pool.status().shrunk > 0 {
            pool.grant_waiters();
            let status = pool.status();
            let slots_coming = coming.saturating_mul(pool.concurrency()) as usize;
            if status.shrunk > 0 && status.waiters > slots_coming {
                // There is not enough memory to thaw an instance, and a new one would need even more.
                return self.free_capacity(inventory, key, turn);
            }
        }
        if !entry.check_placement(role, placement)
            || (for_peer.is_none() && !entry.may_want_starts(&pool))
        {
            return;
        }
        let plan = Plan {
            for_peer,
            ..entry.plan(inventory.adoption.count(key), placement)
        };
        let backoff = self.dependencies.settings.start_backoff;
        let replacements = entry.replacements(&pool, coming);
        let is_replacing = replacements.is_some();
        let mut wanted =
            replacements.unwrap_or_else(|| entry.wanted_starts(&pool, coming, now, backoff, &plan));
        if wanted.count == 0 {
            return;
        }
        let memory_mb = entry.function().limits().memory_mb;
        let budget = &self.dependencies.budget;
        if !budget.could_fit(memory_mb) {
            return pool.fail_waiters(&too_large(memory_mb, budget.memory_max_mb()));
        }
        if !is_replacing {
            self.limit_to_shared_max(inventory, key, &mut wanted, turn);
        }
        self.begin_starts(inventory, key, &pool, &wanted, &plan, turn);
    }

    /// Evicts instances of the function's other releases if possible, and reduces `wanted` to what `scaling.max` then allows.
    fn limit_to_shared_max(
        &mut self,
        inventory: &mut Inventory,
        key: InstanceKey,
        wanted: &mut ScaleUp,
        turn: &mut Turn<'_>,
    ) {
        let Some(mut shared) = SharedMax::of(inventory, key, turn) else {
            return;
        };
        while shared.headroom() < wanted.count
            && let Some((other, is_idle)) = shared.evict(inventory)
        {
            inventory.stop_drained(other, turn);
            if !is_idle {
                break;
            }
            shared.recount(inventory, turn.placement);
        }
        if shared.headroom() < wanted.count {
            wanted.count = shared.headroom();
            self.capacity.block(key);
        }
    }

    /// Begins as many of the `wanted` starts as the backoff, the start permits and the budget allow.
    fn begin_starts(
        &mut self,
        inventory: &mut Inventory,
        key: InstanceKey,
        pool: &Pool,
        wanted: &ScaleUp,
        plan: &Plan,
        turn: &mut Turn<'_>,
    ) {
        let now = turn.now;
        let present = inventory.present(key).saturating_add(plan.on_peers);
        for started in 0..wanted.count {
            let entry = &mut inventory.pools[key];
            if entry.backoff().blocks_starts(now) {
                return entry.reject_waiters(inventory.starts.count(key), now);
            }
            let registered = Arc::clone(entry.registered());
            let function = &registered.function;
            let limit = StartLimit::of(entry.provider(), &self.dependencies);
            if !inventory.starts.has_permit_for(key, &function.space, limit) {
                return self.capacity.block(key);
            }
            let memory_mb = function.limits().memory_mb;
            let Some(mut reservation) = self.dependencies.budget.reserve_for(key, memory_mb) else {
                return self.free_capacity(inventory, key, turn);
            };
            if entry.workload().is_resident() {
                pool.count_copy(&mut reservation);
            }
            pool.history()
                .record(Step::Start, None, wanted.reason.clone());
            let (id, cancel) = inventory
                .starts
                .begin(key, function.space.clone(), limit, now);
            let starting = inventory.starts.count(key);
            entry.on_start_begun(starting);
            if plan.for_peer.is_some() {
                // Otherwise the instance would stop as unneeded before the peer's calls arrive.
                pool.note_need(pool.status().open.saturating_add(starting));
            }
            let is_for_min = present.saturating_add(started) < function.scaling().min;
            turn.actions.push(Action::Start {
                id,
                registered,
                reservation,
                is_for_min,
                cancel,
            });
            self.capacity
                .update_headroom(inventory, key, turn.placement);
        }
    }

    fn free_capacity(&mut self, inventory: &mut Inventory, key: InstanceKey, turn: &mut Turn<'_>) {
        self.capacity.note_shortage(key);
        if self.capacity.preempt_build(inventory, key, turn.now) {
            return;
        }
        let evictions = self.capacity.evictions_for(inventory, key, turn);
        let is_evicting = !evictions.is_empty();
        self.evict(inventory, evictions, Some(key), turn);
        self.stop_first_if_full(inventory, key, is_evicting, turn);
    }

    /// Gives the capacity of an outdated instance to its replacement, if nothing else can make space for that.
    fn stop_first_if_full(
        &self,
        inventory: &mut Inventory,
        key: InstanceKey,
        is_evicting: bool,
        turn: &mut Turn<'_>,
    ) {
        let Some(pool) = inventory.pools.pool(key).cloned() else {
            return;
        };
        let budget = &self.dependencies.budget;
        let function = inventory.pools[key].function();
        let memory_mb = function.limits().memory_mb;
        let is_relief_coming = is_evicting
            || budget.has_claim(key)
            || inventory.coming(key) > 0
            || inventory.stops.frees_capacity_soon(turn.now)
            || inventory.stops.holds_capacity_of(function);
        let rolling = inventory.pools[key].rolling_mut();
        if rolling.on_shortage(&pool, is_relief_coming, turn.now) {
            budget.claim(key, memory_mb);
            inventory.stop_drained(key, turn);
        }
    }

    /// Frees capacity for the pool `for_key`, or else for a one-off instance.
    fn evict(
        &mut self,
        inventory: &mut Inventory,
        evictions: Vec<Eviction>,
        for_key: Option<InstanceKey>,
        turn: &mut Turn<'_>,
    ) {
        for eviction in evictions {
            if let Some(key) = eviction.yielding_pool() {
                self.capacity.note_yield(key, turn.now);
            }
            eviction.apply(
                inventory,
                for_key,
                self.dependencies.settings.sweep_interval,
                turn,
            );
        }
    }
}

/// The error for an instance that would not fit even on an empty node.
fn too_large(memory_mb: u32, max_mb: u64) -> Failure {
    let message = format!(
        "an instance needs {memory_mb} MiB, but this node's memory limit for all instances is {max_mb} MiB"
    );
    Failure::new(
        ErrorCode::Overloaded,
        Component::Provider,
        Effect::Refused,
        message,
    )
}
