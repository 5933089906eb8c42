//! The executor's state machine. Each event handler returns the actions to execute, and does no I/O.
//!
//! [`State`] only coordinates. Each of its parts owns its data: [`PoolTable`], [`Starts`], [`Stops`], [`Adoption`] and
//! [`Capacity`]. The policies are pure functions in [`rollout`] and [`scale`].

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use catalog::registry::{RegisteredFunction, Registry};
use config::settings::ExecutorSettings;
use protocol::{
    Component, Effect, ErrorCode, Failure, Function, FunctionId, Generation, InstanceId,
    InstanceKey, Space,
};
use providers::{FoundInstance, LaunchedInstance, StartActivity};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::DrainStep;
use crate::calls::FunctionKey;
use crate::instances::budget::{Budget, Reservation};
use crate::instances::history::Step;
use crate::instances::journal::Journal;
use crate::instances::pool::{HealthCheck, Pool};
use crate::instances::pool_checks::PoolChecks;
use crate::instances::standby::{StandbyReport, StandbyRequest, StandbyState};
use crate::instances::{Kind, PoolKind, Pools};
use crate::router::plan::Plan;

mod adoption;
mod backoff;
mod capacity;
mod children;
mod demand;
mod freeze;
mod inventory;
mod known;
mod neighbours;
mod peers;
mod pools;
mod releases;
mod rollout;
mod scale;
mod secrets;
mod share;
mod shutdown;
mod spread;
mod standby;
mod starts;
mod stops;
mod timers;

use adoption::Adoption;
use capacity::Capacity;
pub(super) use freeze::FreezerTask;
use inventory::Inventory;
use known::KnownFunctions;
pub(super) use peers::InstancePlacement;
use pools::{PoolEntry, PoolTable};
use releases::SharedMax;
use rollout::{PoolView, StartRule};
use scale::ScaleUp;
use share::Eviction;
use shutdown::StopStage;
use standby::{Standby, Supply};
pub(super) use starts::StartId;
use starts::{StartLimit, Starts};
use stops::Stops;
pub(super) use stops::short_grace;

#[derive(Debug)]
pub(super) enum Action {
    Start {
        id: StartId,
        registered: Arc<RegisteredFunction>,
        reservation: Reservation,
        /// Whether the cluster needs this instance to reach `scaling.min`.
        is_for_min: bool,
        /// Cancelled when the start is evicted.
        cancel: CancellationToken,
    },
    /// Stop and remove an instance, and then release its reservation.
    Stop {
        kind: Kind,
        id: InstanceId,
        reservation: Option<Reservation>,
    },
    /// Adopt an instance of an earlier generation.
    Adopt {
        kind: Kind,
        found: FoundInstance,
        registered: Arc<RegisteredFunction>,
    },
    /// Send health checks to instances of a record.
    CheckHealth(Arc<RegisteredFunction>, Vec<HealthCheck>),
    /// Freeze or thaw an instance, or reclaim its memory.
    Freezer { kind: Kind, task: FreezerTask },
    /// Delete the local state of a removed function. `keeps_logs` spares its logs and calls on disk.
    Forget { name: FunctionKey, keeps_logs: bool },
}

/// What the executor needs besides its own state; each incarnation gets a copy.
#[derive(Debug, Clone)]
pub(super) struct Dependencies {
    /// This node's generation: instances of an earlier one cannot belong to a start of this one.
    pub(super) generation: Generation,
    pub(super) settings: ExecutorSettings,
    /// `node.start_timeout`.
    pub(super) start_timeout: Duration,
    /// The node's CPUs, rounded up.
    pub(super) cpus: usize,
    /// The providers whose starts only the CPUs limit.
    pub(super) cpu_bound_kinds: Vec<Kind>,
    pub(super) budget: Budget,
    pub(super) pool_checks: PoolChecks,
    pub(super) journal: Journal,
}

#[derive(Debug)]
pub(super) struct State {
    dependencies: Dependencies,
    known: KnownFunctions,
    pools: PoolTable,
    starts: Starts,
    stops: Stops,
    adoption: Adoption,
    capacity: Capacity,
    /// Set once the node shuts down.
    shutdown: Option<Shutdown>,
}

/// Which instances stop with the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shutdown {
    StopAll,
    /// Instances with volumes keep running, and the node adopts them after its restart.
    KeepPinned,
}

impl Shutdown {
    fn stops(self, entry: &PoolEntry) -> bool {
        !(self == Self::KeepPinned && entry.is_current() && entry.is_pinned())
    }
}

