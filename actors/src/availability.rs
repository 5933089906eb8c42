//! Compares the instances that each function should have with those that the cluster runs. See docs/adr/0091.
//!
//! Each node times a shortfall by itself, from its pools and gossip, and adds the cause if it knows one. `monitor` merges
//! the reports of all nodes into findings.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use catalog::registry::{RegisteredFunction, Role};
use catalog::{Reader, Registry};
use parking_lot::Mutex;
use protocol::workload::Kind as WorkloadKind;
use protocol::{Domain, Function, InstanceKey, Workload};
use providers::Outputs;
pub use providers::output::CRASH_WINDOW;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::calls::FunctionKey;
use crate::failures::{FailureKind, PoolFailure};
use crate::instances::{Kind, Pools};
use crate::router::RouteTable;
use crate::router::site_reader::SiteReader;
use crate::volumes::LocalVolumes;

/// Measures the availability of functions; cheap to clone.
#[derive(Debug, Clone)]
pub struct Availability {
    pub(crate) registry: Reader<Registry>,
    pub(crate) pools: Reader<Pools>,
    pub(crate) routes: Reader<RouteTable>,
    pub(crate) site_reader: SiteReader,
    pub(crate) volumes: LocalVolumes,
    pub(crate) outputs: Outputs,
    pub(crate) shortfalls: Arc<Mutex<HashMap<FunctionKey, Shortfall>>>,
}

/// One node's view of a function that lacks instances or has crashed recently.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FunctionAvailability {
    /// The sum of `scaling.min` over the function's versions.
    pub min: u32,
    /// The healthy instances in the cluster, according to gossip.
    pub running: u32,
    /// The healthy instances on this node.
    pub running_here: u32,
    /// How long the function has lacked instances; zero if it lacks none.
    pub short_for: Duration,
    /// Whether this node may start instances of the function.
    pub can_run: bool,
    /// Why this node does not run the missing instances.
    pub cause: Option<Cause>,
    /// The ages of the recent crashes on this node, oldest first.
    pub crashes: Vec<Duration>,
    /// The cause of the last crash.
    pub crash_cause: String,
    /// The ages of the recent lapses on this node, oldest first. In a lapse, an instance becomes unhealthy or exits with code 0.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lapses: Vec<Duration>,
    /// The cause of the last lapse.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub lapse_cause: String,
}

/// Why a node lacks an instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cause {
    pub kind: CauseKind,
    /// The error or reason, if the kind has one. It may contain the function's output.
    pub detail: String,
}

/// The kinds of [`Cause`], most informative first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CauseKind {
    /// A command, a move or a restore uses the function's volumes.
    Held,
    StartFailed,
    Unhealthy,
    Starting,
    /// The node lacks the memory for another instance, or is at its instance limit.
    NoCapacity,
    /// A cause that a later version of Hearth reports.
    #[serde(other)]
    Other,
}

/// The timer of a function that lacks instances.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Shortfall {
    first_seen_at: Instant,
    /// Later than `first_seen_at` if a replica was still shutting down.
    since: Instant,
}

/// The state of a function's pools on this node.
#[derive(Default)]
struct Tally<'a> {
    report: FunctionAvailability,
    /// The record that needs instances or has crashed; `None` if the function needs no attention.
    record: Option<&'a RegisteredFunction>,
    /// Whether a function without `scaling.min` needs an instance now.
    has_demand: bool,
    is_starting: bool,
    /// The grace period of a replica that is shutting down.
    stop_timeout: Option<Duration>,
    failure: Option<&'a PoolFailure>,
}

impl Availability {
    /// Advances the timers, and reports the functions that lack instances or have crashed recently. Call it every few
    /// seconds. It skips idle pools.
    pub fn sample(&self) -> Vec<(FunctionKey, FunctionAvailability)> {
        let registry = self.registry.get();
        let pools = self.pools.get();
        let pool_failures = self.site_reader.condition.pool_failures();
        let failures = pool_failures.recent(|key| pools.get(key).is_some());
        let mut tallies = tally_pools(&registry, &pools, &failures);
        self.add_crashes(&registry, &mut tallies);
        self.add_lapses(&registry, &mut tallies);
        tallies.retain(|_, tally| tally.record.is_some());
        if !tallies.is_empty() {
            self.add_peers(&pools, &mut tallies);
        }

        let now = Instant::now();
        let mut shortfalls = self.shortfalls.lock();
        let earlier = std::mem::take(&mut *shortfalls);
        let mut reports = Vec::new();
        for (name, mut tally) in tallies {
            let Some(record) = tally.record else { continue };
            let report = &tally.report;
            if report.running < report.min.max(tally.has_demand.into()) {
                let shortfall = Shortfall::advance(earlier.get(&name), tally.stop_timeout, now);
                shortfalls.insert(name.clone(), shortfall);
                tally.report.short_for = now - shortfall.since;
                tally.report.can_run = self.can_run(record);
                tally.report.cause = self.cause(record, &tally);
            } else {
                if (tally.failure).is_some_and(|failure| failure.kind == FailureKind::Start) {
                    // The function runs, so the failure must not return when its instances stop as idle.
                    pool_failures.clear(record.key);
                }
                if report.crashes.is_empty() && report.lapses.is_empty() {
                    continue;
                }
            }
            reports.push((name, tally.report));
        }
        reports
    }

