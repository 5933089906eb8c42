//! One pool with its record, and the decisions that need no other pool.

use std::sync::Arc;
use std::time::Duration;

use catalog::registry::{RegisteredFunction, Role};
use protocol::{Failure, Function, InstanceId, Workload};
use providers::LaunchedInstance;
use tokio::time::Instant;

use crate::executor::state::backoff::StartBackoff;
use crate::executor::state::demand::{MemoryUse, PoolDemand};
use crate::executor::state::rolling::Rolling;
use crate::executor::state::rollout::{self, PoolView};
use crate::executor::state::scale::{self, Causes, IdlePolicy, Queue, ScaleUp, SleepPolicy};
use crate::executor::state::spread::Spread;
use crate::executor::state::standby::Standby;
use crate::executor::state::timers::{ReleaseTimers, StopFirstTimers};
use crate::executor::state::{Action, FreezerTask, InstancePlacement, StartId, Turn};
use crate::instances::budget::Reservation;
use crate::instances::history::Step;
use crate::instances::restart::RestartRequest;
use crate::instances::stop_reason::StopReason;
use crate::instances::{Kind, Pool, PoolKind};
use crate::router::plan::Plan;

/// The executor's state for one pool. Only the pool table can change its pool or record, because it must publish them.
#[derive(Debug)]
pub(in crate::executor::state) struct PoolEntry {
    pool: PoolKind,
    registered: Arc<RegisteredFunction>,
    /// False once the record was replaced or deleted, or the node shuts down.
    is_current: bool,
    backoff: StartBackoff,
    demand: PoolDemand,
    spread: Spread,
    rolling: Rolling,
    release: ReleaseTimers,
    stop_first: StopFirstTimers,
    standby: Option<Standby>,
    /// Whether the record is not stored yet, so that the pool has only standby instances.
    is_staged: bool,
}

impl PoolEntry {
    pub(super) fn new(pool: PoolKind, registered: Arc<RegisteredFunction>) -> Self {
        Self {
            is_current: !pool.is_closed(),
            pool,
            registered,
            backoff: StartBackoff::default(),
            demand: PoolDemand::default(),
            spread: Spread::default(),
            rolling: Rolling::default(),
            release: ReleaseTimers::default(),
            stop_first: StopFirstTimers::default(),
            standby: None,
            is_staged: false,
        }
    }

    /// Updates the record and reopens the pool. Returns whether it was closed.
    pub(super) fn reopen(&mut self, registered: &Arc<RegisteredFunction>) -> bool {
        self.registered = Arc::clone(registered);
        self.is_staged = false;
        self.pool.reopen(registered.function.scaling().max);
        !std::mem::replace(&mut self.is_current, true)
    }

    pub(super) fn close(&mut self) {
        self.is_current = false;
        self.standby = None;
        self.rolling = Rolling::default();
        self.pool.close();
    }

    pub(super) fn mark_staged(&mut self) {
        self.is_staged = true;
    }

    pub(super) fn swap_pool_with(&mut self, old: &mut Self) {
        std::mem::swap(&mut self.pool, &mut old.pool);
        self.release = old.release;
        self.demand.cancel_replacement();
    }

    pub(crate) fn inherit_demand(&mut self, demand: PoolDemand, needed: u32) {
        // A resident instance would take work or volumes before its release allows it.
        if !self.workload().is_resident()
            && let Some(pool) = self.pool.pool()
        {
            pool.note_need(needed);
            self.demand.inherit(demand);
        }
    }

    pub(crate) fn registered(&self) -> &Arc<RegisteredFunction> {
        &self.registered
    }

    pub(crate) fn function(&self) -> &Function {
        &self.registered.function
    }

    pub(crate) fn workload(&self) -> Workload {
        Workload::of(self.function())
    }

    pub(crate) fn provider(&self) -> Kind {
        Kind::of(self.function())
    }

    pub(crate) fn pool_kind(&self) -> &PoolKind {
        &self.pool
    }

    /// The reusable instances; `None` if each call gets its own.
    pub(crate) fn pool(&self) -> Option<&Arc<Pool>> {
        self.pool.pool()
    }

    pub(crate) fn is_current(&self) -> bool {
        self.is_current
    }

