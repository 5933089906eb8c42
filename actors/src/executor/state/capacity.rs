//! Tracks the pools that cannot start an instance yet, and chooses what to evict for them.
//!
//! Idle instances first go to sleep, and memory is reclaimed from those with `scaling.freeze`. If that is not enough, the node
//! evicts the least valuable idle instances, then instances of spaces that exceed their fair share, and finally instances of functions in the same space
//! that have several. It never evicts a protected instance. The last instance of a function in regular use does not count
//! as idle, unless the pool that needs capacity has no instance on any node.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use protocol::{InstanceId, InstanceKey};
use tokio::time::Instant;

use super::children::Children;
use super::demand::MemoryUse;
use super::eviction::Eviction;
use super::freeze::FreezerTask;
use super::resources::Resources;
use super::share::FairShare;
use super::standby::Standby;
use super::{InstancePlacement, Inventory, Turn, neighbours};
use crate::instances::budget::Evictable;
use crate::instances::budget::one_off::OneOffKind;
use crate::instances::pool::{InstanceStatus, Pool};
use crate::instances::standby::Urgency;
use crate::instances::stop_reason::StopReason;
use crate::instances::{Budget, Kind};

/// A function that uses at least `1 / OWN_SHARE` of the node's memory or instance limit evicts only sleeping instances.
const OWN_SHARE: u64 = 2;

/// How long a pool that gave up an instance evicts nothing. Otherwise its backlog would take the memory back after one call.
const YIELD_TIME: Duration = Duration::from_mins(1);

#[derive(Debug)]
pub(super) struct Capacity {
    budget: Budget,
    /// Pools that wait for capacity, a start permit, their volumes or the first listing.
    blocked: BTreeSet<InstanceKey>,
    /// Pools that lacked capacity since the last sweep began. Only their claims on the budget outlast that sweep.
    starved: HashSet<InstanceKey>,

    /// When pools were last asked to give up an instance for a neighbour.
    yielded_at: HashMap<InstanceKey, Instant>,
    memory_use: MemoryUse,
}

/// An idle instance above its function's `min`.
struct Candidate {
    key: InstanceKey,
    kind: Kind,
    pool: Arc<Pool>,
    instance: InstanceStatus,
    /// Expected invocations per second and reserved MiB.
    value: f64,
    is_slow_to_stop: bool,
    /// Whether the instance can sleep, and its function allows that.
    may_sleep: bool,
    /// Whether its function has `scaling.freeze`.
    may_reclaim: bool,
    /// Whether its function is in regular use, and would have no instance left on this node.
    is_last_in_use: bool,
}

impl Capacity {
    pub(super) fn new(budget: Budget) -> Self {
        Self {
            budget,
            blocked: BTreeSet::new(),
            starved: HashSet::new(),
            yielded_at: HashMap::new(),
            memory_use: MemoryUse::new(),
        }
    }

    /// Queues a pool to be scaled again when capacity is freed.
    pub(super) fn block(&mut self, key: InstanceKey) {
        self.blocked.insert(key);
    }

    /// Blocks a pool that the budget cannot fit, and keeps its claim alive.
    pub(super) fn note_shortage(&mut self, key: InstanceKey) {
        self.block(key);
        self.starved.insert(key);
    }

    pub(super) fn note_yield(&mut self, key: InstanceKey, now: Instant) {
        self.yielded_at.insert(key, now);
    }

    pub(super) fn take_blocked(&mut self) -> BTreeSet<InstanceKey> {
        std::mem::take(&mut self.blocked)
    }

    pub(super) fn memory_use_mut(&mut self) -> &mut MemoryUse {
        &mut self.memory_use
    }

    pub(super) fn begin_sweep(&mut self, now: Instant, memory_share: f64) {
        self.memory_use.begin_sweep(now, memory_share);
        self.starved.clear();
        self.yielded_at.retain(|_, at| now < *at + YIELD_TIME);
    }