impl State {
    /// Takes over the published pools, so that restarting the executor interrupts no call.
    pub(super) fn new(dependencies: Dependencies, published: &Pools) -> Self {
        let pools = PoolTable::new(published);
        let records = pools
            .iter()
            .map(|(_, entry)| Arc::clone(entry.registered()));
        Self {
            known: KnownFunctions::new(records.collect()),
            pools,
            starts: Starts::default(),
            stops: Stops::new(&dependencies.settings),
            adoption: Adoption::default(),
            capacity: Capacity::new(dependencies.budget.clone()),
            shutdown: None,
            dependencies,
        }
    }

    pub(super) fn pools(&self) -> Pools {
        self.pools.snapshot()
    }

    /// Returns whether [`State::pools`] has changed since the last call.
    pub(super) fn take_pool_changes(&mut self) -> bool {
        self.pools.take_changed()
    }

    /// Opens pools for new functions and versions, and closes those of replaced and deleted ones. A function that had instances
    /// here starts one with its new record.
    pub(super) fn on_registry(
        &mut self,
        registry: &Registry,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        if self.shutdown.is_some() {
            return Vec::new();
        }
        let may_have_switched = self.known.has_other_releases_than(registry);
        let (changes, mut actions) = self.known.on_registry(registry);
        let mut outdated = BTreeSet::new();
        for registered in &changes.removed {
            outdated.insert(registered.key);
            self.clear_history_if_deleted(&name_of(registered));
        }
        let mut current = Vec::new();
        let mut opened = Vec::new();
        for registered in &changes.added {
            if registered.function.contract().is_some() {
                outdated.remove(&registered.key);
                current.push(registered.key);
                if self.pools.set_record(registered, &self.dependencies) {
                    opened.push(registered.key);
                }
            }
        }
        self.pools.inherit_demand(&opened);
        for new in &changes.added {
            if let Some(old) = secrets::predecessor(new, &changes, registry) {
                let until = now + new.function.start_timeout(self.dependencies.start_timeout);
                self.pools.transfer(old, new.key, until, &self.starts);
            }
        }
        for key in outdated {
            actions.extend(self.close(key, now));
        }
        if may_have_switched {
            let active: Vec<_> = self.pools.active().map(|(key, _)| key).collect();
            for key in active {
                actions.extend(self.retire(key, now));
                // Calls wait while volumes change owner, so that happens at once. Displaced workers wait for the sweep.
                if self.pools[key].is_pinned() {
                    let view = PoolView {
                        is_displaced: false,
                        ..self.inventory().rollout_view(key, now, placement)
                    };
                    actions.extend(self.roll_out(key, view, now));
                    opened.push(key);
                }
            }
        }
        for key in opened {
            actions.extend(self.scale(key, now, placement));
        }
        for key in current {
            if self.inventory().needs_sweeps(key) {
                self.pools.activate(key);
            }
        }
        actions
    }

    /// Runs the periodic maintenance of all active pools, and then of the node.
    pub(super) fn on_sweep(
        &mut self,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        self.capacity
            .begin_sweep(now, self.dependencies.settings.memory_share);
        for key in self.pools.begin_sweep() {
            actions.extend(self.sweep_pool(key, now, placement));
        }
        // The stops that began above may already free enough for a waiting command.
        let evictions = self.capacity.evictions_for_one_off(self.inventory(), now);
        actions.extend(self.evict(evictions, None, now));
        // Peers come after the local pools, which thus have the first pick of start permits and memory.
        for key in placement.keys_waiting_on_peers() {
            if let Some(other) = releases::evict_for_peer(self.inventory(), key, placement) {
                actions.extend(self.stop_drained(other, now));
            }
        }
        actions.extend(self.help_peers(now, placement));
        // Only now has every pool had the chance to renew its claim.
        self.capacity.finish_sweep();
        actions.extend(self.remove_closed_pools());
        actions
    }

