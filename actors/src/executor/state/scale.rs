//! Scales pools: stops surplus instances and starts missing ones.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use catalog::registry::{RegisteredFunction, Role};
use protocol::time::duration_ms;
use protocol::{Component, Effect, ErrorCode, Failure, InstanceKey};
use support::Backoff;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::demand::PoolDemand;
use super::releases::{Retirement, SUPERSEDED, SUPERSEDED_IDLE};
use super::share::may_start;
use super::spread::Spread;
use super::{Action, InstancePlacement, PoolEntry, State, name_of};
use crate::instances::history::Step;
use crate::instances::pool::Pool;
use crate::instances::{Kind, PoolKind};
use crate::router::plan::Plan;

/// The longest pause between failing starts of one function.
pub(super) const START_BACKOFF_MAX: Duration = Duration::from_secs(30);

impl State {
    /// Removes instances that drain and on which nothing runs any more.
    pub(super) fn stop_drained(&mut self, key: InstanceKey, now: Instant) -> Vec<Action> {
        let Some(entry) = self.entries.get(&key) else {
            return Vec::new();
        };
        let kind = Kind::of(&entry.registered.function);
        let Some(pool) = entry.pool.pool().cloned() else {
            return Vec::new();
        };
        let usual_reason = match (self.is_draining, entry.is_current) {
            (true, _) => "the node shuts down",
            (false, false) => "the function was replaced or deleted",
            (false, true) => "a call on the instance failed or was cancelled",
        };
        let mut actions = Vec::new();
        for instance in pool
            .instances()
            .into_iter()
            .filter(|instance| instance.is_draining && instance.busy == 0)
            // A freeze that ends after the stop has begun would keep the instance from exiting.
            .filter(|instance| !instance.freeze.is_in_transition())
        {
            if let Some(reservation) = pool.remove(&instance.id) {
                let reason = instance.stop_reason.unwrap_or(usual_reason);
                pool.history()
                    .record(Step::Stop, Some(&instance.id), reason);
                actions.push(self.stop(kind, key, instance.id, Some(reservation), now));
            }
        }
        actions
    }

    pub(super) fn stop_idle(
        &mut self,
        key: InstanceKey,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        let is_awaited = self.is_awaited(key, now);
        let Some((entry, pool)) = self
            .entries
            .get(&key)
            .and_then(|entry| Some((entry, entry.pool.pool()?)))
        else {
            return Vec::new();
        };
        let mut scaling = entry.registered.function.scaling();
        let role = self.role(key);
        if role == Role::Superseded {
            scaling.idle = Some(
                scaling
                    .idle
                    .map_or(SUPERSEDED_IDLE, |own| own.min(SUPERSEDED_IDLE)),
            );
        }
        let mut kept = if scaling.min > 0 {
            self.plan_of(key, placement).kept
        } else {
            u32::from(is_awaited)
        };
        if scaling.idle.is_none() {
            kept = kept.max(entry.demand.instances().unwrap_or(0));
        }
        let mut instances = pool.instances();
        // The last ones stop first.
        instances.sort_by_key(|instance| (instance.freeze.is_frozen(), instance.is_reclaimed));
        let open = u32::try_from(instances.iter().filter(|instance| instance.is_open).count())
            .unwrap_or(u32::MAX);
        let mut surplus = open.saturating_sub(kept);
        // A lowered `max` applies to idle instances at once.
        let mut excess = open.saturating_sub(scaling.max);
        for instance in instances
            .iter()
            .rev()
            .filter(|instance| instance.is_open && instance.busy == 0)
        {
            let is_idle_enough = scaling
                .idle
                .is_none_or(|idle| now.duration_since(instance.idle_since) >= idle);
            let is_due = excess > 0 || (surplus > 0 && is_idle_enough);
            let reason = match (excess, scaling.idle) {
                (1.., _) => "more instances than scaling.max",
                (0, _) if role == Role::Superseded => SUPERSEDED,
                (0, Some(_)) => "idle for scaling.idleSeconds",
                (0, None) => "another call is not likely enough for the memory",
            };
            if is_due && pool.drain_if_idle(&instance.id, reason) {
                surplus = surplus.saturating_sub(1);
                excess = excess.saturating_sub(1);
            }
        }
        self.stop_drained(key, now)
    }