    /// Releases the claims of pools that did not ask for capacity during the sweep, and publishes what could be evicted.
    pub(super) fn finish_sweep(&self, inventory: &Inventory) {
        self.budget.retain_claims(|key| self.starved.contains(key));
        let mut evictable = Evictable::default();
        for Candidate { instance, .. } in self.candidates(inventory, None) {
            evictable.idle_mb += instance.memory_mb;
            if instance.is_asleep {
                evictable.sleeping.memory_mb += instance.memory_mb;
                evictable.sleeping.instances += 1;
            }
        }
        self.budget.set_evictable(evictable);
        let sleeping = evictable.sleeping;
        metrics::gauge!("hearth_instances_sleeping").set(sleeping.instances);
        metrics::gauge!("hearth_instances_sleeping_bytes").set((sleeping.memory_mb << 20) as f64);
    }

    /// Updates the memory that a pool must leave free for its nested calls. A function may always have one instance.
    pub(super) fn update_headroom(
        &self,
        inventory: &Inventory,
        key: InstanceKey,
        placement: &dyn InstancePlacement,
    ) {
        let budget = &self.budget;
        let missing_mb = Children::of(inventory, budget.nested_calls(), key).missing_mb;
        let is_exempt = missing_mb > 0 && inventory.in_cluster(key, placement) == 0 && {
            let entry = &inventory.pools[key];
            let needed_mb = budget.used().memory_mb
                + u64::from(entry.function().limits().memory_mb)
                + missing_mb;
            needed_mb > budget.memory_max_mb()
        };
        budget.set_headroom(key, if is_exempt { 0 } else { missing_mb });
    }

    /// Takes one instance from a pool that filled the memory before its first nested call, or before its children stopped.
    pub(super) fn evictions_for_children(
        &self,
        inventory: &Inventory,
        key: InstanceKey,
    ) -> Vec<Eviction> {
        let budget = &self.budget;
        let missing_mb = Children::of(inventory, budget.nested_calls(), key).missing_mb;
        if missing_mb == 0 || inventory.stops.len() > 0 {
            return Vec::new();
        }
        let entry = &inventory.pools[key];
        let idle = self.candidates(inventory, Some(key));
        let idle_mb: u64 = idle.iter().map(|idle| idle.instance.memory_mb).sum();
        let can_spare = entry.pool().is_some_and(|pool| {
            let status = pool.status();
            status.open == status.up && status.open > entry.function().scaling().min.max(1)
        });
        let is_lacking = budget.used().memory_mb + missing_mb > budget.memory_max_mb() + idle_mb;
        let eviction = Eviction::DrainNextIdle(key, 1, StopReason::ForNestedCalls);
        Vec::from_iter((can_spare && is_lacking).then_some(eviction))
    }

    /// Chooses what to evict so that a pool can wake a sleeping or reclaimed instance or, if it has none, start a new one.
    pub(super) fn evictions_for(
        &self,
        inventory: &Inventory,
        for_key: InstanceKey,
        turn: &Turn<'_>,
    ) -> Vec<Eviction> {
        let now = turn.now;
        let entry = &inventory.pools[for_key];
        let has_yielded =
            self.yielded_at.contains_key(&for_key) && inventory.present_with_memory(for_key) > 0;
        let awaits_stop = inventory.stops.frees_capacity_soon(now);
        // A stop can take seconds, so a wake-up waits only for evictions. Otherwise it would stop all instances that cannot sleep.
        let may_overtake =
            entry.pool_kind().status().shrunk > 0 && !inventory.stops.awaits_eviction(now);
        if has_yielded || (awaits_stop && !may_overtake) {
            return Vec::new();
        }
        let shortage = self.shortage(inventory, for_key);
        let mut candidates = self.candidates(inventory, Some(for_key));
        // Without `scaling.sleep`, a sleeping instance would be gone by now, so none of these rules spares it.
        let mut spare = |is_spared: &dyn Fn(&Candidate) -> bool| {
            candidates.retain(|candidate| candidate.instance.is_asleep || !is_spared(candidate));
        };
        let is_too_large = self.is_too_large(inventory, for_key);
        spare(&|_| is_too_large);
        if !inventory.is_starving(for_key, turn.placement) {
            // Instances on peers do not excuse this, because a backlog would make every node evict its own at the same time.
            spare(&|candidate| candidate.is_last_in_use);
        }
        if FairShare::new(inventory, &self.budget).is_exceeded_without_calls(entry, now) {
            let space = &entry.function().space;
            spare(&|candidate| inventory.pools[candidate.key].function().space != *space);
        }
        if let Some(standby) = entry.standby().filter(|_| !entry.has_waiters()) {
            // The old instances still serve, even if they are idle at this moment.
            spare(&|candidate| standby.replaces(candidate.key));
        }
        if let Some(evictions) = shrink_one(&candidates, shortage) {
            return evictions;
        }
        let lacking = lacking(&candidates, shortage);
        if awaits_stop || (is_too_large && lacking != Resources::default()) {
            return Vec::new();
        }
        if lacking != Resources::default() {
            let idle = candidates
                .iter()
                .map(|candidate| &candidate.instance.id)
                .collect();
            return self.claim_share(inventory, for_key, lacking, &idle, turn);
        }
        victims(candidates, shortage)
    }