    /// Sweeps one pool. Each step works with the instances that the previous steps left open.
    fn sweep_pool(
        &mut self,
        key: InstanceKey,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        // 1. Hand out slots that became free without an event, so that no instance looks idle while calls wait.
        match self.pools.get(key).map(PoolEntry::pool_kind) {
            Some(PoolKind::Pool(pool)) => pool.grant_waiters(),
            Some(PoolKind::Runs(runs)) => runs.clear_check_request(),
            None => return Vec::new(),
        }
        let role = self.inventory().role(key);
        if self.pools[key].expire_standby(role, now) {
            self.pools.close(key);
        }

        // 2. Drain what must go regardless of load: superseded, unhealthy and displaced instances, and those with an old
        // secret. An instance keeps its first stop reason, so this order also decides what the history shows.
        let mut actions = self.retire(key, now);
        self.pools[key].apply_health(now, placement);
        actions.extend(self.pools[key].begin_health_checks(now));
        let view = self.inventory().rollout_view(key, now, placement);
        actions.extend(self.roll_out(key, view, now));
        if let Some(pool) = self.pools.pool(key) {
            pool.drain_overdue(now);
        }

        // 3. Update the forecast, which steps 4 and 6 read.
        let coming = self.inventory().coming(key);
        let adopting = self.adoption.count(key);
        let entry = &mut self.pools[key];
        entry.forecast(coming, self.capacity.memory_use_mut());

        // 4. Drain the surplus. Instances that move to peers go first, so that they do not count among those to keep.
        entry.rebalance(adopting, now, placement);
        entry.drain_idle(role, adopting, now, placement);
        let evictions = self.capacity.evictions_for_children(self.inventory(), key);
        actions.extend(self.evict(evictions, Some(key), now));

        // 5. Stop drained instances before scaling, so that a start waits for their memory instead of evicting others.
        actions.extend(self.stop_drained(key, now));

        // 6. Start what is missing, including replacements for the instances drained above.
        actions.extend(self.scale(key, now, placement));

        // 7. Skip the pool in later sweeps if it has nothing left to do.
        if self.inventory().needs_sweeps(key) {
            self.pools.activate(key);
        } else {
            self.pools.deactivate(key);
        }
        actions
    }

    pub(super) fn freeze_idle(
        &self,
        now: Instant,
        is_available: impl Fn(Kind) -> bool,
    ) -> Vec<Action> {
        freeze::freeze_idle(
            &self.pools,
            self.dependencies.settings.freeze_after,
            now,
            is_available,
        )
    }

    /// Starts instances for the calls of peers that are leaving or short of CPU.
    pub(super) fn help_peers(
        &mut self,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        let mut helped = 0;
        for key in placement.keys_of_peers_in_need() {
            let Some(entry) = self
                .pools
                .get_mut(key)
                .filter(|entry| entry.pool().is_some())
            else {
                continue;
            };
            let Some(for_peer) = entry.plan(self.adoption.count(key), placement).for_peer else {
                continue;
            };
            entry.spread_mut().request_for_peer(for_peer);
            self.pools.activate(key);
            let started = self.scale(key, now, placement);
            helped += usize::from(!started.is_empty());
            actions.extend(started);
            if helped == spread::HELPED_MAX {
                break;
            }
        }
        actions
    }

