//! The executor's state and decisions, without a runtime: each `on_…` returns the actions to execute.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use catalog::registry::RegisteredFunction;
use config::settings::ExecutorSettings;
use protocol::{Failure, Function, FunctionId, Generation, InstanceId, InstanceKey, Space};
use providers::{FoundInstance, LaunchedInstance};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::calls::FunctionKey;
use crate::instances::budget::{Budget, Reservation};
use crate::instances::history::{History, Step};
use crate::instances::journal::Journal;
use crate::instances::pool::{HealthCheck, Pool};
use crate::instances::pool_checks::PoolChecks;
use crate::instances::runs::Runs;
use crate::instances::{Kind, PoolKind, Pools};

mod active;
mod adoption;
mod demand;
mod evict;
mod freeze;
mod health;
mod known;
mod peers;
mod records;
mod releases;
mod scale;
mod secrets;
mod share;
mod spread;
mod stops;
mod volumes;
mod workers;

use demand::{MemoryUse, PoolDemand};
pub(super) use freeze::FreezerTask;
use known::KnownFunctions;
pub(super) use peers::InstancePlacement;
use stops::PendingStop;
pub(super) use stops::short_grace;

/// An action for the actor to execute.
#[derive(Debug)]
pub(super) enum Action {
    /// Start an instance.
    Start {
        key: InstanceKey,
        registered: Arc<RegisteredFunction>,
        reservation: Reservation,
        /// Whether the cluster has fewer instances than `scaling.min` without it.
        is_for_min: bool,
        /// Cancelled when the start must give way, and by its task when it ends.
        cancel: CancellationToken,
    },
    /// Remove an instance; its share of the budget, if it had one, is returned when it is gone.
    Stop {
        kind: Kind,
        id: InstanceId,
        reservation: Option<Reservation>,
    },
    /// End the stop of an instance by force, since its room is needed.
    Kill(Kind, InstanceId),
    /// Adopt an instance of an earlier generation.
    Adopt {
        kind: Kind,
        found: FoundInstance,
        registered: Arc<RegisteredFunction>,
    },
    /// Send health checks to instances of a record.
    CheckHealth(Arc<RegisteredFunction>, Vec<HealthCheck>),
    /// Freeze or thaw an instance, or take memory back from it.
    Freezer { kind: Kind, task: FreezerTask },
    /// Delete what is kept of a function that is gone; with `keeps_logs`, not its logs and calls on the disk.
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
    pub(super) budget: Budget,
    pub(super) pool_checks: PoolChecks,
    pub(super) journal: Journal,
}

#[derive(Debug)]
pub(super) struct State {
    dependencies: Dependencies,
    known: KnownFunctions,
    entries: BTreeMap<InstanceKey, PoolEntry>,
    /// The entries as they are published, and whether they have changed since.
    pools: Pools,
    has_pool_changes: bool,
    /// The pools that each sweep visits; see [`State::needs_sweeps`].
    active: BTreeSet<InstanceKey>,
    /// Pools with a record that no sweep has seen. The next one visits them too.
    unswept: BTreeSet<InstanceKey>,
    /// Pools that are removed once they are empty.
    closed: BTreeSet<InstanceKey>,
    /// The history of each function, and the number of pools that share it.
    histories: HashMap<(Space, FunctionId), (History, usize)>,
    /// Pools that wait for room, a start permit or the first listing.
    blocked: BTreeSet<InstanceKey>,
    /// Instances that are being removed: neither adopted nor removed twice.
    stopping: HashMap<InstanceId, PendingStop>,
    adopting: HashMap<InstanceId, InstanceKey>,
    /// Kinds whose first listing is under way. None of their instances start before it ends, as some may be adopted.
    first_listing: HashSet<Kind>,
    listed: HashSet<Kind>,
    /// The starts under way, each with its space.
    starting: Vec<(InstanceKey, Space)>,
    /// The starts that only wait for a health check, and so no longer count for `executor.starts_max`.
    warming: Vec<InstanceKey>,
    /// Pools that lacked room since the last sweep began. The claims of others end with that sweep.
    short_of_room: HashSet<InstanceKey>,
    is_draining: bool,
    /// Whether instances with volumes outlive the drain.
    pub(super) keeps_volumes: bool,
    memory_use: MemoryUse,
}