    /// Stops a build step if a pool lacks memory that the step holds, and that unused instances cannot provide.
    pub(super) fn preempt_build(
        &self,
        inventory: &Inventory,
        key: InstanceKey,
        now: Instant,
    ) -> bool {
        if self.budget.building_spaces().is_empty() || self.is_too_large(inventory, key) {
            return false;
        }
        let unused = self.unused_candidates(inventory, key);
        let lacking = lacking(&unused, self.shortage(inventory, key));
        lacking != Resources::default()
            && !inventory.stops.frees_capacity_soon(now)
            && self.budget.preempt_build(lacking.memory_mb)
    }

    /// The sleeping instances, and the idle ones of functions that are not in regular use.
    fn unused_candidates(&self, inventory: &Inventory, for_key: InstanceKey) -> Vec<Candidate> {
        let mut candidates = self.candidates(inventory, Some(for_key));
        candidates.retain(|candidate| {
            candidate.instance.is_asleep
                || !inventory.pools[candidate.key].demand().is_in_regular_use()
        });
        candidates
    }

    /// Chooses idle instances to evict for a waiting command or secret check, if that frees enough. A build step evicts only
    /// unused instances, and also if they free less than it wants.
    pub(super) fn evictions_for_one_off(
        &self,
        inventory: &Inventory,
        now: Instant,
    ) -> Vec<Eviction> {
        let budget = &self.budget;
        let Some((key, kind, needed)) = budget.waiting_one_off() else {
            return Vec::new();
        };
        let shortage = Resources {
            memory_mb: needed.memory_mb.saturating_sub(budget.memory_max_mb()),
            instances: needed
                .instances
                .saturating_sub(budget.instances_max())
                .into(),
        };
        if inventory.stops.frees_capacity_soon(now) {
            return Vec::new();
        }
        let is_build = kind == OneOffKind::Build;
        let candidates = if is_build {
            self.unused_candidates(inventory, key)
        } else {
            self.candidates(inventory, Some(key))
        };
        if !is_build && lacking(&candidates, shortage) != Resources::default() {
            return Vec::new();
        }
        shrink_one(&candidates, shortage).unwrap_or_else(|| victims(candidates, shortage))
    }

    /// Puts instances back to sleep while the node exceeds its memory. After a crash, it adopts them all with their full limits.
    pub(super) fn evictions_for_excess(&self, inventory: &Inventory) -> Vec<Eviction> {
        if self.budget.used().memory_mb <= self.budget.memory_max_mb() {
            return Vec::new();
        }
        let candidates = self.candidates(inventory, None);
        if candidates.iter().any(Candidate::is_shrinking) {
            return Vec::new();
        }
        let sleep = |candidate: &Candidate| candidate.begin_sleep(StopReason::MemoryExceeded);
        Vec::from_iter(candidates.iter().find_map(sleep))
    }

