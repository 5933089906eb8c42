//! The executor's state machine. Each event handler adds the actions to execute to its [`Turn`], and does no I/O.
//!
//! [`State`] only coordinates. The [`Inventory`] owns the instances and stops them, and the [`Scaler`] starts them and frees
//! capacity. The policies are pure functions in [`rollout`] and [`scale`].

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use catalog::registry::{RegisteredFunction, Registry, Role};
use config::settings::ExecutorSettings;
use protocol::{Failure, Function, FunctionId, Generation, InstanceId, InstanceKey, Space};
use providers::{FoundInstance, LaunchedInstance, StartActivity};

use super::{DrainProgress, DrainStep};
use crate::calls::FunctionKey;
use crate::instances::budget::{Budget, Reservation};
use crate::instances::history::Step;
use crate::instances::journal::Journal;
use crate::instances::pool_checks::PoolChecks;
use crate::instances::restart::{Phase, RestartReport, RestartRequest};
use crate::instances::standby::{StandbyReport, StandbyRequest, StandbyState};
use crate::instances::wait_queue::WaitLimit;
use crate::instances::{Kind, PoolKind, Pools};

mod adoption;
mod backoff;
mod capacity;
mod children;
mod demand;
mod eviction;
mod freeze;
mod inventory;
mod known;
mod neighbours;
mod peers;
mod pools;
mod releases;
mod resources;
mod rolling;
mod rollout;
mod scale;
mod scaler;
mod secrets;
mod share;
mod shutdown;
mod spread;
mod standby;
mod starts;
mod stops;
mod timers;
mod turn;

pub(super) use freeze::FreezerTask;
use inventory::Inventory;
pub(super) use peers::InstancePlacement;
use pools::{PoolEntry, PoolTable};
use rollout::PoolView;
use scaler::Scaler;
pub(super) use shutdown::Shutdown;
use standby::{Standby, Supply};
pub(super) use starts::StartId;
use starts::Starts;
pub(super) use stops::short_grace;
pub(super) use turn::{Action, Turn};

/// What the executor needs besides its own state; each incarnation gets a copy.
#[derive(Debug, Clone)]
pub(super) struct Dependencies {
    /// This node's generation: instances of an earlier one cannot belong to a start of this one.
    pub(super) generation: Generation,
    pub(super) settings: ExecutorSettings,
    pub(super) wait_limit: WaitLimit,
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
    inventory: Inventory,
    scaler: Scaler,
}

impl State {
    /// Takes over the published pools, so that restarting the executor interrupts no call.
    pub(super) fn new(dependencies: Dependencies, published: &Pools) -> Self {
        Self {
            inventory: Inventory::new(&dependencies.settings, published),
            scaler: Scaler::new(dependencies.clone()),
            dependencies,
        }
    }

    pub(super) fn pools(&self) -> Pools {
        self.inventory.pools.snapshot()
    }

    /// Returns whether [`State::pools`] has changed since the last call.
    pub(super) fn take_pool_changes(&mut self) -> bool {
        self.inventory.pools.take_changed()
    }