    /// Returns the memory of this node's instances that `scaling.min` keeps running, and the limit for all its instances,
    /// in MiB. Other instances are evicted when memory is needed.
    pub fn permanent_memory_mb(&self) -> (u64, u64) {
        let pools = self.pools.get();
        let reserved = pools.active().map(|(_, pool, registered)| {
            let function = &registered.function;
            let kept = pool.instances().min(function.scaling().min);
            u64::from(kept) * u64::from(function.limits().memory_mb)
        });
        (reserved.sum(), self.site_reader.budget.memory_max_mb())
    }

    fn add_crashes<'a>(
        &self,
        registry: &'a Registry,
        tallies: &mut BTreeMap<FunctionKey, Tally<'a>>,
    ) {
        let mut all = Vec::from_iter(self.outputs.recent_crashes());
        all.sort_by_key(|(_, crashes)| crashes.times.back().copied());
        for ((space, id, version), crashes) in all {
            let record = registry.at(&space, &id, version);
            let Some(record) = record.filter(|record| is_monitored(registry, record)) else {
                continue;
            };
            let tally = tallies.entry((space, id)).or_default();
            tally.record.get_or_insert(&**record);
            tally.report.crashes = crashes.times.iter().map(Instant::elapsed).collect();
            tally.report.crash_cause = crashes.cause;
        }
    }

    fn add_lapses<'a>(
        &self,
        registry: &'a Registry,
        tallies: &mut BTreeMap<FunctionKey, Tally<'a>>,
    ) {
        let mut all = Vec::from_iter(self.outputs.recent_lapses());
        all.sort_by_key(|(_, lapses)| lapses.times.back().copied());
        for ((space, id, version), lapses) in all {
            let record = registry.at(&space, &id, version);
            let record = record.filter(|record| {
                must_stay_in_service(&record.function) && is_monitored(registry, record)
            });
            let Some(record) = record else { continue };
            let tally = tallies.entry((space, id)).or_default();
            tally.record.get_or_insert(&**record);
            tally.report.lapses = lapses.times.iter().map(Instant::elapsed).collect();
            tally.report.lapse_cause = lapses.cause;
        }
    }

    fn add_peers(&self, pools: &Pools, tallies: &mut BTreeMap<FunctionKey, Tally<'_>>) {
        let routes = self.routes.get();
        let usable = routes.peers.values().filter(|route| route.is_usable());
        let mut healthy = HashMap::<InstanceKey, u32>::new();
        for hint in usable.flat_map(|route| &route.state.hints) {
            let count = healthy.entry(hint.key).or_default();
            *count = count.saturating_add(hint.instances.saturating_sub(hint.failing));
        }
        for (key, count) in healthy {
            if let Some((_, registered)) = pools.pools.get(&key)
                && let Some(tally) = tallies.get_mut(&name_of(&registered.function))
            {
                tally.report.running = tally.report.running.saturating_add(count);
            }
        }
    }

    fn can_run(&self, record: &RegisteredFunction) -> bool {
        let site = &self.site_reader;
        let function = &record.function;
        let is_placed_here = if Workload::of(function).is_pinned() {
            let volume = record.placed_volume();
            volume.is_some_and(|volume| volume.node_id == site.node_id)
        } else {
            function.may_run_on(&site.labels)
        };
        is_placed_here && site.launchers.can_run(Kind::of(function)) && !site.condition.is_drained()
    }

    fn cause(&self, record: &RegisteredFunction, tally: &Tally<'_>) -> Option<Cause> {
        let function = &record.function;
        let memory_mb = function.limits().memory_mb;
        let is_full = tally.report.can_run
            && !tally.is_starting
            && !self.site_reader.budget.has_room(record.key, memory_mb);
        let (kind, detail) = if let Some(reason) = self.volumes.hold_reason(function) {
            (CauseKind::Held, reason.to_owned())
        } else if let Some(failure) = tally.failure {
            let kind = match failure.kind {
                FailureKind::Start => CauseKind::StartFailed,
                FailureKind::HealthCheck => CauseKind::Unhealthy,
            };
            (kind, failure.cause.clone())
        } else if tally.is_starting {
            (CauseKind::Starting, String::new())
        } else if is_full {
            (CauseKind::NoCapacity, format!("{memory_mb} MiB"))
        } else {
            return None;
        };
        Some(Cause { kind, detail })
    }
}