    /// Evicts from spaces above their fair share or from neighbours, and claims the capacity. `lacking` is what the `idle` instances
    /// cannot provide.
    fn claim_share(
        &self,
        inventory: &Inventory,
        key: InstanceKey,
        lacking: Resources,
        idle: &HashSet<&InstanceId>,
        turn: &Turn<'_>,
    ) -> Vec<Eviction> {
        let entry = &inventory.pools[key];
        let function = entry.function();
        let is_needed = match entry.standby().filter(|_| !entry.has_waiters()) {
            Some(standby) => standby.urgency() > Urgency::Normal,
            None => entry.has_waiters() || entry.pool_kind().instances() < function.scaling().min,
        };
        let share = FairShare::new(inventory, &self.budget);
        let evictions = || {
            (share.evictions(entry, lacking, idle, turn.now))
                .or_else(|| neighbours::evictions(inventory, turn.placement, entry, lacking, idle))
                .or_else(|| entry.standby()?.evictions(inventory, key, lacking, idle))
        };
        if is_needed && let Some(evictions) = evictions() {
            self.budget.claim(key, function.limits().memory_mb);
            return evictions;
        }
        // The memory of an instance that stopped first stays reserved for its replacement.
        if !entry.rolling().is_owed() {
            self.budget.retain_claims(|other| *other != key);
        }
        Vec::new()
    }

    /// Whether a pool has reached its [`OWN_SHARE`].
    fn is_too_large(&self, inventory: &Inventory, key: InstanceKey) -> bool {
        let entry = &inventory.pools[key];
        let memory_mb = u64::from(entry.function().limits().memory_mb);
        let own = entry.pool_kind().instances() + inventory.coming(key);
        let own = u64::from(own.saturating_sub(entry.pool_kind().status().shrunk));
        own * memory_mb * OWN_SHARE >= self.budget.memory_max_mb()
            || own * OWN_SHARE >= u64::from(self.budget.instances_max())
    }

    /// The resources that a pool lacks for one more running instance.
    fn shortage(&self, inventory: &Inventory, key: InstanceKey) -> Resources {
        let entry = &inventory.pools[key];
        let budget = &self.budget;
        let memory_mb = u64::from(entry.function().limits().memory_mb);
        let instances = entry.pool().into_iter().flat_map(|pool| pool.instances());
        let shrunk = instances.filter(|instance| instance.is_open && instance.is_shrunk);
        let held_mb = shrunk.map(|instance| instance.memory_mb).max();
        let used = budget.unavailable_to(key);
        let instances = used.instances + u32::from(held_mb.is_none());
        Resources {
            memory_mb: (used.memory_mb + memory_mb - held_mb.unwrap_or(0))
                .saturating_sub(budget.memory_max_mb()),
            instances: instances.saturating_sub(budget.instances_max()).into(),
        }
    }

    /// The evictable instances in eviction order: quick to stop before slow, frozen before running, then least valuable
    /// first.
    fn candidates(&self, inventory: &Inventory, for_key: Option<InstanceKey>) -> Vec<Candidate> {
        let mut candidates = Vec::new();
        let children = for_key.map(|key| Children::of(inventory, self.budget.nested_calls(), key));
        let children = children.unwrap_or_default();
        for (key, entry) in inventory.pools.active() {
            let Some(pool) = entry
                .pool()
                .filter(|_| entry.workload().takes_calls() && !entry.is_pinned())
            else {
                continue;
            };
            let function = entry.function();
            let mut idle = pool.instances();
            // An instance that could not sleep has drained itself. It stays a candidate until its stop begins.
            idle.retain(|instance| instance.is_open || instance.sleep_obstacle.is_some());
            let open = u32::try_from(idle.len()).unwrap_or(u32::MAX);
            idle.retain(|instance| instance.busy == 0);
            idle.sort_by_key(|instance| {
                (
                    !instance.freeze.is_frozen(),
                    instance.memory_mb,
                    instance.idle_since,
                )
            });
            if Some(key) == for_key {
                // Spare the last one, which is the instance to be thawed.
                idle.retain(|instance| instance.is_shrunk);
                idle.pop();
            }
            let kept = (function.scaling().min)
                .max(entry.standby().map_or(0, Standby::protected_count))
                .max(children.keys.contains(&key).into());
            let above_min = (kept + 1..=open).rev();
            candidates.extend(above_min.zip(idle).map(|(up, instance)| {
                let memory_mb = u32::try_from(instance.memory_mb).unwrap_or(u32::MAX);
                let value = entry.demand().call_rate(up, &self.memory_use) / f64::from(memory_mb);
                Candidate {
                    key,
                    kind: Kind::of(function),
                    pool: Arc::clone(pool),
                    may_sleep: instance.can_sleep && function.scaling().sleep,
                    may_reclaim: function.scaling().freeze,
                    instance,
                    value,
                    is_slow_to_stop: inventory.stops.is_slow(function),
                    is_last_in_use: up == 1 && entry.demand().is_in_regular_use(),
                }
            }));
        }
        candidates.sort_by(|left, right| {
            let rank = |candidate: &Candidate| {
                (
                    candidate.is_slow_to_stop,
                    !candidate.instance.freeze.is_frozen(),
                )
            };
            rank(left)
                .cmp(&rank(right))
                .then(left.value.total_cmp(&right.value))
                .then(left.instance.idle_since.cmp(&right.instance.idle_since))
        });
        candidates
    }
}

