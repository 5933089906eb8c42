//! Publishes this node's state to gossip.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use catalog::Reader;
use cluster::hint::CapacityHint;
use cluster::membership::{Load, LocalState, Membership};
use protocol::Workload;

use crate::condition::Condition;
use crate::in_flight::InFlight;
use crate::instances::{Budget, Kind, Launchers, Pools};

/// Publishes this node's state to its peers.
pub trait StateAnnouncer: Send + Sync + fmt::Debug + 'static {
    /// Replaces the published state. Cheap, as it is called often.
    fn publish(&self, state: LocalState);

    /// The IDs of this node's cluster secrets. The first one is used for encryption.
    fn secrets(&self) -> Vec<String>;

    /// Why this node cannot deliver queued events and invocations now.
    fn delivery_problem(&self) -> Option<String>;
}

impl StateAnnouncer for Membership {
    fn publish(&self, state: LocalState) {
        Membership::publish(self, state);
    }

    fn secrets(&self) -> Vec<String> {
        Membership::secrets(self)
    }

    fn delivery_problem(&self) -> Option<String> {
        Membership::delivery_problem(self)
    }
}

/// Builds and publishes this node's state.
#[derive(Debug, Clone)]
pub struct Announcer {
    /// The part of the state that never changes while the node runs.
    pub base: LocalState,
    /// The maximum number of instance keys to publish.
    pub hints_max: usize,
    /// The maximum number of images to publish.
    pub images_max: usize,
    /// The node's instances.
    pub pools: Reader<Pools>,
    /// The node's memory and instance limits.
    pub budget: Budget,
    /// The node's providers.
    pub launchers: Launchers,
    /// Invocations running or waiting here.
    pub in_flight: InFlight,
    /// Whether the node drains.
    pub is_draining: Arc<AtomicBool>,
    /// The node's CPU load, start failures and drain state.
    pub(crate) condition: Condition,
    /// Publishes the state to gossip.
    pub announce: Arc<dyn StateAnnouncer>,
}

impl Announcer {
    /// Measures the node's CPU load and publishes its current state.
    pub fn announce(&self) {
        let pools = self.pools.load();
        let asked = pools.active().map(|(_, pool, registered)| {
            let status = pool.status();
            f64::from(status.working + status.starting) * registered.function.limits().cpus
        });
        self.condition.measure(asked.sum());
        self.announce.publish(self.state());
    }

    /// Builds this node's current state.
    pub fn state(&self) -> LocalState {
        let used = self.budget.used();
        let sleeping = self.budget.sleeping();
        let images = self
            .launchers
            .get(Kind::Container)
            .map(|launch| launch.images())
            .unwrap_or_default();
        LocalState {
            is_draining: self.is_draining.load(Ordering::Acquire) && !self.condition.serves_peers(),
            is_leaving: self.condition.is_leaving(),
            drain: self.condition.drain(),
            problem: self.condition.problem(),
            processors: self.condition.processors(),
            has_engine: self.launchers.can_run(Kind::Container),
            allows_processes: self.launchers.can_run(Kind::Process),
            delivery_problem: self.announce.delivery_problem(),
            secrets: self.announce.secrets(),
            load: Load {
                in_flight: self.in_flight.count(),
                instances: used.instances,
                instances_max: self.budget.instances_max(),
                memory_used_mb: used.memory_mb,
                memory_max_mb: self.budget.memory_max_mb(),
                sleeping: sleeping.instances,
                sleeping_mb: sleeping.memory_mb,
            },
            hints: self.hints(),
            images: images.iter().take(self.images_max).cloned().collect(),
            ..self.base.clone()
        }
    }

    /// Keys with instances or starts: those with calls first, then those with running instances, then those with most free slots.
    fn hints(&self) -> Vec<CapacityHint> {
        let pools = self.pools.load();
        let is_leaving = self.condition.is_leaving();
        let needs_help = self.condition.is_saturated() || is_leaving;
        let hints = pools.active().filter_map(|(key, pool, registered)| {
            let status = pool.status();
            let tells_calls = needs_help || status.waiters > 0;
            // Peers evict instances of other releases for these calls, so report them even without an instance.
            let is_waiting =
                status.waiters > 0 && registered.release.is_some() && pool.pool().is_some();
            // Peers replace the instances of a leaving node, which sleeping ones are not worth.
            let open = if is_leaving {
                status.awake()
            } else {
                status.open
            };
            (open > 0 || status.starting > 0 || is_waiting).then_some(CapacityHint {
                key,
                free_slots: status.free_slots,
                instances: status.open,
                frozen: status.frozen,
                failing: status.failing,
                unproven: status.unproven,
                starting: status.starting,
                handoff_target: self.condition.handoff_target(key),
                busy: if tells_calls { status.calls() } else { 0 },
            })
        });
        let mut hints: Vec<CapacityHint> = hints.collect();
        hints.sort_by_key(|hint| {
            let is_frozen = hint.frozen > 0 && hint.frozen == hint.instances;
            (
                hint.busy == 0,
                is_frozen,
                std::cmp::Reverse(hint.free_slots),
                hint.key,
            )
        });
        hints.splice(..0, worker_copies(&pools));
        hints.truncate(self.hints_max);
        hints
    }
}

/// Reports each worker's starting, running and stopping replicas. They are all encoded as `starting`.
fn worker_copies(pools: &Pools) -> Vec<CapacityHint> {
    let mut copies = BTreeMap::new();
    for (_, pool, registered) in pools
        .active()
        .filter(|(.., record)| !Workload::of(&record.function).takes_calls())
    {
        let count: &mut u32 = copies.entry(registered.function.copies_key()).or_default();
        *count += pool.pool().map_or(0, |pool| pool.copies());
    }
    let running = copies.into_iter().filter(|(_, count)| *count > 0);
    running
        .map(|(key, starting)| CapacityHint {
            starting,
            ..CapacityHint::new(key, 0, 0)
        })
        .collect()
}