#[derive(Debug)]
struct PoolEntry {
    pool: PoolKind,
    registered: Arc<RegisteredFunction>,
    is_current: bool,
    starting: u32,
    /// When each of those starts began, and what cancels it.
    starts: Vec<(Instant, CancellationToken)>,
    failures: u32,
    not_before: Option<Instant>,
    last_failure: Option<Failure>,
    /// When an instance was last lost. Instances for `min` are restarted only after a pause, so that one that dies at once is not
    /// restarted in a tight loop.
    lost_at: Option<Instant>,
    /// How many copies of a worker, or unhealthy instances, were lost shortly after each other. The pause grows with them.
    losses: u32,
    /// Whether an instance starts without waiting for an invocation, since the function's earlier record had one here.
    starts_ahead: bool,
    retirement: releases::Retirement,
    candidate_at: Option<Instant>,
    demand: PoolDemand,
    spread: spread::Spread,
    volume_timers: volumes::Timers,
}

impl State {
    /// Takes over the pools that are published already, so that a restarted executor interrupts no call.
    pub(super) fn new(dependencies: Dependencies, published: &Pools) -> Self {
        let entries = published.pools.iter().map(|(key, (pool, registered))| {
            if let PoolKind::Pool(pool) = pool {
                // The request for a check may have been lost with the last incarnation, and the demand is.
                pool.clear_check_request();
                pool.note_need(pool.status().up);
            }
            let entry = PoolEntry::new(pool.clone(), Arc::clone(registered));
            (*key, entry)
        });
        let mut histories: HashMap<_, (History, usize)> = HashMap::new();
        for (pool, registered) in published.pools.values() {
            if let Some(pool) = pool.pool() {
                let first = || (pool.history().clone(), 0);
                histories.entry(name_of(registered)).or_insert_with(first).1 += 1;
            }
        }
        let entries: BTreeMap<InstanceKey, PoolEntry> = entries.collect();
        let closed = entries.iter().filter(|(_, entry)| !entry.is_current);
        let closed = closed.map(|(key, _)| *key).collect();
        let records = entries.values().map(|entry| Arc::clone(&entry.registered));
        let known = KnownFunctions::new(records.collect());
        Self {
            known,
            pools: published.clone(),
            has_pool_changes: false,
            active: published.active.keys().copied().collect(),
            unswept: entries.keys().copied().collect(),
            closed,
            entries,
            histories,
            blocked: BTreeSet::new(),
            dependencies,
            stopping: HashMap::new(),
            adopting: HashMap::new(),
            first_listing: HashSet::new(),
            listed: HashSet::new(),
            starting: Vec::new(),
            warming: Vec::new(),
            short_of_room: HashSet::new(),
            is_draining: false,
            keeps_volumes: false,
            memory_use: MemoryUse::new(),
        }
    }

    pub(super) fn pools(&self) -> Pools {
        self.pools.clone()
    }

    /// Whether [`State::pools`] has changed since the last call of this.
    pub(super) fn take_pool_changes(&mut self) -> bool {
        std::mem::take(&mut self.has_pool_changes)
    }

    /// Closes a pool, and stops its idle instances.
    fn close(&mut self, key: InstanceKey, now: Instant) -> Vec<Action> {
        if let Some(entry) = self.entries.get_mut(&key) {
            entry.is_current = false;
            entry.pool.close();
            self.closed.insert(key);
        }
        self.stop_drained(key, now)
    }

    /// Returns whether the function of a record was deleted.
    fn clear_history_if_deleted(&self, registered: &RegisteredFunction) -> bool {
        let name = name_of(registered);
        let is_deleted = !self.known.contains(&name.0, &name.1);
        if is_deleted && let Some((history, _)) = self.histories.get(&name) {
            history.clear();
        }
        is_deleted
    }

    /// Checks the pools that requested it, starting with the one whose invocations wait longest.
    pub(super) fn check_pools(
        &mut self,
        keys: HashSet<InstanceKey>,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        self.longest_waiting_first(keys.into_iter().collect())
            .into_iter()
            .flat_map(|key| self.check_pool(key, now, placement))
            .collect()
    }

    /// Checks a pool: removes drained instances, and starts the instances that it needs.
    pub(super) fn check_pool(
        &mut self,
        key: InstanceKey,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        let Some(entry) = self.entries.get(&key) else {
            return Vec::new();
        };
        if let PoolKind::Pool(pool) = &entry.pool {
            pool.clear_check_request();
        }
        self.activate(key);
        self.apply_health(key, now, placement);
        let mut actions = self.stop_drained(key, now);
        actions.extend(self.scale(key, now, placement));
        actions
    }