    /// Whether the pool keeps an instance running on volumes.
    pub(crate) fn is_pinned(&self) -> bool {
        self.workload().is_pinned() && self.pool().is_some()
    }

    pub(crate) fn is_retiring(&self) -> bool {
        self.release.is_retiring()
    }

    pub(crate) fn is_withdrawn(&self, now: Instant) -> bool {
        self.stop_first.is_withdrawn(now)
    }

    pub(crate) fn backoff(&self) -> &StartBackoff {
        &self.backoff
    }

    pub(crate) fn demand(&self) -> &PoolDemand {
        &self.demand
    }

    pub(crate) fn spread_mut(&mut self) -> &mut Spread {
        &mut self.spread
    }

    pub(crate) fn rolling(&self) -> &Rolling {
        &self.rolling
    }

    pub(crate) fn rolling_mut(&mut self) -> &mut Rolling {
        &mut self.rolling
    }

    /// Begins or continues a restart. `starts` are the pool's starts in progress.
    pub(crate) fn request_restart(
        &mut self,
        request: &RestartRequest,
        starts: Vec<StartId>,
        now: Instant,
    ) {
        if let Some(pool) = self.pool.pool()
            && self.rolling.on_request(request, pool, starts, now)
        {
            // Whatever made earlier starts fail may have been fixed.
            self.backoff = StartBackoff::default();
        }
    }

    /// Drains the outdated instances that cannot wait for their replacements. `start_timeout` is the node's.
    pub(crate) fn advance_rolling(&mut self, start_timeout: Duration, turn: &Turn<'_>) {
        if let Some(pool) = self.pool.pool() {
            self.rolling
                .advance(&self.registered, pool, start_timeout, turn);
        }
    }

    pub(crate) fn is_staged(&self) -> bool {
        self.is_staged
    }

    pub(crate) fn standby(&self) -> Option<&Standby> {
        self.standby.as_ref()
    }

    pub(crate) fn standby_mut(&mut self) -> Option<&mut Standby> {
        self.standby.as_mut()
    }

    /// Makes the pool hold standby instances for a planned change. `demand` comes from the pool that it replaces.
    pub(crate) fn begin_standby(&mut self, standby: Standby, demand: Option<PoolDemand>) {
        if let Some(demand) = demand.filter(|_| self.pool.instances() == 0) {
            self.inherit_demand(demand, standby.count());
            self.demand.cancel_replacement();
        }
        // Whatever made earlier starts fail may have been fixed.
        self.backoff = StartBackoff::default();
        self.standby = Some(standby);
    }

    /// Ends the standby once its change has stopped asking for it. Returns whether the pool's record was never stored.
    pub(crate) fn expire_standby(&mut self, role: Role, now: Instant) -> bool {
        // A release still has to start its workers and the functions with volumes.
        if let Some(standby) = self.standby.as_mut().filter(|_| role == Role::Candidate) {
            standby.keep(now);
        }
        self.standby.take_if(|standby| standby.is_expired(now));
        self.is_staged && self.is_current && self.standby.is_none()
    }

    /// The instances that count as ready for a planned change. Single-use instances need no start, only an open pool.
    pub(crate) fn standby_ready(&self) -> u32 {
        (self.pool()).map_or_else(|| self.standby_count(), |pool| pool.status().open)
    }

    /// The instances that stay however long they are idle, because a change is about to send them calls.
    pub(crate) fn standby_count(&self) -> u32 {
        self.standby().map_or(0, Standby::count)
    }

    /// Counts the awake instances that recent calls or `scaling.min` have needed, or else the start that calls wait for.
    pub(crate) fn instances_in_use(&self) -> u32 {
        let Some(pool) = self.pool() else {
            return 0;
        };
        let status = pool.status();
        let needed = (self.demand.recent_peak())
            .max(status.working)
            .max(self.function().scaling().min);
        let is_awaited = status.starting > 0 && self.has_waiters();
        status.awake().min(needed.max(1)).max(is_awaited.into())
    }

    /// Whether the pool has only one instance on this node, and calls keep arriving for it.
    pub(crate) fn has_sole_instance_in_use(&self) -> bool {
        self.demand.is_in_regular_use() && self.pool.instances() == 1
    }

