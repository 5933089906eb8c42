//! Shares a full node fairly between spaces. A space may evict from spaces that use more than it would with one more
//! instance. Protected instances are never evicted, and a missing one may evict from any space. See docs/adr/0033.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use protocol::{InstanceId, Space, Workload};
use tokio::time::Instant;

use super::eviction::Eviction;
use super::resources::Resources;
use super::stops::HeldCapacity;
use super::{Inventory, PoolEntry};
use crate::instances::standby::Urgency;
use crate::instances::stop_reason::StopReason;
use crate::instances::{Budget, PoolKind};

/// How long a start is protected from eviction.
const START_PATIENCE: Duration = Duration::from_secs(10);

/// An instance, stop, start or run that occupies capacity.
struct Holder {
    /// `None` for a protected holder, and for a recent start or a run, which is allowed to finish.
    eviction: Option<Eviction>,
    size: Resources,
    disruption: Disruption,
}

/// The cost of evicting a holder, lowest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Disruption {
    Stopping,
    SlowStart,
    Idle,
    EndsAnyway,
    Busy,
    /// The holder is the only instance of a function in regular use.
    SoleInUse,
    /// The holder has a long stop timeout, and is already stopping or draining.
    StoppingSlowly,
    /// The holder has a long stop timeout.
    SlowToStop,
    /// The holder counts towards its space's share, but is never evicted.
    Protected,
}

impl Holder {
    fn protected(size: Resources) -> Self {
        Self {
            eviction: None,
            size,
            disruption: Disruption::Protected,
        }
    }
}

/// Compares how much of the node each space uses.
pub(super) struct FairShare<'a> {
    inventory: &'a Inventory,
    budget: &'a Budget,
}

impl<'a> FairShare<'a> {
    pub(super) fn new(inventory: &'a Inventory, budget: &'a Budget) -> Self {
        Self { inventory, budget }
    }

    /// Whether no call waits for a pool, and one more instance would put its space above an equal share. Such a pool must
    /// not evict idle instances of other spaces, or its `scaling.min` would take back the capacity that it just gave up.
    pub(super) fn is_exceeded_without_calls(&self, entry: &PoolEntry, now: Instant) -> bool {
        if entry.has_waiters() || self.lacks_protected_instance(entry) {
            return false;
        }
        let space = &entry.function().space;
        let mut spaces = self.holders(&HashSet::new(), StopReason::AboveShare, now);
        let wanted = total(&spaces.remove(space).unwrap_or_default()).plus(instance_size(entry));
        let whole = Resources {
            memory_mb: self.budget.memory_max_mb(),
            instances: 0,
        };
        let equal_share = self.weight(whole) / (spaces.len() as u128 + 1);
        self.weight(wanted) > equal_share
    }

    /// Chooses the evictions that free what is `lacking`; `None` if the holders that may be evicted cannot provide enough.
    pub(super) fn evictions(
        &self,
        entry: &PoolEntry,
        mut lacking: Resources,
        idle: &HashSet<&InstanceId>,
        now: Instant,
    ) -> Option<Vec<Eviction>> {
        let (mut spaces, weight_min) = if self.lacks_protected_instance(entry) {
            (self.holders(idle, StopReason::ForProtected, now), 0)
        } else {
            let mut spaces = self.holders(idle, StopReason::AboveShare, now);
            let own = spaces.remove(&entry.function().space).unwrap_or_default();
            (spaces, self.weight(total(&own).plus(instance_size(entry))))
        };
        let mut evictions = Vec::new();
        while lacking != Resources::default() {
            let larger = spaces.values_mut().filter_map(|holders| {
                let least = holders.last()?.disruption;
                let weight = self.weight(total(holders));
                let may_evict = least != Disruption::Protected && weight > weight_min;
                may_evict.then_some(((Reverse(least), weight), holders))
            });
            let (_, holders) = larger.max_by_key(|(rank, _)| *rank)?;
            let holder = holders.pop()?;
            lacking = lacking.minus(holder.size);
            evictions.extend(holder.eviction);
        }
        Some(evictions)
    }

    /// Whether a protected pool has no instance. Others may have taken its memory while it restarted.
    fn lacks_protected_instance(&self, entry: &PoolEntry) -> bool {
        self.inventory.registry().is_protected(entry.function())
            && self.inventory.present(entry.registered().key) == 0
    }