    /// Scales blocked pools after room or a start permit became free, starting with the one whose invocations wait longest.
    pub(super) fn on_capacity_freed(
        &mut self,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        let blocked = std::mem::take(&mut self.blocked);
        self.longest_waiting_first(blocked.into_iter().collect())
            .into_iter()
            .flat_map(|key| self.scale(key, now, placement))
            .collect()
    }

    /// Sorts pools by their longest waiting invocation; those without one come last.
    fn longest_waiting_first(&self, mut keys: Vec<InstanceKey>) -> Vec<InstanceKey> {
        let since = |key: &InstanceKey| self.entries.get(key)?.pool.pool()?.waited_since();
        keys.sort_by_cached_key(|key| {
            let since = since(key);
            (since.is_none(), since)
        });
        keys
    }

    pub(super) fn on_started(
        &mut self,
        key: InstanceKey,
        result: Result<LaunchedInstance, Failure>,
        reservation: Reservation,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        self.on_start_ended(key);
        let mut actions = Vec::new();
        match self.entries.get_mut(&key) {
            Some(entry) => {
                entry.starting = entry.starting.saturating_sub(1);
                match (result, &entry.pool) {
                    (Ok(launched), PoolKind::Pool(pool))
                        if entry.is_current && !self.is_draining =>
                    {
                        entry.failures = 0;
                        entry.not_before = None;
                        pool.add(
                            launched.id,
                            launched.invoke,
                            Some(launched.phases),
                            None,
                            reservation,
                        );
                        pool.drain_replaced();
                    }
                    (Ok(launched), _) => {
                        let kind = Kind::of(&entry.registered.function);
                        actions.push(self.stop(kind, key, launched.id, Some(reservation), now));
                    }
                    (Err(failure), _) => {
                        drop(reservation);
                        entry.on_start_failed(
                            failure,
                            now,
                            self.dependencies.settings.start_backoff,
                        );
                    }
                }
            }
            None => drop(reservation),
        }
        if let Some(entry) = self.entries.get(&key) {
            entry.report_starting();
        }
        self.activate(key);
        // A new instance has passed its check, so those that fail make way.
        self.apply_health(key, now, placement);
        self.blocked.insert(key);
        actions.extend(self.on_capacity_freed(now, placement));
        actions
    }

    pub(super) fn on_stopped(&mut self, id: &InstanceId) -> Vec<Action> {
        self.stopping.remove(id);
        self.dependencies.journal.forget(id);
        self.drop_closed_pools()
    }

    /// Removes the closed pools that are empty.
    fn drop_closed_pools(&mut self) -> Vec<Action> {
        let mut actions = Vec::new();
        let is_empty = |key: &InstanceKey| self.entries.get(key).is_none_or(PoolEntry::is_empty);
        let empty: Vec<_> = self.closed.iter().copied().filter(is_empty).collect();
        for key in empty {
            self.closed.remove(&key);
            self.deactivate(key);
            self.pools.pools.remove(&key);
            self.has_pool_changes = true;
            let Some(entry) = self.entries.remove(&key) else {
                continue;
            };
            let name = name_of(&entry.registered);
            // A start that was under way when the function was deleted may have written output since.
            if self.clear_history_if_deleted(&entry.registered) {
                let name = name.clone();
                let keeps_logs = true;
                actions.push(Action::Forget { name, keeps_logs });
            }
            if entry.pool.pool().is_some()
                && let Some((_, pools)) = self.histories.get_mut(&name)
            {
                *pools -= 1;
                if *pools == 0 {
                    self.histories.remove(&name);
                }
            }
        }
        actions
    }

    /// Stops instances that idled too long, keeps `min` up, and grants slots that were held for calls of an earlier generation.
    pub(super) fn on_sweep(
        &mut self,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        let mut keys = std::mem::take(&mut self.unswept);
        keys.extend(&self.active);
        let mut actions = Vec::new();
        let memory_share = self.dependencies.settings.memory_share;
        self.memory_use.begin_sweep(now, memory_share);
        self.short_of_room.clear();
        for key in keys {
            match self.entries.get(&key).map(|entry| &entry.pool) {
                Some(PoolKind::Pool(pool)) => pool.grant_waiters(),
                Some(PoolKind::Runs(runs)) => runs.clear_check_request(),
                None => continue,
            }
            actions.extend(self.retire(key, now));
            self.apply_health(key, now, placement);
            actions.extend(self.begin_health_checks(key, now));
            self.stop_displaced(key, placement);
            actions.extend(self.free_volumes(key, now, placement));
            self.drain_overdue(key, now);
            self.plan(key);
            self.spread(key, now, placement);
            actions.extend(self.stop_idle(key, now, placement));
            actions.extend(self.stop_drained(key, now));
            actions.extend(self.scale(key, now, placement));
            if self.needs_sweeps(key) {
                self.activate(key);
            } else {
                self.deactivate(key);
            }
        }
        actions.extend(self.make_room_for_one_off(now));
        actions.extend(self.kill_overdue(now));
        actions.extend(self.give_way_to_peers(now, placement));
        actions.extend(self.help_peers(now, placement));
        let budget = &self.dependencies.budget;
        budget.retain_claims(|key| self.short_of_room.contains(key));
        actions.extend(self.drop_closed_pools());
        actions
    }