    /// Starts and keeps the instances that a planned change needs on this node, and reports how far they are.
    pub(super) fn on_standby_request(
        &mut self,
        request: &StandbyRequest,
        has_provider: bool,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> (StandbyReport, Vec<Action>) {
        let registered = self
            .known
            .registry()
            .preview(&request.function, &request.secrets);
        let key = registered.key;
        let replaced = || {
            request
                .replaces
                .iter()
                .filter_map(|key| self.pools.get(*key))
        };
        let old = replaced().map(PoolEntry::instances_in_use).sum();
        let demand = replaced()
            .max_by_key(|entry| entry.instances_in_use())
            .map(|entry| entry.demand().clone());
        let can_run = has_provider
            && self.known.registry().is_loaded
            && !placement.is_leaving()
            && placement.allows(&registered);
        let count = standby::count_for(request, old);
        let standby = self.pools.get_mut(key).and_then(PoolEntry::standby_mut);
        match standby.filter(|standby| standby.is_for(request)) {
            _ if !can_run || self.shutdown.is_some() => {
                return (
                    self.standby_report(key, old, StandbyState::Unable, placement),
                    Vec::new(),
                );
            }
            Some(standby) => standby.renew(request.urgency, now),
            None if count == 0 => {
                return (
                    self.standby_report(key, old, StandbyState::Complete, placement),
                    Vec::new(),
                );
            }
            None => {
                self.pools.stage(&registered, &self.dependencies);
                self.pools[key].begin_standby(Standby::new(request, count, now), demand);
                self.pools.activate(key);
            }
        }
        let actions = self.scale(key, now, placement);
        let budget = &self.dependencies.budget;
        let supply = Supply {
            ready: self.pools[key].pool_kind().instances(),
            is_coming: self.inventory().coming(key) > 0
                || budget.has_claim(key)
                || budget.has_room(key, request.function.limits().memory_mb),
            is_freeing: self.stops.len() > 0,
        };
        let standby = self.pools[key].standby_mut();
        let state = standby.map_or(StandbyState::Complete, |standby| {
            standby.poll_state(supply, now)
        });
        (self.standby_report(key, old, state, placement), actions)
    }

    fn standby_report(
        &self,
        key: InstanceKey,
        old: u32,
        state: StandbyState,
        placement: &dyn InstancePlacement,
    ) -> StandbyReport {
        let ready = self.pools.pool(key).map_or(0, |pool| pool.status().open);
        StandbyReport {
            old,
            ready,
            has_route: ready > 0 || placement.has_healthy_peer(key),
            state,
        }
    }

    /// Checks the pools that requested it, longest waiting call first.
    pub(super) fn check_pools(
        &mut self,
        keys: HashSet<InstanceKey>,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        self.pools
            .longest_waiting_first(keys)
            .into_iter()
            .flat_map(|key| self.check_pool(key, now, placement))
            .collect()
    }

    /// Stops the drained instances of a pool, and starts those that it needs.
    fn check_pool(
        &mut self,
        key: InstanceKey,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        let Some(entry) = self.pools.get_mut(key) else {
            return Vec::new();
        };
        if let Some(pool) = entry.pool() {
            pool.clear_check_request();
        }
        entry.apply_health(now, placement);
        self.pools.activate(key);
        let mut actions = self.stop_drained(key, now);
        actions.extend(self.scale(key, now, placement));
        actions
    }

    /// Scales the blocked pools after capacity or a start permit became free, longest waiting call first.
    pub(super) fn on_capacity_freed(
        &mut self,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        self.pools
            .longest_waiting_first(self.capacity.take_blocked())
            .into_iter()
            .flat_map(|key| self.scale(key, now, placement))
            .collect()
    }

    pub(super) fn on_start_activity(&mut self, id: StartId, activity: StartActivity) {
        self.starts.on_activity(id, activity);
    }

    pub(super) fn on_listening(&mut self, id: StartId) {
        self.starts.on_listening(id);
    }

    pub(super) fn on_started(
        &mut self,
        id: StartId,
        result: Result<LaunchedInstance, Failure>,
        reservation: Reservation,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        let key = id.key();
        self.starts.finish(id);
        let starting = self.starts.count(key);
        let mut actions = Vec::new();
        if let Some(entry) = self.pools.get_mut(key) {
            let is_wanted = entry.is_current() && entry.pool().is_some() && self.shutdown.is_none();
            match result {
                Ok(launched) if is_wanted => entry.on_started(launched, reservation),
                Ok(launched) => actions.push(self.stops.begin(
                    entry.provider(),
                    Some(entry.function()),
                    launched.id,
                    Some(reservation),
                    now,
                )),
                Err(failure) => {
                    drop(reservation);
                    entry.on_start_failed(failure, now, self.dependencies.settings.start_backoff);
                    entry.reject_waiters(starting, now);
                }
            }
            entry.report_starting(starting);
            // A new instance is healthy, so the unhealthy ones can now be suspended.
            entry.apply_health(now, placement);
        } else {
            drop(reservation);
        }
        self.pools.activate(key);
        self.capacity.block(key);
        actions.extend(self.on_capacity_freed(now, placement));
        actions
    }

    /// Handles a start that found a replica on a peer. This is not a failure, so a release's check keeps waiting.
    pub(super) fn on_start_withdrawn(&mut self, id: StartId, now: Instant) {
        self.starts.finish(id);
        if let Some(entry) = self.pools.get_mut(id.key()) {
            entry.report_starting(self.starts.count(id.key()));
            entry.on_start_withdrawn(now);
        }
    }

    pub(super) fn on_stopped(&mut self, id: &InstanceId) -> Vec<Action> {
        self.stops.finish(id);
        self.dependencies.journal.forget(id);
        self.remove_closed_pools()
    }

    /// Handles an instance that died, or that something else removed.
    pub(super) fn on_instance_gone(
        &mut self,
        kind: Kind,
        id: &InstanceId,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        let Some((key, reservation)) = self.pools.remove_lost(id, now) else {
            return Vec::new();
        };
        // An instance that has exited may still need to be cleaned up.
        let mut actions = vec![self.stop(kind, key, id.clone(), Some(reservation), now)];
        actions.extend(self.scale(key, now, placement));
        actions
    }

    /// Begins a listing. Returns the provider's pooled instances, to be passed to [`State::on_listed`].
    pub(super) fn on_listing(&mut self, kind: Kind) -> HashSet<InstanceId> {
        self.adoption.begin_listing(kind);
        self.pools
            .instance_ids(|entry| entry.provider() == kind)
            .collect()
    }

    /// Finishes a listing, whether or not it succeeded.
    pub(super) fn on_listing_ended(&mut self, kind: Kind) {
        self.adoption.finish_listing(kind);
    }

    /// Compares the provider's instances with the pools: adopts those of current functions, removes the others, and drops pooled
    /// instances that are gone. Only instances that were in a pool `before` the listing can be missing from it.
    pub(super) fn on_listed(
        &mut self,
        kind: Kind,
        found: Vec<FoundInstance>,
        before: &HashSet<InstanceId>,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        let listed: HashSet<&InstanceId> = found.iter().map(|found| &found.id).collect();
        let lost: Vec<&InstanceId> = before.iter().filter(|id| !listed.contains(id)).collect();
        let mut actions: Vec<Action> = lost
            .into_iter()
            .flat_map(|id| self.on_instance_gone(kind, id, now, placement))
            .collect();
        let pooled: HashSet<InstanceId> = self.pools.instance_ids(|_| true).collect();
        for found in found {
            if pooled.contains(&found.id)
                || self.stops.contains(&found.id)
                || self.adoption.contains(&found.id)
                || self.dependencies.budget.is_one_off(&found.key)
            {
                continue;
            }
            let is_older = found.generation < self.dependencies.generation;
            if !is_older && self.inventory().has_unpooled_instances(found.key) {
                // The instance most likely belongs to a start or a run in progress.
                continue;
            }
            if let Some(entry) = self.pools.get(found.key)
                && entry.is_current()
                && self.shutdown.is_none()
                && found.is_adoptable
                && self.inventory().present(found.key) < entry.function().scaling().max
            {
                let registered = Arc::clone(entry.registered());
                self.adoption.begin(found.id.clone(), found.key);
                self.pools.activate(found.key);
                actions.push(Action::Adopt {
                    kind,
                    found,
                    registered,
                });
            } else {
                actions.push(self.stop(kind, found.key, found.id, None, now));
            }
        }
        actions
    }

    pub(super) fn on_adopted(
        &mut self,
        kind: Kind,
        found: &FoundInstance,
        result: Result<Arc<dyn providers::Invoke>, Failure>,
        (now, wall_time): (Instant, SystemTime),
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        self.adoption.finish(&found.id);
        let entry = self
            .pools
            .get(found.key)
            .filter(|entry| entry.is_current() && self.shutdown.is_none());
        if let (Ok(invoke), Some(entry)) = (result, entry)
            && let Some(pool) = entry.pool()
        {
            let limits = entry.function().limits();
            let inherited = self
                .dependencies
                .journal
                .inherited(&found.id)
                .and_then(|inherited| {
                    let age = wall_time
                        .duration_since(inherited.handed_over_at)
                        .unwrap_or_default();
                    let remaining = limits.timeout.checked_sub(age)?;
                    Some((inherited.busy, now + remaining))
                });
            let mut reservation = self.dependencies.budget.adopt(limits.memory_mb);
            if entry.workload().is_resident() {
                pool.count_copy(&mut reservation);
            }
            pool.add(found.id.clone(), invoke, None, inherited, reservation);
            pool.history().record(
                Step::Adopt,
                Some(&found.id),
                "found running after a restart",
            );
            pool.note_need(pool.status().up);
            return Vec::new();
        }
        let mut actions = vec![self.stop(kind, found.key, found.id.clone(), None, now)];
        // Waiting invocations may have counted on its slots.
        actions.extend(self.scale(found.key, now, placement));
        actions
    }

    /// Stops the workers that have no port, ahead of a shutdown. All other pools keep serving.
    pub(super) fn stop_workers(&mut self, shutdown: Shutdown, now: Instant) -> Vec<Action> {
        let keys: Vec<_> = self.workers(shutdown).map(|(key, _)| key).collect();
        let mut actions = Vec::new();
        for key in keys {
            if let Some(pool) = self.pools.pool(key) {
                pool.drain_all("the node shuts down");
            }
            actions.extend(self.close(key, now));
        }
        actions
    }

    /// Counts what [`State::stop_workers`] has not finished yet.
    pub(super) fn remaining_workers(&self, shutdown: Shutdown) -> usize {
        let workers = self.workers(shutdown);
        let running = workers.filter(|(key, entry)| self.has_instances(*key, entry));
        let stages = self.stops.owners().map(|(_, stage)| *stage);
        running.count() + stages.filter(|stage| *stage == StopStage::Worker).count()
    }

    /// Whether an instance that a step of the shutdown waits for is still within its stop timeout.
    pub(super) fn is_in_grace(&self, step: DrainStep, now: Instant) -> bool {
        let mut stages = self.stops.stages_in_grace(now);
        match step {
            DrainStep::Workers => stages.any(|stage| stage == StopStage::Worker),
            DrainStep::InOrder | DrainStep::Rest => stages.next().is_some(),
        }
    }

    /// Continues a shutdown. A pool with a private name closes only once its possible clients have stopped.
    pub(super) fn stop_in_order(&mut self, shutdown: Shutdown, now: Instant) -> Vec<Action> {
        self.shutdown = Some(shutdown);
        let mut closing = Vec::new();
        let mut services = HashMap::<_, Vec<_>>::new();
        let mut busy_spaces: HashSet<_> = self.stops.owners().map(|(space, _)| space).collect();
        for (key, entry) in self.pools.iter() {
            let function = entry.function();
            if !shutdown.stops(entry) {
                continue;
            }
            if !self.has_instances(key, entry) {
                closing.push(key);
            } else if entry.is_current() && StopStage::of(function) >= StopStage::Service {
                let of_space = services.entry(&function.space).or_default();
                of_space.push((key, function));
            } else {
                closing.push(key);
                busy_spaces.insert(&function.space);
            }
        }
        for (space, running) in services {
            if !busy_spaces.contains(space) {
                closing.extend(shutdown::next_to_stop(&running));
            }
        }
        closing
            .into_iter()
            .flat_map(|key| self.close(key, now))
            .collect()
    }

    /// Closes all pools at once because the node shuts down.
    pub(super) fn on_drain(&mut self, shutdown: Shutdown, now: Instant) -> Vec<Action> {
        self.shutdown = Some(shutdown);
        let stopping = self
            .pools
            .iter()
            .filter(|(_, entry)| self.stops_with_node(entry));
        let keys: Vec<_> = stopping.map(|(key, _)| key).collect();
        keys.into_iter()
            .flat_map(|key| self.close(key, now))
            .collect()
    }

    /// Counts the instances, in any phase, that a shutdown still waits for.
    pub(super) fn remaining(&self) -> usize {
        let up = self.pools.instance_ids(|entry| self.stops_with_node(entry));
        up.count() + self.starts.len() + self.adoption.len() + self.stops.len()
    }

    fn stops_with_node(&self, entry: &PoolEntry) -> bool {
        self.shutdown.is_none_or(|shutdown| shutdown.stops(entry))
    }

    /// The pools of the workers without a port that stop with the node.
    fn workers(&self, shutdown: Shutdown) -> impl Iterator<Item = (InstanceKey, &PoolEntry)> {
        self.pools.iter().filter(move |(_, entry)| {
            shutdown.stops(entry) && StopStage::of(entry.function()) == StopStage::Worker
        })
    }

    fn has_instances(&self, key: InstanceKey, entry: &PoolEntry) -> bool {
        !entry.pool_kind().is_empty() || self.inventory().coming(key) > 0
    }

    fn inventory(&self) -> Inventory<'_> {
        Inventory {
            registry: self.known.registry(),
            pools: &self.pools,
            starts: &self.starts,
            stops: &self.stops,
            adoption: &self.adoption,
        }
    }