    /// Groups all holders except the `idle` instances by space. The last in each list is evicted first.
    fn holders(
        &self,
        idle: &HashSet<&InstanceId>,
        reason: StopReason,
        now: Instant,
    ) -> BTreeMap<&Space, Vec<Holder>> {
        let mut spaces: BTreeMap<&Space, Vec<Holder>> = BTreeMap::new();
        for (_, entry) in self.inventory.pools.active() {
            for holder in self.holders_in(entry, idle, reason, now) {
                let space = &entry.function().space;
                spaces.entry(space).or_default().push(holder);
            }
        }
        for (id, held) in self.inventory.stops.holders() {
            let holder = if self.is_stop_protected(held) {
                Holder::protected(held.size)
            } else {
                Holder {
                    eviction: Some(Eviction::AwaitStop(id.clone())),
                    size: held.size,
                    disruption: if held.is_slow {
                        Disruption::StoppingSlowly
                    } else {
                        Disruption::Stopping
                    },
                }
            };
            spaces.entry(&held.space).or_default().push(holder);
        }
        for holders in spaces.values_mut() {
            holders.sort_by_key(|holder| Reverse(holder.disruption));
        }
        spaces
    }

    /// The instances, starts and runs of one pool, except the `idle` instances.
    fn holders_in(
        &self,
        entry: &PoolEntry,
        idle: &HashSet<&InstanceId>,
        reason: StopReason,
        now: Instant,
    ) -> Vec<Holder> {
        let key = entry.registered().key;
        let (mut instances, runs) = match entry.pool_kind() {
            PoolKind::Pool(pool) => (pool.instances(), 0),
            PoolKind::Runs(runs) => (Vec::new(), runs.running()),
        };
        instances.retain(|instance| !idle.contains(&instance.id));
        let mut starts: Vec<_> = self.inventory.starts.of_pool(key).collect();
        let mut holders = Vec::new();
        // The old instance has stopped for this one, and must not take the memory back.
        let stopped_first =
            (entry.standby()).is_some_and(|standby| standby.urgency() == Urgency::StopFirst);
        if stopped_first || self.inventory.registry().is_protected(entry.function()) {
            // A draining instance still writes to its volumes, but no longer counts for `scaling.min`.
            let best = instances
                .iter()
                .enumerate()
                .filter(|(_, instance)| instance.is_open || entry.is_pinned())
                .max_by_key(|(_, instance)| (!instance.is_failing, instance.busy));
            if let Some((index, _)) = best {
                let size = Resources::of_instance(instances.remove(index).memory_mb);
                holders.push(Holder::protected(size));
            } else if !starts.is_empty() {
                starts.remove(0);
                holders.push(Holder::protected(instance_size(entry)));
            }
        }
        let is_slow = self.inventory.stops.is_slow(entry.function());
        let is_sole = entry.has_sole_instance_in_use();
        holders.extend(instances.into_iter().map(|instance| Holder {
            size: Resources::of_instance(instance.memory_mb),
            disruption: match (instance.is_open, instance.busy) {
                (false, _) if is_slow => Disruption::StoppingSlowly,
                (true, _) if is_slow => Disruption::SlowToStop,
                (false, _) => Disruption::EndsAnyway,
                (true, _) if is_sole => Disruption::SoleInUse,
                (true, 0) => Disruption::Idle,
                (true, _) => Disruption::Busy,
            },
            eviction: Some(Eviction::Drain(key, instance.id, reason)),
        }));
        let transient = |eviction, disruption| Holder {
            eviction,
            size: instance_size(entry),
            disruption,
        };
        holders.extend(starts.into_iter().map(|(id, since)| {
            if now >= since + START_PATIENCE {
                transient(
                    Some(Eviction::CancelStart(id, reason)),
                    Disruption::SlowStart,
                )
            } else {
                transient(None, Disruption::EndsAnyway)
            }
        }));
        holders.extend((0..runs).map(|_| transient(None, Disruption::EndsAnyway)));
        holders
    }

    /// Whether the memory of a stopping instance is kept for its successor, which has volumes. Its function must still
    /// claim that much memory, or slow stops could fill the node without counting towards any limit.
    fn is_stop_protected(&self, held: &HeldCapacity) -> bool {
        let registry = self.inventory.registry();
        let successor = registry.active_record(&held.space, &held.function_id);
        successor.is_some_and(|successor| {
            let function = &successor.function;
            Workload::of(function).is_pinned()
                && u64::from(function.limits().memory_mb) >= held.size.memory_mb
        })
    }

    /// The dominant share: the larger of the memory and instance fractions, multiplied by both limits to avoid
    /// division.
    fn weight(&self, size: Resources) -> u128 {
        let budget = self.budget;
        let of_memory = u128::from(size.memory_mb) * u128::from(budget.instances_max());
        of_memory.max(u128::from(size.instances) * u128::from(budget.memory_max_mb()))
    }
}

fn instance_size(entry: &PoolEntry) -> Resources {
    Resources::of_instance(entry.function().limits().memory_mb.into())
}

fn total(holders: &[Holder]) -> Resources {
    let sizes = holders.iter().map(|holder| holder.size);
    sizes.fold(Resources::default(), Resources::plus)
}