    /// Marks the new pools of functions that have instances here with another record, and hands them the demand for those. A
    /// version takes over from itself or an earlier one. The current record takes over from no version, whose callers stay with it.
    pub(super) fn start_ahead(&mut self, opened: &[InstanceKey]) {
        if opened.is_empty() {
            return;
        }
        let id = |entry: &PoolEntry| {
            let version = entry.registered.function.version;
            (name_of(&entry.registered), version)
        };
        let with_instances = self.active_entries().filter_map(|(_, entry)| {
            let pool = entry.pool.pool().filter(|pool| pool.status().open > 0)?;
            // Also what the next sweep would see, which this pool may need itself.
            let needed = pool.take_need().peak;
            pool.note_need(needed);
            Some((id(entry), (entry.demand.clone(), needed)))
        });
        let mut running: BTreeMap<_, _> = with_instances.collect();
        let with_id = |key: &InstanceKey| Some((*key, id(self.entries.get(key)?)));
        let mut opened: Vec<_> = opened.iter().filter_map(with_id).collect();
        // A changed secret opens a pool for every version, and those that ran come first.
        opened.sort_by_key(|(_, own)| !running.contains_key(own));
        for (key, (name, version)) in opened {
            let mut earlier = running.range((name.clone(), None)..=(name, version));
            let nearest = earlier.next_back().map(|(nearest, _)| nearest.clone());
            if let Some((demand, needed)) = nearest.and_then(|nearest| running.remove(&nearest))
                && let Some(entry) = self.entries.get_mut(&key)
                // A worker takes work as soon as it runs.
                && !entry.registered.function.worker && !entry.registered.function.has_volumes()
                && let PoolKind::Pool(pool) = &entry.pool
            {
                pool.note_need(needed);
                entry.starts_ahead = true;
                entry.demand = demand;
            }
        }
    }