impl Shortfall {
    /// A replica that finishes its work within its `stop_timeout` is not down yet, so the timer waits for it.
    fn advance(earlier: Option<&Self>, stop_timeout: Option<Duration>, now: Instant) -> Self {
        let first_seen_at = earlier.map_or(now, |earlier| earlier.first_seen_at);
        let is_stopping = stop_timeout.is_some_and(|timeout| now < first_seen_at + timeout);
        let running_timer = earlier.filter(|_| !is_stopping);
        Self {
            first_seen_at,
            since: running_timer.map_or(now, |earlier| earlier.since),
        }
    }
}

/// Sums the pools that are active or have failed, by function. Instances of any version count, because a release
/// replaces one version with another.
fn tally_pools<'a>(
    registry: &Registry,
    pools: &'a Pools,
    failures: &'a HashMap<InstanceKey, PoolFailure>,
) -> BTreeMap<FunctionKey, Tally<'a>> {
    let mut keys = Vec::from_iter(pools.active.keys().chain(failures.keys()));
    keys.sort_unstable();
    keys.dedup();
    let mut tallies = BTreeMap::<_, Tally<'a>>::new();
    for key in keys {
        let Some((kind, registered)) = pools.pools.get(key) else {
            continue;
        };
        let Some(pool) = kind.pool() else { continue };
        let function = &registered.function;
        let status = pool.status();
        let healthy = status.open - status.failing;
        let tally = tallies.entry(name_of(function)).or_default();
        tally.report.running += healthy;
        tally.report.running_here += healthy;
        tally.is_starting |= status.starting > 0;
        if pool.copies() > status.open + status.starting {
            tally.stop_timeout = tally.stop_timeout.max(function.stop_timeout());
        }
        // An unhealthy instance that has stopped since says nothing about the next one.
        let failure = failures.get(key).filter(|failure| match failure.kind {
            FailureKind::Start => true,
            FailureKind::HealthCheck => status.up > healthy,
        });
        let min = function.scaling().min;
        let has_demand = status.waiters > 0
            || status.failing > 0
            || failure.is_some_and(PoolFailure::is_repeated);
        if (min > 0 || has_demand) && !status.is_closed && is_monitored(registry, registered) {
            // Only one version can use the volumes, even if an alias asks for an instance of another.
            let min_max = if Workload::of(function).is_pinned() {
                1
            } else {
                u32::MAX
            };
            tally.report.min = tally.report.min.saturating_add(min).min(min_max);
            tally.has_demand |= has_demand;
            tally.record = Some(&**registered);
            tally.failure = failure.or(tally.failure);
        }
    }
    tallies
}

/// Whether a record is in service, and is a worker, a server, part of an application or has `scaling.min`. The callers of
/// other functions see the failures themselves, and a release reports the failures of the versions that it checks.
fn is_monitored(registry: &Registry, registered: &RegisteredFunction) -> bool {
    let function = &registered.function;
    match registry.role(registered) {
        Role::Candidate | Role::Superseded => false,
        Role::Live => true,
        Role::Standalone if function.scaling().min > 0 => true,
        Role::Standalone => {
            let mut domains = registry.table::<Domain>().of_space(function.space.as_str());
            let has_domain =
                domains.any(|domain| domain.record.function_id == function.function_id);
            match Workload::of(function).kind {
                WorkloadKind::Function => has_domain,
                WorkloadKind::Server | WorkloadKind::Worker => true,
            }
        }
    }
}

/// Other functions may exit between calls, as some Lambda runtimes do.
fn must_stay_in_service(function: &Function) -> bool {
    match Workload::of(function).kind {
        WorkloadKind::Function => function.health.is_some() || !function.health_command.is_empty(),
        WorkloadKind::Server | WorkloadKind::Worker => true,
    }
}

fn name_of(function: &Function) -> FunctionKey {
    (function.space.clone(), function.function_id.clone())
}

#[cfg(test)]
mod tests;