    /// Scales a pool up, unless it must wait for its rollout, the first listing or memory.
    fn scale(
        &mut self,
        key: InstanceKey,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        self.capacity
            .update_headroom(self.inventory(), key, placement);
        let view = self.inventory().start_view(key, now, placement);
        let coming = self.inventory().coming(key);
        let role = self.inventory().role(key);
        let Some(entry) = self.pools.get_mut(key) else {
            return Vec::new();
        };
        let rule = rollout::decide(entry.workload(), &view).start;
        match rule {
            StartRule::Allowed | StartRule::Forbidden => {}
            StartRule::WaitForVolumes => self.capacity.block(key),
            // Otherwise every node's turn would have come by the time the replica is gone, and all would start one.
            StartRule::WaitForReplica => entry.spread_mut().restart_turns(),
        }
        if rule != StartRule::Allowed || !entry.is_current() {
            return Vec::new();
        }
        let for_peer = entry.spread_mut().take_for_peer();
        if self.shutdown.is_some() || self.adoption.blocks_starts(entry.provider()) {
            self.capacity.block(key);
            return Vec::new();
        }
        if entry.pool_kind().needs_room() {
            return self.free_capacity(key, now, placement);
        }
        let Some(pool) = entry.pool().cloned() else {
            return Vec::new();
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
            return self.begin_starts(key, &pool, &wanted, &Plan::default(), now, placement);
        }
        if pool.status().reclaimed > 0 {
            pool.grant_waiters();
            let status = pool.status();
            let slots_coming = coming.saturating_mul(pool.concurrency()) as usize;
            if status.reclaimed > 0 && status.waiters > slots_coming {
                // There is not enough memory to thaw an instance, and a new one would need even more.
                return self.free_capacity(key, now, placement);
            }
        }
        if !entry.check_placement(role, placement)
            || (for_peer.is_none() && !entry.may_want_starts(&pool))
        {
            return Vec::new();
        }
        let plan = Plan {
            for_peer,
            ..entry.plan(self.adoption.count(key), placement)
        };
        let backoff = self.dependencies.settings.start_backoff;
        let mut wanted = entry.wanted_starts(&pool, coming, now, backoff, &plan);
        if wanted.count == 0 {
            return Vec::new();
        }
        let memory_mb = entry.function().limits().memory_mb;
        if !self.dependencies.budget.could_fit(memory_mb) {
            pool.fail_waiters(&too_large(
                memory_mb,
                self.dependencies.budget.memory_max_mb(),
            ));
            return Vec::new();
        }
        let mut actions = self.limit_to_shared_max(key, &mut wanted, now, placement);
        actions.extend(self.begin_starts(key, &pool, &wanted, &plan, now, placement));
        actions
    }

