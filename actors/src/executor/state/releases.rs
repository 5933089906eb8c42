//! The pools of a function's releases: those of earlier releases stop, and all share one `scaling.max`. See docs/adr/0076.

use std::time::Duration;

use catalog::registry::Role;
use protocol::InstanceKey;
use tokio::time::Instant;

use super::{Action, InstancePlacement, State};

pub(super) const SUPERSEDED: &str = "its release is no longer in service";
const GAVE_WAY: &str = "scaling.max is reached, and calls wait for another release";

/// How long an idle instance stays that was started for a workflow of an earlier release.
pub(super) const SUPERSEDED_IDLE: Duration = Duration::from_secs(5);

/// How long a server still takes calls after a switch: those of nodes that see it later, and of old requests that still run.
const SERVER_GRACE: Duration = Duration::from_secs(2);

/// A node watches each kind of record separately, so it can see a switch this long before the alias that brings calls and `scaling.min`.
const SWITCH_SPREAD: Duration = Duration::from_secs(10);

/// How long calls wait without any instance before a busy one of another release gives way, after its call.
const PATIENCE: Duration = Duration::from_secs(5);

/// How far a pool is from its release's end.
#[derive(Debug, Clone, Copy, Default)]
pub(super) enum Retirement {
    /// It was not seen in service, or its instances of that time drain.
    #[default]
    None,
    InService,
    DrainsAt(Instant),
}

impl State {
    pub(super) fn role(&self, key: InstanceKey) -> Role {
        let entry = self.entries.get(&key);
        entry.map_or(Role::Standalone, |entry| {
            self.known.registry().role(&entry.registered)
        })
    }

    /// Whether a pool keeps the instance that has passed its release's check, for the first calls after the switch.
    pub(super) fn is_awaited(&mut self, key: InstanceKey, now: Instant) -> bool {
        let role = self.role(key);
        self.entries.get_mut(&key).is_some_and(|entry| {
            if role == Role::Candidate {
                entry.candidate_at = Some(now);
            }
            role != Role::Superseded
                && entry
                    .candidate_at
                    .is_some_and(|at| now < at + SWITCH_SPREAD)
        })
    }

    /// Drains the instances of a pool once another release has replaced it.
    pub(super) fn retire(&mut self, key: InstanceKey, now: Instant) -> Vec<Action> {
        let role = self.role(key);
        let Some(entry) = self.entries.get_mut(&key) else {
            return Vec::new();
        };
        let Some(pool) = entry.pool.pool() else {
            return Vec::new();
        };
        let due = match entry.retirement {
            _ if role != Role::Superseded => {
                entry.retirement = Retirement::InService;
                return Vec::new();
            }
            Retirement::None => return Vec::new(),
            Retirement::InService
                if pool.concurrency() > 1 && !entry.registered.function.worker =>
            {
                now + SERVER_GRACE
            }
            Retirement::InService => now,
            Retirement::DrainsAt(due) => due,
        };
        if now < due {
            entry.retirement = Retirement::DrainsAt(due);
            return Vec::new();
        }
        entry.retirement = Retirement::None;
        for id in pool.instance_ids() {
            pool.drain(&id, SUPERSEDED);
        }
        self.stop_drained(key, now)
    }

    /// How many of the `wanted` instances may start beside those of the function's other releases, which give way if they can.
    pub(super) fn within_shared_max(
        &mut self,
        key: InstanceKey,
        wanted: u32,
        now: Instant,
        placement: &dyn InstancePlacement,
        actions: &mut Vec<Action>,
    ) -> u32 {
        let others = if wanted > 0 {
            self.other_releases(key)
        } else {
            Vec::new()
        };
        let own_wait = self.waits_without_instance(key);
        let is_overdue = own_wait.is_some_and(|since| now >= since + PATIENCE);
        let on_peers = if others.is_empty() || is_overdue {
            [].into()
        } else {
            placement.keys_waiting_on_peers()
        };
        let goes_first = |other: &InstanceKey| {
            let waits_longer = |since| own_wait.is_none_or(|own| since < own);
            self.waits_without_instance(*other)
                .is_some_and(waits_longer)
                || on_peers.contains(other)
        };
        let taken = others.iter().map(|other| {
            let count = self.counted_in_cluster(&[*other], placement);
            count.max(goes_first(other).into())
        });
        let taken = taken.fold(0, u32::saturating_add);
        if taken == 0 {
            return wanted;
        }
        let own = self.counted_in_cluster(&[key], placement);
        let has_waiters = self.entries[&key].has_waiters();
        let mut room = self
            .shared_max(key)
            .saturating_sub(taken.saturating_add(own));
        let is_next = !others.iter().any(goes_first);
        while room < wanted && is_next && (has_waiters || own == 0) {
            let Some((other, is_idle)) = self.give_way(&others, own == 0, is_overdue) else {
                break;
            };
            actions.extend(self.stop_drained(other, now));
            if !is_idle {
                break;
            }
            let taken = self.counted_in_cluster(&others, placement);
            room = self
                .shared_max(key)
                .saturating_sub(taken.saturating_add(own));
        }
        if room < wanted {
            self.blocked.insert(key);
        }
        wanted.min(room)
    }