    pub(crate) fn has_waiters(&self) -> bool {
        match &self.pool {
            PoolKind::Pool(pool) => pool.waited_since().is_some(),
            PoolKind::Runs(runs) => runs.waiting() > 0,
        }
    }

    pub(crate) fn plan(&self, adopting: u32, placement: &dyn InstancePlacement) -> Plan {
        placement.plan(&self.registered, &self.pool, adopting)
    }

    /// Publishes the number of starting instances to the router, and through it to the peers.
    pub(crate) fn report_starting(&self, starting: u32) {
        if let Some(pool) = self.pool() {
            pool.set_starting(starting);
        }
    }

    /// Returns whether this node may start instances for the pool. If not, the replacement of the previous record is dropped.
    pub(crate) fn check_placement(
        &mut self,
        role: Role,
        placement: &dyn InstancePlacement,
    ) -> bool {
        let is_winding_down = placement.is_drained() || role == Role::Superseded;
        let is_allowed =
            placement.allows(&self.registered) && (!is_winding_down || self.has_waiters());
        if !is_allowed {
            self.demand.cancel_replacement();
        }
        is_allowed
    }

    /// Whether the pool has any reason to start an instance. Checked first, because planning visits all nodes.
    pub(crate) fn may_want_starts(&self, pool: &Pool) -> bool {
        self.demand.wants_replacement()
            || self.demand.ahead() > 0
            || self.function().scaling().min > 0
            || self.has_waiters()
            || pool.status().failing > 0
            || pool.outdated() > 0
            || self.rolling.is_owed()
    }

    /// The starts that replace unhealthy or outdated instances. They come before all others.
    pub(crate) fn replacements(&self, pool: &Pool, coming: u32) -> Option<ScaleUp> {
        scale::for_health(&pool.status(), coming)
            .or_else(|| self.rolling.wanted_starts(pool, coming))
    }

    pub(crate) fn wanted_starts(
        &mut self,
        pool: &Pool,
        coming: u32,
        now: Instant,
        backoff: Duration,
        plan: &Plan,
    ) -> ScaleUp {
        let status = pool.status();
        let local = status.open.saturating_add(coming);
        let queue = Queue {
            waiters: status.waiters + status.isolated_waiters * pool.concurrency() as usize,
            waited_for: pool.arrival_time(now),
            call_time: pool.expected_call_time(now),
        };
        // A throttled instance is probably still starting.
        let for_waiters = scale::for_waiters(
            queue,
            status.open - status.throttled,
            coming.saturating_add(status.throttled),
            pool.concurrency(),
        );
        let causes = Causes {
            for_min: if self.backoff.delays_restart(now, backoff) {
                0
            } else {
                self.spread.for_min(plan, now)
            },
            for_waiters: self.spread.within_quota(for_waiters, local, plan, now),
            for_forecast: self.demand.ahead(),
            forecast_reason: self.demand.reason(),
            wants_replacement: self.demand.wants_replacement(),
        };
        scale::scale_up(&causes, local, self.function().scaling().max, plan)
    }

    pub(crate) fn on_start_begun(&mut self, starting: u32) {
        self.report_starting(starting);
        self.demand.on_start();
        self.rolling.on_start_begun();
    }

    pub(crate) fn on_started(
        &mut self,
        start: StartId,
        launched: LaunchedInstance,
        reservation: Reservation,
    ) {
        self.backoff.on_started();
        if let Some(pool) = self.pool.pool() {
            pool.add(
                launched.id.clone(),
                launched.invoke,
                Some(launched.phases),
                None,
                reservation,
            );
            self.rolling.on_started(pool, start, &launched.id);
        }
    }

    pub(crate) fn on_start_failed(
        &mut self,
        start: StartId,
        failure: Failure,
        now: Instant,
        backoff: Duration,
    ) {
        if let Some(pool) = self.pool.pool() {
            self.rolling.on_start_failed(pool, start, &failure);
        }
        if let Some(standby) = &mut self.standby {
            standby.on_start_failed(&failure);
        }
        self.backoff.on_start_failed(failure, now, backoff);
        if let Some(pool) = self.pool() {
            let failure = self.backoff.failure(now);
            pool.history()
                .record(Step::Fail, None, failure.message.clone());
            pool.note_start_failure(failure);
        }
    }