    /// Evicts instances of the function's other releases if possible, and reduces `wanted` to what `scaling.max` then allows.
    fn limit_to_shared_max(
        &mut self,
        key: InstanceKey,
        wanted: &mut ScaleUp,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        let Some(mut shared) = SharedMax::of(self.inventory(), key, now, placement) else {
            return actions;
        };
        while shared.headroom() < wanted.count
            && let Some((other, is_idle)) = shared.evict(self.inventory())
        {
            actions.extend(self.stop_drained(other, now));
            if !is_idle {
                break;
            }
            shared.recount(self.inventory(), placement);
        }
        if shared.headroom() < wanted.count {
            wanted.count = shared.headroom();
            self.capacity.block(key);
        }
        actions
    }

    /// Begins as many of the `wanted` starts as the backoff, the start permits and the budget allow.
    fn begin_starts(
        &mut self,
        key: InstanceKey,
        pool: &Pool,
        wanted: &ScaleUp,
        plan: &Plan,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        let present = self.inventory().present(key).saturating_add(plan.on_peers);
        for started in 0..wanted.count {
            let entry = &mut self.pools[key];
            if entry.backoff().blocks_starts(now) {
                entry.reject_waiters(self.starts.count(key), now);
                break;
            }
            let registered = Arc::clone(entry.registered());
            let function = &registered.function;
            let limit = StartLimit::of(entry.provider(), &self.dependencies);
            if !self.starts.has_permit_for(key, &function.space, limit) {
                self.capacity.block(key);
                break;
            }
            let memory_mb = function.limits().memory_mb;
            let Some(mut reservation) = self.dependencies.budget.reserve_for(key, memory_mb) else {
                actions.extend(self.free_capacity(key, now, placement));
                break;
            };
            if entry.workload().is_resident() {
                pool.count_copy(&mut reservation);
            }
            pool.history()
                .record(Step::Start, None, wanted.reason.clone());
            let (id, cancel) = self.starts.begin(key, function.space.clone(), limit, now);
            let starting = self.starts.count(key);
            entry.on_start_begun(starting);
            if plan.for_peer.is_some() {
                // Otherwise the instance would stop as unneeded before the peer's calls arrive.
                pool.note_need(pool.status().open.saturating_add(starting));
            }
            let is_for_min = present.saturating_add(started) < function.scaling().min;
            actions.push(Action::Start {
                id,
                registered,
                reservation,
                is_for_min,
                cancel,
            });
            self.capacity
                .update_headroom(self.inventory(), key, placement);
        }
        actions
    }