    /// Opens pools for new functions and versions, and closes those of replaced and deleted ones. A function that had instances
    /// here starts one with its new record.
    pub(super) fn on_registry(&mut self, registry: &Registry, turn: &mut Turn<'_>) {
        if self.inventory.is_shutting_down {
            return;
        }
        let may_have_switched = self.inventory.known.has_other_releases_than(registry);
        let (changes, forgotten) = self.inventory.known.on_registry(registry);
        turn.actions.extend(forgotten);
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
                if self
                    .inventory
                    .pools
                    .set_record(registered, &self.dependencies)
                {
                    opened.push(registered.key);
                }
            }
        }
        self.inventory.pools.inherit_demand(&opened);
        for new in &changes.added {
            if let Some(old) = secrets::predecessor(new, &changes, registry) {
                self.inventory
                    .pools
                    .transfer(old, new.key, turn.now, &self.inventory.starts);
            }
        }
        for key in outdated {
            self.inventory.close(key, turn);
        }
        if may_have_switched {
            let active: Vec<_> = self.inventory.pools.active().map(|(key, _)| key).collect();
            for key in active {
                self.inventory.retire(key, turn);
                // Calls wait while volumes change owner, so that happens at once. Displaced workers wait for the sweep.
                if self.inventory.pools[key].is_pinned() {
                    let view = PoolView {
                        is_displaced: false,
                        ..self.inventory.rollout_view(key, turn)
                    };
                    self.inventory.roll_out(key, view, turn);
                    opened.push(key);
                }
            }
        }
        for key in opened {
            self.scale(key, turn);
        }
        for key in current {
            if self.inventory.needs_sweeps(key) {
                self.inventory.pools.activate(key);
            }
        }
    }

    /// Runs the periodic maintenance of all active pools, and then of the node.
    pub(super) fn on_sweep(&mut self, turn: &mut Turn<'_>) {
        self.scaler.begin_sweep(turn);
        for key in self.inventory.pools.begin_sweep() {
            self.sweep_pool(key, turn);
        }
        self.scaler.finish_sweep(&mut self.inventory, turn);
        self.remove_closed_pools(turn);
    }

    /// Sweeps one pool. Each step works with the instances that the previous steps left open.
    fn sweep_pool(&mut self, key: InstanceKey, turn: &mut Turn<'_>) {
        // 1. Hand out slots that became free without an event, so that no instance looks idle while calls wait.
        match self.inventory.pools.get(key).map(PoolEntry::pool_kind) {
            Some(PoolKind::Pool(pool)) => pool.grant_waiters(),
            Some(PoolKind::Runs(runs)) => runs.clear_check_request(),
            None => return,
        }
        let role = self.inventory.role(key);
        if self.inventory.pools[key].expire_standby(role, turn.now) {
            self.inventory.pools.close(key);
        }

        // 2. Drain what must go regardless of load: superseded, unhealthy, displaced and overdue
        // instances. An instance keeps its first stop reason, so this order also decides what the history shows.
        self.inventory.retire(key, turn);
        self.inventory.pools[key].apply_health(turn);
        let view = self.inventory.rollout_view(key, turn);
        self.inventory.roll_out(key, view, turn);
        self.inventory.pools[key].advance_rolling(self.dependencies.start_timeout, turn);

        // 3. Update the forecast, which steps 4 and 6 read.
        let coming = self.inventory.coming(key);
        let adopting = self.inventory.adoption.count(key);
        let entry = &mut self.inventory.pools[key];
        entry.forecast(coming, self.scaler.memory_use_mut());

        // 4. Drain the surplus, or put it to sleep. Instances that move to peers go first, so that they do not count among those to keep.
        entry.rebalance(adopting, turn);
        entry.drain_idle(role, adopting, self.dependencies.settings.sleep_max, turn);
        // A check that began earlier could connect to a database, and thus keep its instance from sleeping.
        let checks = entry.begin_health_checks(turn.now);
        turn.actions.extend(checks);
        self.scaler
            .yield_to_children(&mut self.inventory, key, turn);

        // 5. Stop drained instances before scaling, so that a start waits for their memory instead of evicting others.
        self.inventory.stop_drained(key, turn);

        // 6. Start what is missing, including replacements for the instances drained above.
        self.scale(key, turn);

        // 7. Skip the pool in later sweeps if it has nothing left to do.
        if self.inventory.needs_sweeps(key) {
            self.inventory.pools.activate(key);
        } else {
            self.inventory.pools.deactivate(key);
        }
    }

    pub(super) fn freeze_idle(&self, is_available: impl Fn(Kind) -> bool, turn: &mut Turn<'_>) {
        let idle_min = self.dependencies.settings.freeze_after;
        let tasks = freeze::freeze_idle(&self.inventory.pools, idle_min, turn.now, is_available);
        turn.actions.extend(tasks);
    }

    /// Starts the replacements for a leaving peer's instances ahead of the next sweep.
    pub(super) fn on_peer_leaves(&mut self, turn: &mut Turn<'_>) {
        self.scaler.help_peers(&mut self.inventory, turn);
    }

    /// Starts and keeps the instances that a planned change needs on this node, and reports how far they are.
    pub(super) fn on_standby_request(
        &mut self,
        request: &StandbyRequest,
        has_provider: bool,
        turn: &mut Turn<'_>,
    ) -> StandbyReport {
        let Turn { now, placement, .. } = *turn;
        let registered = self
            .inventory
            .registry()
            .preview(&request.function, &request.secrets);
        let key = registered.key;
        let replaced = || {
            request
                .replaces
                .iter()
                .filter_map(|key| self.inventory.pools.get(*key))
        };
        let old = replaced().map(PoolEntry::instances_in_use).sum();
        let demand = replaced()
            .max_by_key(|entry| entry.instances_in_use())
            .map(|entry| entry.demand().clone());
        let can_run = has_provider
            && self.inventory.registry().is_loaded
            && !placement.is_leaving()
            && placement.allows(&registered);
        // An instance that the new record already has will be reported, so it must stay.
        let count = standby::count_for(request, old).max(self.inventory.present(key).min(1));
        let memory_mb = request.function.limits().memory_mb;
        let standby = self
            .inventory
            .pools
            .get_mut(key)
            .and_then(PoolEntry::standby_mut);
        match standby.filter(|standby| standby.is_for(request, now)) {
            _ if !can_run || self.inventory.is_shutting_down => {
                return self.standby_report(key, old, StandbyState::Unable, placement);
            }
            Some(standby) => standby.renew(request.urgency, now),
            None if count == 0 => {
                let state = if self.dependencies.budget.has_room(key, memory_mb) {
                    StandbyState::Complete
                } else {
                    StandbyState::Full
                };
                return self.standby_report(key, old, state, placement);
            }
            None => {
                self.inventory.pools.stage(&registered, &self.dependencies);
                self.inventory.pools[key].begin_standby(Standby::new(request, count, now), demand);
                self.inventory.pools.activate(key);
            }
        }
        self.scale(key, turn);
        let budget = &self.dependencies.budget;
        let supply = Supply {
            ready: self.inventory.pools[key].standby_ready(),
            is_coming: self.inventory.coming(key) > 0
                || budget.has_claim(key)
                || budget.has_room(key, memory_mb),
            is_freeing: self.inventory.stops.len() > 0,
        };
        let standby = self.inventory.pools[key].standby_mut();
        let state = standby.map_or(StandbyState::Complete, |standby| {
            standby.poll_state(supply, now)
        });
        self.standby_report(key, old, state, placement)
    }

    fn standby_report(
        &self,
        key: InstanceKey,
        old: u32,
        state: StandbyState,
        placement: &dyn InstancePlacement,
    ) -> StandbyReport {
        let entry = self.inventory.pools.get(key);
        let ready = entry.map_or(0, PoolEntry::standby_ready);
        StandbyReport {
            old,
            ready,
            has_route: ready > 0 || placement.has_healthy_peer(key),
            state,
        }
    }

    /// Begins or continues to replace the instances of all versions of a function, and reports how far that is.
    pub(super) fn on_restart_request(
        &mut self,
        request: &RestartRequest,
        turn: &mut Turn<'_>,
    ) -> RestartReport {
        let mut report = RestartReport::default();
        if !self.inventory.registry().is_loaded || self.inventory.adoption.is_in_progress() {
            // The instances that outlived the node's last run are not in their pools yet.
            report.phase = Phase::Waiting;
            return report;
        }
        let pools = self.inventory.pools.active().filter(|(_, entry)| {
            let function = entry.function();
            let is_named =
                function.space == request.space && function.function_id == request.function_id;
            is_named && entry.is_current() && !entry.is_staged()
        });
        let pools: Vec<_> = pools
            .filter_map(|(key, entry)| Some((key, Arc::clone(entry.pool()?))))
            .collect();
        for (key, pool) in pools {
            let starts = self
                .inventory
                .starts
                .of_pool(key)
                .map(|(id, _)| id)
                .collect();
            self.inventory.pools[key].request_restart(request, starts, turn.now);
            self.check_pool(key, turn);
            let rolling = self.inventory.pools[key].rolling();
            let mut of_pool = rolling.report(&pool, self.inventory.coming(key), turn.now);
            if self.inventory.role(key) == Role::Superseded {
                // These instances were about to stop anyway.
                of_pool.instances = 0;
            }
            report.merge(of_pool);
        }
        report
    }

    /// Checks the pools that requested it, longest waiting call first.
    pub(super) fn check_pools(&mut self, keys: HashSet<InstanceKey>, turn: &mut Turn<'_>) {
        for key in self.inventory.pools.longest_waiting_first(keys) {
            self.check_pool(key, turn);
        }
    }

    /// Stops the drained instances of a pool, and starts those that it needs.
    fn check_pool(&mut self, key: InstanceKey, turn: &mut Turn<'_>) {
        let Some(entry) = self.inventory.pools.get_mut(key) else {
            return;
        };
        if let Some(pool) = entry.pool() {
            pool.clear_check_request();
        }
        entry.apply_health(turn);
        entry.advance_rolling(self.dependencies.start_timeout, turn);
        self.inventory.pools.activate(key);
        self.inventory.stop_drained(key, turn);
        self.scale(key, turn);
    }

    /// Scales the blocked pools after capacity or a start permit became free, longest waiting call first.
    pub(super) fn on_capacity_freed(&mut self, turn: &mut Turn<'_>) {
        self.scaler.scale_blocked(&mut self.inventory, turn);
    }

    /// Continues to free capacity after a freeze, a sleep or a reclaim.
    pub(super) fn on_transition_ended(&mut self, turn: &mut Turn<'_>) {
        self.on_capacity_freed(turn);
        self.scaler
            .free_capacity_for_node(&mut self.inventory, turn);
    }

    pub(super) fn on_start_activity(&mut self, id: StartId, activity: StartActivity) {
        self.inventory.starts.on_activity(id, activity);
    }

    pub(super) fn on_listening(&mut self, id: StartId) {
        self.inventory.starts.on_listening(id);
    }

    pub(super) fn on_started(
        &mut self,
        id: StartId,
        result: Result<LaunchedInstance, Failure>,
        reservation: Reservation,
        turn: &mut Turn<'_>,
    ) {
        let key = id.key();
        self.inventory.starts.finish(id);
        let starting = self.inventory.starts.count(key);
        let now = turn.now;
        if let Some(entry) = self.inventory.pools.get_mut(key) {
            let is_wanted =
                entry.is_current() && entry.pool().is_some() && !self.inventory.is_shutting_down;
            match result {
                Ok(launched) if is_wanted => entry.on_started(id, launched, reservation),
                Ok(launched) => turn.actions.push(self.inventory.stops.begin(
                    entry.provider(),
                    Some(entry.function()),
                    launched.id,
                    Some(reservation),
                    now,
                )),
                Err(failure) => {
                    drop(reservation);
                    entry.on_start_failed(
                        id,
                        failure,
                        now,
                        self.dependencies.settings.start_backoff,
                    );
                    entry.reject_waiters(starting, now);
                }
            }
            entry.report_starting(starting);
            // A new instance is healthy, so the unhealthy ones can now be suspended.
            entry.apply_health(turn);
        } else {
            drop(reservation);
        }
        self.inventory.pools.activate(key);
        self.scaler.block(key);
        self.on_capacity_freed(turn);
    }

    /// Handles a start that found a replica on a peer. This is not a failure, so a release's check keeps waiting.
    pub(super) fn on_start_withdrawn(&mut self, id: StartId, turn: &Turn<'_>) {
        self.inventory.starts.finish(id);
        if let Some(entry) = self.inventory.pools.get_mut(id.key()) {
            entry.report_starting(self.inventory.starts.count(id.key()));
            entry.on_start_withdrawn(id, turn.now);
        }
    }

    pub(super) fn on_stopped(&mut self, id: &InstanceId, turn: &mut Turn<'_>) {
        self.inventory.stops.finish(id);
        self.dependencies.journal.forget(id);
        self.remove_closed_pools(turn);
    }

    /// Handles an instance that died, or that something else removed.
    pub(super) fn on_instance_gone(&mut self, kind: Kind, id: &InstanceId, turn: &mut Turn<'_>) {
        let Some((key, reservation)) = self.inventory.pools.remove_lost(id, turn.now) else {
            return;
        };
        // An instance that has exited may still need to be cleaned up.
        self.inventory
            .stop(kind, key, id.clone(), Some(reservation), turn);
        self.scale(key, turn);
    }

    /// Begins a listing. Returns the provider's pooled instances, to be passed to [`State::on_listed`].
    pub(super) fn on_listing(&mut self, kind: Kind) -> HashSet<InstanceId> {
        self.inventory.adoption.begin_listing(kind);
        self.inventory
            .pools
            .instance_ids(|entry| entry.provider() == kind)
            .collect()
    }

    /// Finishes a listing, whether or not it succeeded.
    pub(super) fn on_listing_ended(&mut self, kind: Kind) {
        self.inventory.adoption.finish_listing(kind);
    }

    /// Compares the provider's instances with the pools: adopts those of current functions, removes the others, and drops pooled
    /// instances that are gone. Only instances that were in a pool `before` the listing can be missing from it.
    pub(super) fn on_listed(
        &mut self,
        kind: Kind,
        found: Vec<FoundInstance>,
        before: &HashSet<InstanceId>,
        turn: &mut Turn<'_>,
    ) {
        let listed: HashSet<&InstanceId> = found.iter().map(|found| &found.id).collect();
        for lost in before.iter().filter(|id| !listed.contains(id)) {
            self.on_instance_gone(kind, lost, turn);
        }
        let pooled: HashSet<InstanceId> = self.inventory.pools.instance_ids(|_| true).collect();
        for found in found {
            if pooled.contains(&found.id)
                || self.inventory.stops.contains(&found.id)
                || self.inventory.adoption.contains(&found.id)
                || self.dependencies.budget.is_one_off(&found.key)
            {
                continue;
            }
            let is_older = found.generation < self.dependencies.generation;
            if !is_older && self.inventory.has_unpooled_instances(found.key) {
                // The instance most likely belongs to a start or a run in progress.
                continue;
            }
            if let Some(entry) = self.inventory.pools.get(found.key)
                && entry.is_current()
                && !self.inventory.is_shutting_down
                && found.is_adoptable
                && self.inventory.present(found.key) < entry.function().scaling().max
            {
                let registered = Arc::clone(entry.registered());
                self.inventory.adoption.begin(found.id.clone(), found.key);
                self.inventory.pools.activate(found.key);
                turn.actions.push(Action::Adopt {
                    kind,
                    found,
                    registered,
                });
            } else {
                self.inventory.stop(kind, found.key, found.id, None, turn);
            }
        }
    }

    pub(super) fn on_adopted(
        &mut self,
        kind: Kind,
        found: &FoundInstance,
        result: Result<Arc<dyn providers::Invoke>, Failure>,
        wall_time: SystemTime,
        turn: &mut Turn<'_>,
    ) {
        self.inventory.adoption.finish(&found.id);
        let entry = self
            .inventory
            .pools
            .get(found.key)
            .filter(|entry| entry.is_current() && !self.inventory.is_shutting_down);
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
                    Some((inherited.busy, turn.now + remaining))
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
            return;
        }
        self.inventory
            .stop(kind, found.key, found.id.clone(), None, turn);
        // Waiting invocations may have counted on its slots.
        self.scale(found.key, turn);
    }

    /// Begins or continues a step of the shutdown.
    pub(super) fn shut_down(
        &mut self,
        shutdown: Shutdown,
        step: DrainStep,
        turn: &mut Turn<'_>,
    ) -> DrainProgress {
        shutdown.advance(step, &mut self.inventory, turn)
    }

    fn scale(&mut self, key: InstanceKey, turn: &mut Turn<'_>) {
        self.scaler.scale(&mut self.inventory, key, turn);
    }

    fn remove_closed_pools(&mut self, turn: &mut Turn<'_>) {
        for (key, name) in self.inventory.pools.remove_closed(&self.inventory.starts) {
            self.dependencies.budget.set_headroom(key, 0);
            // A start that was in progress when the function was deleted may have written output since.
            if self.clear_history_if_deleted(&name) {
                turn.actions.push(Action::Forget {
                    name,
                    keeps_logs: true,
                });
            }
        }
    }

    /// Returns whether the function was deleted.
    fn clear_history_if_deleted(&self, name: &FunctionKey) -> bool {
        let is_deleted = !self.inventory.known.contains(&name.0, &name.1);
        if is_deleted {
            self.inventory.pools.clear_history(name);
            self.dependencies.budget.nested_calls().forget(name);
        }
        is_deleted
    }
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