    pub(crate) fn on_start_withdrawn(&mut self, start: StartId, now: Instant) {
        self.rolling.on_start_withdrawn(start);
        self.stop_first.on_start_withdrawn(now);
        if let Some(pool) = self.pool() {
            let reason = "the start was cancelled because another node has a replica of the worker";
            pool.history().record(Step::Stop, None, reason);
        }
    }

    /// Fails waiting calls with the last start failure, unless an open or `starting` instance can serve them.
    pub(crate) fn reject_waiters(&self, starting: u32, now: Instant) {
        if let Some(pool) = self.pool()
            && starting == 0
            && pool.status().open == 0
        {
            pool.fail_waiters(&self.backoff.failure(now));
        }
    }

    /// Removes an instance that has died; `None` if it is not in this pool.
    pub(super) fn remove_lost(&mut self, id: &InstanceId, now: Instant) -> Option<Reservation> {
        let pool = self.pool()?;
        let reservation = pool.remove(id)?;
        let reason = "the instance died, or something else removed it";
        pool.history().record(Step::Stop, Some(id), reason);
        self.backoff.note_loss(now, !self.workload().takes_calls());
        Some(reservation)
    }

    pub(crate) fn begin_health_checks(&self, now: Instant) -> Option<Action> {
        let pool = self.pool()?;
        if !self.function().has_health_check() {
            pool.clear_health();
            return None;
        }
        let checks = pool.begin_health_checks(now);
        (!checks.is_empty()).then(|| Action::CheckHealth(Arc::clone(&self.registered), checks))
    }

    /// Suspends unhealthy instances, or returns them to service.
    pub(crate) fn apply_health(&mut self, turn: &Turn<'_>) {
        let Turn { now, placement, .. } = *turn;
        let Some(pool) = self.pool() else {
            return;
        };
        let key = self.registered.key;
        if pool.status().open > 0 {
            pool.set_has_working_peer(placement.has_working_peer(key));
        }
        if pool.apply_health(now, || placement.has_healthy_peer(key)) {
            self.backoff.note_loss(now, true);
        }
    }

    /// Drains all instances once another release has replaced the pool. Returns whether it did so now.
    pub(crate) fn retire(&mut self, role: Role, now: Instant) -> bool {
        let Some(pool) = self.pool.pool() else {
            return false;
        };
        let delay = rollout::retirement_delay(self.function());
        let is_due = self.release.poll_retirement(role, delay, now);
        if is_due {
            pool.drain_all(StopReason::Superseded);
            self.standby = None;
        }
        is_due
    }

    /// Drains all instances if the rollout requires it.
    pub(crate) fn apply_rollout(&mut self, mut view: PoolView, now: Instant) {
        let Some(pool) = self.pool.pool() else {
            return;
        };
        view.is_hung = self.workload().stops_first()
            && self.stop_first.poll_hung(pool.status().failing > 0, now);
        if let Some(reason) = rollout::decide(self.workload(), &view).drain {
            pool.drain_all(reason);
        }
    }

    /// Removes a draining instance whose calls have blocked its volumes for too long.
    pub(crate) fn remove_lingering(
        &mut self,
        now: Instant,
    ) -> Option<(InstanceId, Option<Reservation>)> {
        let pool = self.pool.pool()?;
        let mut instances = pool.instances().into_iter();
        let busy = instances.find(|instance| instance.is_draining && instance.busy > 0);
        let is_due = self.stop_first.poll_drain_timeout(busy.is_some(), now);
        let id = busy.filter(|_| is_due)?.id;
        let reason = "its volumes are needed, and its calls did not finish in time";
        pool.history().record(Step::Stop, Some(&id), reason);
        let reservation = pool.remove(&id);
        Some((id, reservation))
    }

    pub(crate) fn forecast(&mut self, coming: u32, memory_use: &mut MemoryUse) {
        if self.is_current
            && self.workload().takes_calls()
            && let Some(pool) = self.pool.pool()
        {
            self.demand
                .forecast(&self.registered.function, pool, coming, memory_use);
        }
    }

    pub(crate) fn rebalance(&mut self, adopting: u32, turn: &Turn<'_>) {
        if self.is_current && self.standby.is_none() {
            self.spread
                .rebalance(&self.registered, &self.pool, adopting, turn);
        }
    }