    fn free_capacity(
        &mut self,
        key: InstanceKey,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        self.capacity.note_shortage(key);
        let evictions = self
            .capacity
            .evictions_for(self.inventory(), key, now, placement);
        self.evict(evictions, Some(key), now)
    }

    /// Frees capacity for the pool `for_key`, or else for a one-off instance.
    fn evict(
        &mut self,
        evictions: Vec<Eviction>,
        for_key: Option<InstanceKey>,
        now: Instant,
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        for eviction in evictions {
            if let Eviction::Drain(key, _, neighbours::YIELDED)
            | Eviction::DrainNextIdle(key, _, neighbours::YIELDED) = eviction
            {
                self.capacity.note_yield(key, now);
            }
            match eviction {
                Eviction::Reclaim(kind, transition) => {
                    let task = FreezerTask::Reclaim(transition);
                    actions.push(Action::Freezer { kind, task });
                }
                Eviction::DrainIfIdle(key, id, reason) => {
                    if self
                        .pools
                        .pool(key)
                        .is_some_and(|pool| pool.drain_if_idle(&id, reason))
                    {
                        self.log_eviction(key, Some(&id), for_key, reason);
                    }
                    actions.extend(self.stop_drained(key, now));
                    self.stops.await_capacity(&id, now);
                }
                Eviction::Drain(key, id, reason) => {
                    if self
                        .pools
                        .pool(key)
                        .is_some_and(|pool| pool.drain(&id, reason))
                    {
                        self.log_eviction(key, Some(&id), for_key, reason);
                    }
                    actions.extend(self.stop_drained(key, now));
                    self.stops.await_capacity(&id, now);
                }
                Eviction::DrainNextIdle(key, count, reason) => {
                    if let Some(pool) = self.pools.pool(key) {
                        // Each sweep repeats the request for as long as the capacity is needed.
                        let until = now + self.dependencies.settings.sweep_interval * 2;
                        if pool.drain_next_idle(count, reason, until) {
                            self.log_eviction(key, None, for_key, reason);
                        }
                    }
                }
                Eviction::AwaitStop(id) => self.stops.await_capacity(&id, now),
                Eviction::CancelStart(id, reason) => {
                    if self.starts.cancel(id) {
                        self.log_eviction(id.key(), None, for_key, reason);
                    }
                }
            }
        }
        actions
    }