    /// Starts the instances that waiting invocations, `min` or a replacement need, as far as `max`, the budget and the start limit allow.
    pub(super) fn scale(
        &mut self,
        key: InstanceKey,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        if self.must_wait_for_volumes(key, placement) {
            return actions;
        }
        if self.must_wait_for_copy(key, now, placement) {
            // Nodes take turns anew once the copy is gone, or all would start one at the same moment.
            if let Some(entry) = self.entries.get_mut(&key) {
                entry.spread.restart_turns();
            }
            return actions;
        }
        let coming = self.coming(&key);
        let role = self.role(key);
        let Some(entry) = self.entries.get_mut(&key).filter(|entry| entry.is_current) else {
            return actions;
        };
        let for_peer = entry.spread.for_peer.take();
        if self.is_draining
            || self
                .first_listing
                .contains(&Kind::of(&entry.registered.function))
        {
            self.blocked.insert(key);
            return actions;
        }
        let memory_mb = entry.registered.function.limits().memory_mb;
        let PoolKind::Pool(pool) = entry.pool.clone() else {
            if entry.pool.needs_room() {
                actions.extend(self.make_room(key, now));
            }
            return actions;
        };
        if pool.status().reclaimed > 0 {
            pool.grant_waiters();
            let status = pool.status();
            let slots_coming = coming.saturating_mul(pool.concurrency()) as usize;
            if status.reclaimed > 0 && status.waiters > slots_coming {
                // There is no room to thaw an instance, and a new one would need more.
                return self.make_room(key, now);
            }
        }
        let pause = self.dependencies.settings.start_backoff;
        let is_allowed = placement.allows(&entry.registered)
            && (!(placement.is_drained() || role == Role::Superseded)
                || pool.waited_since().is_some());
        entry.starts_ahead &= is_allowed;
        if !is_allowed || !entry.may_want_starts(&pool, for_peer) {
            return actions;
        }
        let adopting = coming.saturating_sub(entry.starting);
        let plan = Plan {
            for_peer,
            ..placement.plan(&entry.registered, &entry.pool, adopting)
        };
        let (wanted, reason) = entry.wanted_starts(&pool, coming, now, pause, &plan);
        if wanted > 0 && !self.dependencies.budget.could_fit(memory_mb) {
            // Stopping other instances cannot make enough room.
            let max_mb = self.dependencies.budget.memory_max_mb();
            let message = format!(
                "an instance needs {memory_mb} MiB, but all instances of this node may have only {max_mb} MiB together"
            );
            pool.fail_waiters(&Failure::new(
                ErrorCode::Overloaded,
                Component::Provider,
                Effect::Refused,
                message,
            ));
            return actions;
        }
        let wanted = self.within_shared_max(key, wanted, now, placement, &mut actions);
        let present = pool.status().open.saturating_add(coming);
        let present = present.saturating_add(plan.on_peers);
        for started in 0..wanted {
            let Some(entry) = self.entries.get_mut(&key) else {
                break;
            };
            if entry.not_before.is_some_and(|not_before| now < not_before) {
                entry.refuse_waiters(&pool, now);
                break;
            }
            let space = &entry.registered.function.space;
            if !may_start(&self.starting, space, self.dependencies.settings.starts_max) {
                self.blocked.insert(key);
                break;
            }
            let Some(mut reservation) = self.dependencies.budget.reserve_for(key, memory_mb) else {
                actions.extend(self.make_room(key, now));
                break;
            };
            if entry.registered.function.worker || entry.registered.function.has_volumes() {
                pool.count_copy(&mut reservation);
            }
            pool.history().record(Step::Start, None, reason.clone());
            let cancel = CancellationToken::new();
            entry.starts.push((now, cancel.clone()));
            entry.starting += 1;
            entry.report_starting();
            if for_peer.is_some() {
                // Otherwise it would stop as unwanted before the peer's calls arrive.
                pool.note_need(pool.status().open.saturating_add(entry.starting));
            }
            entry.starts_ahead = false;
            entry.demand.ahead = entry.demand.ahead.saturating_sub(1);
            self.starting.push((key, space.clone()));
            let registered = Arc::clone(&entry.registered);
            let is_for_min = present.saturating_add(started) < registered.function.scaling().min;
            actions.push(Action::Start {
                key,
                registered,
                reservation,
                is_for_min,
                cancel,
            });
        }
        actions
    }
}