impl Candidate {
    /// Whether the instance is about to stop, or in a transition after which it will have less memory or be able to sleep.
    fn is_shrinking(&self) -> bool {
        let state = self.instance.freeze;
        self.instance.is_draining
            || (state.is_in_transition() && (state.is_frozen() || self.may_sleep))
    }

    fn begin_sleep(&self, reason: StopReason) -> Option<Eviction> {
        let transition = self
            .may_sleep
            .then(|| self.pool.begin_sleep(&self.instance.id))??;
        Some(Eviction::Shrink(
            self.kind,
            FreezerTask::Sleep(transition, reason),
        ))
    }

    fn begin_reclaim(&self) -> Option<Eviction> {
        let transition = self
            .may_reclaim
            .then(|| self.pool.begin_reclaim(&self.instance.id))??;
        Some(Eviction::Shrink(
            self.kind,
            FreezerTask::Reclaim(transition),
        ))
    }
}

/// What is still missing once all candidates have stopped.
fn lacking(candidates: &[Candidate], shortage: Resources) -> Resources {
    let sizes =
        (candidates.iter()).map(|candidate| Resources::of_instance(candidate.instance.memory_mb));
    sizes.fold(shortage, Resources::minus)
}

/// Frees memory without stopping a candidate, one at a time because the gain is unknown. Returns `None` if that is not
/// possible, and no eviction while an earlier one is in progress.
fn shrink_one(candidates: &[Candidate], shortage: Resources) -> Option<Vec<Eviction>> {
    if candidates.iter().any(Candidate::is_shrinking) {
        return Some(Vec::new());
    }
    if shortage.memory_mb == 0 {
        return None;
    }
    // A running instance sleeps only where it would be stopped, which is not the case if that would free too little.
    let is_enough = lacking(candidates, shortage) == Resources::default();
    let mut sleepers =
        (candidates.iter()).filter(|candidate| is_enough || candidate.instance.freeze.is_frozen());
    let mut eviction =
        sleepers.find_map(|candidate| candidate.begin_sleep(StopReason::LeastValuable));
    if eviction.is_none() && shortage.instances == 0 {
        eviction = candidates.iter().find_map(Candidate::begin_reclaim);
    }
    eviction.map(|eviction| vec![eviction])
}

/// The candidates to stop: beginning with the last, each is spared if the remaining ones cover the shortage.
fn victims(mut candidates: Vec<Candidate>, shortage: Resources) -> Vec<Eviction> {
    let covers = |memory_mb, count: usize| {
        memory_mb >= shortage.memory_mb && count as u64 >= shortage.instances
    };
    let mut total_mb: u64 = candidates
        .iter()
        .map(|candidate| candidate.instance.memory_mb)
        .sum();
    for index in (0..candidates.len()).rev() {
        let without_mb = total_mb - candidates[index].instance.memory_mb;
        if covers(without_mb, candidates.len() - 1) {
            candidates.remove(index);
            total_mb = without_mb;
        }
    }
    candidates
        .into_iter()
        .map(|victim| {
            Eviction::DrainIfIdle(victim.key, victim.instance.id, StopReason::LeastValuable)
        })
        .collect()
}
