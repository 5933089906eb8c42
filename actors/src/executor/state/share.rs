//! Shares a full node fairly between spaces. A space may evict from spaces that use more than it would with one more
//! instance.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use protocol::{InstanceId, InstanceKey, Space};
use tokio::time::Instant;

use super::{Inventory, PoolEntry, StartId};
use crate::instances::pool::Transition;
use crate::instances::{Budget, Kind, PoolKind};

const DISPLACED: &str = "the node is short of capacity, and this space has more than its share";

/// How long a start is protected from eviction.
const START_PATIENCE: Duration = Duration::from_secs(10);

/// Memory and a number of instances.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Resources {
    pub(super) memory_mb: u64,
    pub(super) instances: u64,
}

/// An instance, stop, start or run that occupies capacity.
struct Holder {
    /// `None` for a recent start or a run, which is allowed to finish.
    eviction: Option<Eviction>,
    size: Resources,
    disruption: Disruption,
}

/// One way to free capacity.
pub(super) enum Eviction {
    /// Reclaim the memory of a frozen instance.
    Reclaim(Kind, Transition),
    /// Stop an instance for the given reason, unless it has just received a call.
    DrainIfIdle(InstanceKey, InstanceId, &'static str),
    /// Stop an instance for the given reason, once its calls have finished.
    Drain(InstanceKey, InstanceId, &'static str),
    ShortenStop(InstanceId),
    CancelStart(StartId),
}

/// The cost of evicting a holder, lowest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Disruption {
    Stopping,
    SlowStart,
    Idle,
    EndsAnyway,
    Busy,
    /// No other node can run the instance.
    HasVolumes,
}

impl Resources {
    pub(super) fn of_instance(memory_mb: u64) -> Self {
        Self {
            memory_mb,
            instances: 1,
        }
    }

    pub(super) fn minus(self, other: Self) -> Self {
        Self {
            memory_mb: self.memory_mb.saturating_sub(other.memory_mb),
            instances: self.instances.saturating_sub(other.instances),
        }
    }

    fn plus(self, other: Self) -> Self {
        Self {
            memory_mb: self.memory_mb + other.memory_mb,
            instances: self.instances + other.instances,
        }
    }
}

/// Compares how much of the node each space uses.
pub(super) struct FairShare<'a> {
    inventory: Inventory<'a>,
    budget: &'a Budget,
}

impl<'a> FairShare<'a> {
    pub(super) fn new(inventory: Inventory<'a>, budget: &'a Budget) -> Self {
        Self { inventory, budget }
    }

    /// Whether no call waits for a pool, and one more instance would put its space above an equal share. Such a pool must
    /// not evict idle instances of other spaces, or its `scaling.min` would take back the capacity that it just gave up.
    pub(super) fn is_exceeded_without_calls(&self, entry: &PoolEntry, now: Instant) -> bool {
        if entry.has_waiters() {
            return false;
        }
        let space = &entry.function().space;
        let mut spaces = self.holders(&HashSet::new(), now);
        let wanted = total(&spaces.remove(space).unwrap_or_default()).plus(instance_size(entry));
        let whole = Resources {
            memory_mb: self.budget.memory_max_mb(),
            instances: 0,
        };
        let equal_share = self.weight(whole) / (spaces.len() as u128 + 1);
        self.weight(wanted) > equal_share
    }

    /// Chooses the evictions that free what is `lacking`; `None` if larger spaces cannot provide enough.
    pub(super) fn evictions(
        &self,
        entry: &PoolEntry,
        mut lacking: Resources,
        idle: &HashSet<&InstanceId>,
        now: Instant,
    ) -> Option<Vec<Eviction>> {
        let mut spaces = self.holders(idle, now);
        let own = spaces.remove(&entry.function().space);
        let wanted = self.weight(total(&own.unwrap_or_default()).plus(instance_size(entry)));
        let mut evictions = Vec::new();
        while lacking != Resources::default() {
            let weighed = spaces
                .values_mut()
                .map(|holders| (self.weight(total(holders)), holders));
            let larger = weighed.filter(|(weight, _)| *weight > wanted);
            let (_, holders) = larger.max_by_key(|(weight, holders)| {
                let least = holders.last().map(|holder| holder.disruption);
                (std::cmp::Reverse(least), *weight)
            })?;
            let holder = holders.pop()?;
            lacking = lacking.minus(holder.size);
            evictions.extend(holder.eviction);
        }
        Some(evictions)
    }

    /// Groups all holders except the `idle` instances by space. The last in each list is evicted first.
    fn holders(&self, idle: &HashSet<&InstanceId>, now: Instant) -> BTreeMap<&Space, Vec<Holder>> {
        let mut spaces: BTreeMap<&Space, Vec<Holder>> = BTreeMap::new();
        for (key, entry) in self.inventory.pools.active() {
            let (instances, runs) = match entry.pool_kind() {
                PoolKind::Pool(pool) => (pool.instances(), 0),
                PoolKind::Runs(runs) => (Vec::new(), runs.running()),
            };
            let instances = instances
                .into_iter()
                .filter(|instance| !idle.contains(&instance.id));
            let instances = instances.map(|instance| Holder {
                size: Resources::of_instance(instance.memory_mb),
                disruption: match (instance.is_open, instance.busy) {
                    (false, _) => Disruption::EndsAnyway,
                    _ if entry.is_pinned() => Disruption::HasVolumes,
                    (true, 0) => Disruption::Idle,
                    (true, _) => Disruption::Busy,
                },
                eviction: Some(Eviction::Drain(key, instance.id, DISPLACED)),
            });
            let transient = |eviction, disruption| Holder {
                eviction,
                size: instance_size(entry),
                disruption,
            };
            let starts = self.inventory.starts.of_pool(key).map(|(id, since)| {
                if now >= since + START_PATIENCE {
                    transient(Some(Eviction::CancelStart(id)), Disruption::SlowStart)
                } else {
                    transient(None, Disruption::EndsAnyway)
                }
            });
            let runs = (0..runs).map(|_| transient(None, Disruption::EndsAnyway));
            for holder in instances.chain(starts).chain(runs) {
                let space = &entry.function().space;
                spaces.entry(space).or_default().push(holder);
            }
        }
        for (id, space, size) in self.inventory.stops.holders() {
            spaces.entry(space).or_default().push(Holder {
                eviction: Some(Eviction::ShortenStop(id.clone())),
                size,
                disruption: Disruption::Stopping,
            });
        }
        for holders in spaces.values_mut() {
            holders.sort_by_key(|holder| std::cmp::Reverse(holder.disruption));
        }
        spaces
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