    /// Stops an instance for each release whose calls wait on a peer without any.
    pub(super) fn give_way_to_peers(
        &mut self,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        for key in placement.keys_waiting_on_peers() {
            let others = self.other_releases(key);
            let taken = self.counted_in_cluster(&others, placement);
            if taken > 0
                && taken >= self.shared_max(key)
                && let Some((other, _)) = self.give_way(&others, true, true)
            {
                actions.extend(self.stop_drained(other, now));
            }
        }
        actions
    }

    /// Drains one instance of these pools, and returns its pool and whether it is idle. Of busy ones only one at a time, and no
    /// server: its requests may last for minutes.
    fn give_way(
        &self,
        keys: &[InstanceKey],
        below_min: bool,
        even_busy: bool,
    ) -> Option<(InstanceKey, bool)> {
        let pools = || {
            keys.iter().filter_map(|key| {
                let entry = self.entries.get(key)?;
                let pool = entry.pool.pool()?;
                let min = entry.registered.function.scaling().min;
                (below_min || pool.status().open > min).then_some((*key, pool))
            })
        };
        let instances = || {
            pools()
                .flat_map(|(key, pool)| pool.instances().into_iter().map(move |it| (key, pool, it)))
        };
        if let Some((key, ..)) =
            instances().find(|(_, pool, it)| pool.drain_if_idle(&it.id, GAVE_WAY))
        {
            return Some((key, true));
        }
        if !even_busy || instances().any(|(.., it)| it.stop_reason == Some(GAVE_WAY)) {
            return None;
        }
        let (key, pool, busy) =
            instances().find(|(_, pool, it)| it.is_open && pool.concurrency() == 1)?;
        pool.drain(&busy.id, GAVE_WAY);
        Some((key, false))
    }

    /// The keys with which a pool shares `scaling.max`.
    fn other_releases(&self, key: InstanceKey) -> Vec<InstanceKey> {
        let Some(entry) = self
            .entries
            .get(&key)
            .filter(|it| !it.registered.function.has_volumes())
            .filter(|it| !it.registered.function.worker && self.role(key).shares_max())
        else {
            return Vec::new();
        };
        let registry = self.known.registry();
        let records = registry.records_of(&entry.registered.function);
        let sharing = records.filter(|other| other.key != key && registry.role(other).shares_max());
        sharing.map(|other| other.key).collect()
    }

    /// The `scaling.max` of the version in service.
    fn shared_max(&self, key: InstanceKey) -> u32 {
        let registry = self.known.registry();
        let own = &self.entries[&key].registered.function;
        let space = &own.space;
        let id = &own.function_id;
        let version = registry
            .application_of(space, id)
            .and_then(|it| it.functions.get(id));
        let live = version.and_then(|version| registry.version(space, id, *version));
        live.map_or(own, |live| &live.function).scaling().max
    }

    /// The instances of these pools that count for `scaling.max`, here and on peers.
    fn counted_in_cluster(&self, keys: &[InstanceKey], placement: &dyn InstancePlacement) -> u32 {
        keys.iter()
            .map(|key| self.counted(*key).saturating_add(placement.instances(*key)))
            .fold(0, u32::saturating_add)
    }

    /// The instances of a pool on this node, without those that only finish their calls after a switch.
    fn counted(&self, key: InstanceKey) -> u32 {
        let Some(entry) = self.entries.get(&key) else {
            return 0;
        };
        if matches!(entry.retirement, Retirement::DrainsAt(_)) {
            return 0;
        }
        let instances = entry
            .pool
            .pool()
            .map(|pool| pool.instances())
            .unwrap_or_default();
        let giving_way = instances
            .iter()
            .filter(|it| it.stop_reason == Some(GAVE_WAY))
            .count();
        self.instances_here(&key)
            .saturating_add(u32::try_from(giving_way).unwrap_or(u32::MAX))
    }

    fn waits_without_instance(&self, key: InstanceKey) -> Option<Instant> {
        let since = self.entries.get(&key)?.pool.pool()?.waited_since();
        since.filter(|_| self.instances_here(&key) == 0)
    }
}