    /// Logs the eviction of an instance of the pool `key`. One that is still starting, or not chosen yet, has no ID.
    fn log_eviction(
        &self,
        key: InstanceKey,
        id: Option<&InstanceId>,
        for_key: Option<InstanceKey>,
        reason: &str,
    ) {
        let Some(function) = self.pools.get(key).map(PoolEntry::function) else {
            return;
        };
        let needed_by = for_key.and_then(|key| self.pools.get(key)).map_or_else(
            || "a command or secret check".to_owned(),
            |entry| {
                format!(
                    "{}/{}",
                    entry.function().space,
                    entry.function().function_id
                )
            },
        );
        tracing::info!(
            space = %function.space,
            function = %function.function_id,
            instance = id.map(tracing::field::display),
            needed_by,
            reason,
            "instance evicted"
        );
    }

    fn retire(&mut self, key: InstanceKey, now: Instant) -> Vec<Action> {
        let role = self.inventory().role(key);
        if self.pools[key].retire(role, now) {
            self.stop_drained(key, now)
        } else {
            Vec::new()
        }
    }

    /// Drains a pool if its rollout requires it, and frees the volumes of a draining instance.
    fn roll_out(&mut self, key: InstanceKey, view: PoolView, now: Instant) -> Vec<Action> {
        let entry = &mut self.pools[key];
        entry.apply_rollout(view, now);
        if !entry.is_pinned() {
            return Vec::new();
        }
        match entry.remove_lingering(now) {
            Some((id, reservation)) => vec![self.stop(Kind::Container, key, id, reservation, now)],
            None => self.stop_drained(key, now),
        }
    }

    /// Closes a pool and stops its idle instances.
    fn close(&mut self, key: InstanceKey, now: Instant) -> Vec<Action> {
        self.pools.close(key);
        self.stop_drained(key, now)
    }

    /// Stops the draining instances that have finished their calls.
    fn stop_drained(&mut self, key: InstanceKey, now: Instant) -> Vec<Action> {
        let Some(entry) = self.pools.get(key) else {
            return Vec::new();
        };
        let kind = entry.provider();
        entry
            .remove_drained(self.shutdown.is_some())
            .into_iter()
            .map(|(id, reservation)| self.stop(kind, key, id, Some(reservation), now))
            .collect()
    }

    fn stop(
        &mut self,
        kind: Kind,
        key: InstanceKey,
        id: InstanceId,
        reservation: Option<Reservation>,
        now: Instant,
    ) -> Action {
        let function = self.pools.get(key).map(PoolEntry::function);
        self.stops.begin(kind, function, id, reservation, now)
    }

    fn remove_closed_pools(&mut self) -> Vec<Action> {
        let mut actions = Vec::new();
        for (key, name) in self.pools.remove_closed(&self.starts) {
            self.dependencies.budget.set_headroom(key, 0);
            // A start that was in progress when the function was deleted may have written output since.
            if self.clear_history_if_deleted(&name) {
                actions.push(Action::Forget {
                    name,
                    keeps_logs: true,
                });
            }
        }
        actions
    }

    /// Returns whether the function was deleted.
    fn clear_history_if_deleted(&self, name: &FunctionKey) -> bool {
        let is_deleted = !self.known.contains(&name.0, &name.1);
        if is_deleted {
            self.pools.clear_history(name);
            self.dependencies.budget.nested_calls().forget(name);
        }
        is_deleted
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

fn name_of(registered: &RegisteredFunction) -> (Space, FunctionId) {
    let function = &registered.function;
    (function.space.clone(), function.function_id.clone())
}

pub(super) fn function_of(registered: &RegisteredFunction) -> Arc<Function> {
    Arc::clone(&registered.function)
}

#[cfg(test)]
mod tests;