    /// Drains the idle instances that the pool no longer needs, or puts them to sleep for at most `sleep_max`.
    pub(crate) fn drain_idle(
        &mut self,
        role: Role,
        adopting: u32,
        sleep_max: Duration,
        turn: &mut Turn<'_>,
    ) {
        let Turn { now, placement, .. } = *turn;
        let is_awaited = self.release.poll_awaited(role, now);
        let Some(pool) = self.pool() else {
            return;
        };
        let scaling = self.function().scaling();
        let kept = if scaling.min > 0 {
            self.plan(adopting, placement).kept
        } else {
            u32::from(is_awaited)
        };
        let policy = IdlePolicy {
            kept: kept
                .max(self.standby_count())
                .max(self.spread.kept_for_peer()),
            max: scaling.max,
            timeout: scaling.idle,
            forecast: self.demand.instances().unwrap_or(0),
            is_superseded: role == Role::Superseded,
        };
        let sleep = SleepPolicy {
            is_enabled: scaling.sleep,
            awake_min: if scaling.min > 0 { kept.max(1) } else { 0 },
            idle_max: sleep_max,
            waited_for: (pool.waited_since()).map_or(Duration::ZERO, |since| now - since),
        };
        let mut instances = pool.instances();
        instances.retain(|instance| instance.is_open);
        // Outdated instances stop first, then sleeping ones, then reclaimed ones, then frozen ones, then the youngest.
        instances.sort_by_key(|instance| {
            (
                instance.is_outdated,
                instance.is_asleep,
                instance.freeze.is_frozen(),
                instance.is_shrunk,
            )
        });
        let mut open = u32::try_from(instances.len()).unwrap_or(u32::MAX);
        let mut awake: u32 = (instances.iter())
            .map(|instance| u32::from(!instance.is_asleep))
            .sum();
        for instance in instances.iter().rev().filter(|instance| instance.busy == 0) {
            let idle_for = now.duration_since(instance.idle_since);
            let reason = if instance.is_asleep {
                (policy.stop_reason(open, idle_for))
                    .filter(|reason| *reason != StopReason::CallUnlikely)
                    .or_else(|| sleep.stop_reason(awake, idle_for))
            } else {
                policy.stop_reason(awake, idle_for)
            };
            let Some(reason) = reason else {
                continue;
            };
            if reason == StopReason::CallUnlikely
                && instance.can_sleep
                && sleep.stop_reason(awake - 1, idle_for).is_none()
            {
                let kind = self.provider();
                let task =
                    (pool.begin_sleep(&instance.id)).map(|begun| FreezerTask::Sleep(begun, reason));
                turn.actions
                    .extend(task.map(|task| Action::Freezer { kind, task }));
                awake -= 1;
            } else if pool.drain_if_idle(&instance.id, reason) {
                open -= 1;
                awake -= u32::from(!instance.is_asleep);
            }
        }
    }

    /// Removes the draining instances that have finished their calls.
    pub(crate) fn remove_drained(
        &self,
        is_shutdown: bool,
    ) -> Vec<(InstanceId, Reservation, StopReason)> {
        let Some(pool) = self.pool() else {
            return Vec::new();
        };
        let usual_reason = match (is_shutdown, self.is_current) {
            (true, _) => StopReason::Shutdown,
            (false, false) => StopReason::RecordChanged,
            (false, true) => StopReason::CallFailed,
        };
        let mut removed = Vec::new();
        for instance in pool
            .instances()
            .into_iter()
            .filter(|instance| instance.is_draining && instance.busy == 0)
            // A freeze that ends after the stop has begun would keep the instance from exiting.
            .filter(|instance| !instance.freeze.is_in_transition())
        {
            if let Some(reservation) = pool.remove(&instance.id) {
                let reason = instance.stop_reason.unwrap_or(usual_reason);
                let mut text = reason.as_str().to_owned();
                text.extend(
                    (instance.sleep_obstacle).map(|why| format!("; it cannot sleep because {why}")),
                );
                pool.history().record(Step::Stop, Some(&instance.id), text);
                removed.push((instance.id, reservation, reason));
            }
        }
        removed
    }
}
