//! Shares one `scaling.max` between the releases of a function. See docs/adr/0042.

use std::time::Duration;

use protocol::InstanceKey;
use tokio::time::Instant;

use super::{InstancePlacement, Inventory, Turn};
use crate::instances::stop_reason::StopReason;

/// How long calls wait without any instance before a busy instance of another release is drained.
const PATIENCE: Duration = Duration::from_secs(5);

/// The competition between one pool and the other releases of its function.
pub(super) struct SharedMax {
    others: Vec<InstanceKey>,
    max: u32,
    /// The pool's own instances in the cluster.
    own: u32,
    /// The instances that the other releases have, or are entitled to start first.
    taken: u32,
    may_evict: bool,
    /// Whether the pool's calls have waited for [`PATIENCE`].
    is_overdue: bool,
}

impl SharedMax {
    /// Returns `None` if no other release competes with the pool.
    pub(super) fn of(inventory: &Inventory, key: InstanceKey, turn: &Turn<'_>) -> Option<Self> {
        let Turn { now, placement, .. } = *turn;
        let others = other_releases(inventory, key);
        let own_wait = waits_without_instance(inventory, key);
        let is_overdue = own_wait.is_some_and(|since| now >= since + PATIENCE);
        let on_peers = if others.is_empty() || is_overdue {
            [].into()
        } else {
            placement.keys_waiting_on_peers()
        };
        let goes_first = |other: &InstanceKey| {
            let waits_longer = |since| own_wait.is_none_or(|own| since < own);
            waits_without_instance(inventory, *other).is_some_and(waits_longer)
                || on_peers.contains(other)
        };
        let taken = others.iter().map(|other| {
            let count = counted_in_cluster(inventory, &[*other], placement);
            count.max(goes_first(other).into())
        });
        let taken = taken.fold(0, u32::saturating_add);
        if taken == 0 {
            return None;
        }
        let own = counted_in_cluster(inventory, &[key], placement);
        let is_next = !others.iter().any(goes_first);
        Some(Self {
            others,
            max: shared_max(inventory, key),
            own,
            taken,
            may_evict: is_next && (inventory.pools[key].has_waiters() || own == 0),
            is_overdue,
        })
    }

    /// How many instances the pool may start.
    pub(super) fn headroom(&self) -> u32 {
        self.max.saturating_sub(self.taken.saturating_add(self.own))
    }

    /// Drains an instance of another release if it is this pool's turn. Returns its pool and whether it is idle.
    pub(super) fn evict(&self, inventory: &Inventory) -> Option<(InstanceKey, bool)> {
        if !self.may_evict {
            return None;
        }
        drain_one(inventory, &self.others, self.own == 0, self.is_overdue)
    }

    pub(super) fn recount(&mut self, inventory: &Inventory, placement: &dyn InstancePlacement) {
        self.taken = counted_in_cluster(inventory, &self.others, placement);
    }
}

/// Drains an instance of another release if `scaling.max` keeps a peer from starting one for `key`. Returns its pool.
pub(super) fn evict_for_peer(
    inventory: &Inventory,
    key: InstanceKey,
    placement: &dyn InstancePlacement,
) -> Option<InstanceKey> {
    let others = other_releases(inventory, key);
    let taken = counted_in_cluster(inventory, &others, placement);
    if taken == 0 || taken < shared_max(inventory, key) {
        return None;
    }
    drain_one(inventory, &others, true, true).map(|(other, _)| other)
}

/// Drains one instance of these pools, and returns its pool and whether it is idle. At most one busy instance drains at
/// a time, and never a busy server, whose requests may last for minutes.
fn drain_one(
    inventory: &Inventory,
    keys: &[InstanceKey],
    below_min: bool,
    even_busy: bool,
) -> Option<(InstanceKey, bool)> {
    let pools = || {
        keys.iter().filter_map(|key| {
            let entry = inventory.pools.get(*key)?;
            let pool = entry.pool()?;
            let min = entry.function().scaling().min;
            (below_min || pool.status().open > min).then_some((*key, pool))
        })
    };
    let instances = || {
        pools().flat_map(|(key, pool)| {
            pool.instances()
                .into_iter()
                .map(move |instance| (key, pool, instance))
        })
    };
    if let Some((key, ..)) = instances()
        .find(|(_, pool, instance)| pool.drain_if_idle(&instance.id, StopReason::ReleaseNeedsMax))
    {
        return Some((key, true));
    }
    if !even_busy
        || instances()
            .any(|(.., instance)| instance.stop_reason == Some(StopReason::ReleaseNeedsMax))
    {
        return None;
    }
    let (key, pool, busy) =
        instances().find(|(_, pool, instance)| instance.is_open && pool.concurrency() == 1)?;
    pool.drain(&busy.id, StopReason::ReleaseNeedsMax);
    Some((key, false))
}

/// The keys with which a pool shares `scaling.max`.
fn other_releases(inventory: &Inventory, key: InstanceKey) -> Vec<InstanceKey> {
    let Some(entry) = inventory
        .pools
        .get(key)
        .filter(|entry| !entry.workload().is_resident() && inventory.role(key).shares_max())
    else {
        return Vec::new();
    };
    let registry = inventory.registry();
    let records = registry.records_of(entry.function());
    let sharing = records.filter(|other| other.key != key && registry.role(other).shares_max());
    sharing.map(|other| other.key).collect()
}

/// The `scaling.max` of the version in service.
fn shared_max(inventory: &Inventory, key: InstanceKey) -> u32 {
    let registry = inventory.registry();
    let own = inventory.pools[key].function();
    let space = &own.space;
    let id = &own.function_id;
    let version = registry
        .application_of(space, id)
        .and_then(|application| application.functions.get(id));
    let live = version.and_then(|version| registry.version(space, id, *version));
    live.map_or(own, |live| &live.function).scaling().max
}

/// The instances of these pools that count for `scaling.max`, here and on peers.
fn counted_in_cluster(
    inventory: &Inventory,
    keys: &[InstanceKey],
    placement: &dyn InstancePlacement,
) -> u32 {
    keys.iter()
        .map(|key| counted(inventory, *key).saturating_add(placement.instances(*key)))
        .fold(0, u32::saturating_add)
}

/// The instances of a pool on this node, without those that only finish their calls after a switch.
fn counted(inventory: &Inventory, key: InstanceKey) -> u32 {
    let Some(entry) = inventory.pools.get(key) else {
        return 0;
    };
    if entry.is_retiring() {
        return 0;
    }
    let instances = entry
        .pool()
        .map(|pool| pool.instances())
        .unwrap_or_default();
    let evicted = instances
        .iter()
        .filter(|instance| instance.stop_reason == Some(StopReason::ReleaseNeedsMax))
        .count();
    inventory
        .present(key)
        .saturating_add(u32::try_from(evicted).unwrap_or(u32::MAX))
}

fn waits_without_instance(inventory: &Inventory, key: InstanceKey) -> Option<Instant> {
    let since = inventory.pools.get(key)?.pool()?.waited_since();
    since.filter(|_| inventory.present(key) == 0)
}