impl PoolEntry {
    pub(super) fn new(pool: PoolKind, registered: Arc<RegisteredFunction>) -> Self {
        Self {
            is_current: !pool.is_closed(),
            pool,
            registered,
            starting: 0,
            starts: Vec::new(),
            failures: 0,
            not_before: None,
            last_failure: None,
            lost_at: None,
            losses: 0,
            starts_ahead: false,
            retirement: Retirement::default(),
            candidate_at: None,
            demand: PoolDemand::default(),
            spread: Spread::default(),
            volume_timers: super::volumes::Timers::default(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.starting == 0 && self.pool.is_empty()
    }

    /// Whether the provider may have instances of this entry that are not in the pool yet, or never will be.
    pub(super) fn has_unregistered_instances(&self) -> bool {
        self.starting > 0 || matches!(&self.pool, PoolKind::Runs(runs) if runs.running() > 0)
    }

    /// Whether there is any cause for a start, so that looking at all nodes is worth its time.
    fn may_want_starts(&self, pool: &Pool, for_peer: Option<(u32, &str)>) -> bool {
        self.starts_ahead
            || self.demand.ahead > 0
            || for_peer.is_some()
            || self.registered.function.scaling().min > 0
            || pool.waited_since().is_some()
            || pool.status().failing > 0
            || pool.outdated() > 0
    }

    /// How many instances to start, and why.
    fn wanted_starts(
        &mut self,
        pool: &Arc<Pool>,
        coming: u32,
        now: Instant,
        pause: Duration,
        plan: &Plan,
    ) -> (u32, Cow<'static, str>) {
        let status = pool.status();
        let scaling = self.registered.function.scaling();
        let waiters = u32::try_from(status.waiters).unwrap_or(u32::MAX);
        let slots_coming = coming.saturating_mul(pool.concurrency());
        let for_waiters = waiters
            .saturating_sub(slots_coming)
            .div_ceil(pool.concurrency());
        if status.failing > 0 && status.failing == status.open && coming == 0 {
            // It is a check, which may exceed `scaling.max`: they keep serving until it has passed.
            return (1, "all instances fail their health check".into());
        }
        let for_outdated = pool.outdated().saturating_sub(coming);
        if for_outdated > 0 {
            // These may exceed `scaling.max` too: an outdated instance drains as each one becomes ready.
            return (for_outdated, "a secret has a new value".into());
        }
        let local = status.open.saturating_add(coming);
        let on_peers = plan.on_peers;
        let is_delayed = self.is_backing_off(now, pause);
        let for_min = if is_delayed {
            0
        } else {
            self.spread.for_min(plan, now)
        };
        let for_waiters = self.spread.within_quota(for_waiters, local, plan, now);
        // Invocations that wait here get at least one instance: those that peers report may be gone.
        let room = match local {
            0 => scaling.max.saturating_sub(on_peers).max(1),
            local => scaling.max.saturating_sub(local).saturating_sub(on_peers),
        };
        // If a peer has instances, they serve the next invocations.
        let for_demand = if on_peers == 0 { self.demand.ahead } else { 0 };
        let for_replacement = self.starts_ahead && local == 0 && on_peers < scaling.max;
        let ahead = for_demand.max(u32::from(for_replacement));
        let (for_peer, peer_reason) = plan.for_peer.unwrap_or_default();
        let wanted = for_waiters.max(for_min).max(for_peer).max(ahead);
        let reason = if wanted == for_waiters {
            match plan.why_here {
                Some(why) => format!("calls wait for a slot; {why}").into(),
                None => "calls wait for a slot".into(),
            }
        } else if wanted == for_min {
            "fewer instances than scaling.min".into()
        } else if wanted == for_peer {
            peer_reason.into()
        } else if for_replacement {
            "the function changed while it had an instance".into()
        } else {
            self.demand.reason().into()
        };
        (wanted.min(room), reason)
    }

    pub(super) fn on_start_failed(&mut self, failure: Failure, now: Instant, backoff: Duration) {
        // Concurrent starts that fail together count as one failure, since none of them was a retry.
        let is_next = self.not_before.is_none_or(|not_before| now >= not_before);
        self.failures = self.failures.saturating_add(u32::from(is_next));
        let pause = Backoff::new(backoff, START_BACKOFF_MAX).exact_pause_at(self.failures - 1);
        self.not_before = Some(now + pause);
        self.last_failure = Some(failure);
        if let Some(pool) = self.pool.pool() {
            let failure = self.start_failure_with_retry(now);
            pool.history()
                .record(Step::Fail, None, failure.message.clone());
            pool.note_start_failure(failure);
            self.refuse_waiters(pool, now);
        }
    }

    /// Fails waiting invocations, unless an instance takes work or starts and will serve them.
    fn refuse_waiters(&self, pool: &Arc<Pool>, now: Instant) {
        if self.starting == 0 && pool.status().open == 0 {
            pool.fail_waiters(&self.start_failure_with_retry(now));
        }
    }

    /// Why the last start failed, and when the next one may be.
    fn start_failure_with_retry(&self, now: Instant) -> Failure {
        let failure = self.last_failure.clone().unwrap_or_else(|| {
            Failure::new(
                ErrorCode::StartFailed,
                Component::Provider,
                Effect::Refused,
                "the instance did not start",
            )
        });
        let delay = self.not_before.map_or(Duration::ZERO, |not_before| {
            not_before.saturating_duration_since(now)
        });
        failure.retry_after_ms(duration_ms(delay).max(1))
    }
}