    /// Handles an instance that died, or that something else removed.
    pub(super) fn on_instance_gone(
        &mut self,
        kind: Kind,
        id: &InstanceId,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        let removed = self.active.iter().find_map(|key| {
            let entry = self.entries.get_mut(key)?;
            let pool = entry.pool.pool()?;
            let reservation = pool.remove(id)?;
            pool.history().record(
                Step::Stop,
                Some(id),
                "the instance died, or something else removed it",
            );
            entry.note_loss(now, entry.registered.function.worker);
            Some((*key, reservation))
        });
        let Some((key, reservation)) = removed else {
            return Vec::new();
        };
        // It may only have stopped, so what is left of it is removed as usual.
        let mut actions = vec![self.stop(kind, key, id.clone(), Some(reservation), now)];
        actions.extend(self.scale(key, now, placement));
        actions
    }

    /// Instances of a key that take work, start or are being adopted.
    fn instances_here(&self, key: &InstanceKey) -> u32 {
        let up = self
            .entries
            .get(key)
            .and_then(|entry| entry.pool.pool())
            .map_or(0, |pool| pool.status().open);
        up.saturating_add(self.coming(key))
    }

    /// Instances of a key that start or are being adopted.
    fn coming(&self, key: &InstanceKey) -> u32 {
        let adopting = self
            .adopting
            .values()
            .filter(|adopting| *adopting == key)
            .count();
        let starting = self.entries.get(key).map_or(0, |entry| entry.starting);
        starting.saturating_add(u32::try_from(adopting).unwrap_or(u32::MAX))
    }

    /// Closes all pools: the node shuts down with its instances.
    pub(super) fn on_drain(&mut self, now: Instant) -> Vec<Action> {
        self.is_draining = true;
        let stopping = self
            .entries
            .iter()
            .filter(|(_, entry)| !self.outlives_node(entry));
        let keys: Vec<_> = stopping.map(|(key, _)| *key).collect();
        keys.into_iter()
            .flat_map(|key| self.close(key, now))
            .collect()
    }

    /// Instances and starts that are left; a drain waits until there are none.
    pub(super) fn remaining(&self) -> usize {
        let up: usize = self
            .active_entries()
            .filter(|(_, entry)| !self.outlives_node(entry))
            .filter_map(|(_, entry)| entry.pool.pool())
            .map(|pool| pool.instance_ids().len())
            .sum();
        up + self.starting.len() + self.warming.len() + self.adopting.len() + self.stopping.len()
    }

    fn open(&mut self, registered: &RegisteredFunction) -> PoolKind {
        let limits = registered.function.limits();
        let key = registered.key;
        let waiters_max = self.dependencies.settings.waiters_max;
        let pool_checks = self.dependencies.pool_checks.clone();
        if registered.function.is_pooled() {
            let journal = self.dependencies.journal.clone();
            let (history, pools) = self.histories.entry(name_of(registered)).or_default();
            *pools += 1;
            PoolKind::Pool(Pool::new(
                key,
                limits.concurrency,
                waiters_max,
                pool_checks,
                journal,
                history.of_version(registered.function.version),
            ))
        } else {
            let max = registered.function.scaling().max;
            let budget = self.dependencies.budget.clone();
            PoolKind::Runs(Runs::new(
                key,
                limits.memory_mb,
                max,
                waiters_max,
                budget,
                pool_checks,
            ))
        }
    }
}

fn name_of(registered: &RegisteredFunction) -> (Space, FunctionId) {
    let function = &registered.function;
    (function.space.clone(), function.function_id.clone())
}

/// The record's function, for the provider.
pub(super) fn function_of(registered: &RegisteredFunction) -> Arc<Function> {
    Arc::clone(&registered.function)
}

#[cfg(test)]
mod tests;
