//! Takes memory for a function without an instance from the functions of its space that have several. A backlog leaves no
//! instance idle, so it would otherwise keep its neighbours from starting.

use std::cmp::Reverse;
use std::collections::HashSet;

use protocol::InstanceId;

use super::eviction::Eviction;
use super::resources::Resources;
use super::{InstancePlacement, Inventory, PoolEntry};
use crate::instances::PoolKind;
use crate::instances::stop_reason::StopReason;

/// Chooses the evictions that free what the `starving` pool is `lacking` beyond the `idle` instances, for its waiting calls or a
/// planned change. Returns `None` if it has an instance somewhere, or its neighbours cannot spare enough.
pub(super) fn evictions(
    inventory: &Inventory,
    placement: &dyn InstancePlacement,
    starving: &PoolEntry,
    mut lacking: Resources,
    idle: &HashSet<&InstanceId>,
) -> Option<Vec<Eviction>> {
    let is_for_calls = starving.has_waiters();
    let is_needed = is_for_calls || starving.standby().is_some();
    if !is_needed || !inventory.is_starving(starving.registered().key, placement) {
        return None;
    }
    let space = &starving.function().space;
    let mut neighbours: Vec<_> = (inventory.pools.active())
        .filter(|(_, entry)| {
            entry.function().space == *space && entry.workload().takes_calls() && !entry.is_pinned()
        })
        .collect();
    neighbours.retain(|(_, entry)| entry.standby().is_none());
    neighbours.sort_by_cached_key(|(_, entry)| Reverse(entry.pool_kind().instances()));
    let mut evictions = Vec::new();
    for (id, held) in inventory.stops.holders() {
        let is_of_neighbour = held.space == *space
            && (neighbours.iter())
                .any(|(_, entry)| entry.function().function_id == held.function_id);
        if is_of_neighbour && lacking != Resources::default() {
            evictions.push(Eviction::AwaitStop(id.clone()));
            lacking = lacking.minus(held.size);
        }
    }
    for (key, entry) in neighbours {
        let function = entry.function();
        let kept = if is_for_calls {
            u32::from(inventory.registry().is_protected(function) || placement.instances(key) == 0)
        } else {
            // The change may still fail, so it takes only what a backlog has added.
            function.scaling().min.max(1)
        };
        evictions.extend(take_from(entry, kept, idle, &mut lacking));
    }
    (lacking == Resources::default()).then_some(evictions)
}

/// Takes instances from one pool until nothing is `lacking`.
fn take_from(
    entry: &PoolEntry,
    kept: u32,
    idle: &HashSet<&InstanceId>,
    lacking: &mut Resources,
) -> Vec<Eviction> {
    let key = entry.registered().key;
    let size = Resources::of_instance(entry.function().limits().memory_mb.into());
    let mut take =
        |size: Resources| std::mem::replace(lacking, lacking.minus(size)) != Resources::default();
    let pool = match entry.pool_kind() {
        PoolKind::Pool(pool) => pool,
        PoolKind::Runs(runs) => {
            // Runs finish by themselves, and the claim then keeps their memory.
            for _ in kept..runs.running() {
                take(size);
            }
            return Vec::new();
        }
    };
    let mut instances = pool.instances();
    instances.retain(|instance| !idle.contains(&instance.id));
    for yielded in instances
        .iter()
        .filter(|instance| instance.stop_reason == Some(StopReason::ForNeighbour))
    {
        take(Resources::of_instance(yielded.memory_mb));
    }
    instances.retain(|instance| instance.is_open);
    instances.sort_by_key(|instance| Reverse(instance.busy));
    let mut evictions = Vec::new();
    let mut yielding = 0;
    for instance in instances.into_iter().skip(kept as usize).rev() {
        if !take(Resources::of_instance(instance.memory_mb)) {
            break;
        }
        // An instance with several slots is never idle during a backlog, so it must stop taking calls first.
        if instance.busy == 0 || pool.concurrency() > 1 {
            evictions.push(Eviction::Drain(key, instance.id, StopReason::ForNeighbour));
        } else {
            yielding += 1;
        }
    }
    evictions.extend((yielding > 0).then_some(Eviction::DrainNextIdle(
        key,
        yielding,
        StopReason::ForNeighbour,
    )));
    evictions
}
