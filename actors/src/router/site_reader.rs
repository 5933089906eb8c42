//! Describes this node and its peers as [`Site`]s, from the snapshots.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use catalog::registry::RegisteredFunction;
use cluster::LocalState;
use cluster::membership::Processors;
use protocol::{Function, InstanceKey, NodeId, Workload};
use tokio::time::Instant;

use super::site::{Needs, Site, rank};
use super::{PeerRoute, RouteTable};
use crate::condition::Condition;
use crate::instances::{Budget, Kind, Launchers, PoolKind};

/// The calls of a burst have been spread over the nodes by the time that a start has lasted this long.
const SLOW_START: Duration = Duration::from_millis(500);

/// Builds [`Site`]s; cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct SiteReader {
    pub(crate) node_id: NodeId,
    pub(crate) launchers: Launchers,
    pub(crate) budget: Budget,
    pub(crate) condition: Condition,
    pub(crate) labels: Arc<BTreeMap<String, String>>,
    pub(crate) zone: u64,
    /// `executor.pack_until`.
    pub(crate) pack_until: f64,
}

impl SiteReader {
    pub(crate) fn needs(&self, function: &Function) -> Needs {
        Needs::of(function, self.pack_until)
    }

    /// Fully describes this node, followed by its usable peers.
    pub(crate) fn sites(
        &self,
        registered: &RegisteredFunction,
        pool: &PoolKind,
        routes: &RouteTable,
    ) -> Vec<Site> {
        let here = Site {
            handoff_target: self.condition.handoff_target(registered.key),
            ..self.complete_here(self.slots_here(pool), registered)
        };
        let needs = self.needs(&registered.function);
        let peers = routes.peers.values().filter(|route| route.is_usable());
        let peers = peers.map(|route| {
            let site = slots_of(route, registered, &needs, here.processors);
            complete(site, route, registered)
        });
        std::iter::once(here).chain(peers).collect()
    }

    /// Describes this node in enough detail to choose among free slots.
    pub(crate) fn slots_here(&self, pool: &PoolKind) -> Site {
        let status = pool.status();
        Site {
            free_slots: status.free_slots,
            instances: status.open,
            starting: status.starting,
            is_start_slow: is_slow(status.starting_since),
            busy: status.calls(),
            is_outlier: (pool.pool()).is_some_and(|pool| pool.stats().symptom().is_some()),
            ..with_processors(self.condition.processors(), 1.0)
        }
    }

    /// Adds the details about this node that are needed to place a start.
    pub(crate) fn complete_here(&self, site: Site, registered: &RegisteredFunction) -> Site {
        let function = &registered.function;
        let kind = Kind::of(function);
        let used = self.budget.used().minus(self.budget.sleeping());
        Site {
            can_run: self.launchers.can_run(kind)
                && function.may_run_on(&self.labels)
                && !self.condition.is_drained(),
            has_image: function.image_digest().is_none_or(|digest| {
                let launch = self.launchers.get(kind);
                launch.is_some_and(|launch| launch.images().iter().any(|image| image == digest))
            }),
            // Idle instances can be evicted, so only the node's limits count here.
            has_room: self.budget.could_fit(function.limits().memory_mb),
            has_problem: self.condition.problem().is_some(),
            is_leaving: self.condition.is_leaving(),
            memory_load: ratio(used.memory_mb, self.budget.memory_max_mb()),
            rank: rank(ranking_key(function, registered.key), &self.node_id),
            zone: self.zone,
            ..site
        }
    }
}

/// Describes a peer in enough detail to choose among free slots. `assumed_processors` applies until the peer has
/// measured its CPUs.
pub(crate) fn slots_of(
    route: &PeerRoute,
    registered: &RegisteredFunction,
    needs: &Needs,
    assumed_processors: f64,
) -> Site {
    let site = Site {
        is_outlier: route.health.latency.is_slow(),
        ..with_processors(route.state.processors, assumed_processors)
    };
    let Some(slots) = route.slots(registered.key) else {
        return site;
    };
    let counts = slots.counts();
    let total = counts.instances.saturating_mul(needs.concurrency);
    let unanswered = slots.unanswered();
    let free_slots = match unanswered {
        0 => counts.free,
        _ => counts.free.min(total.saturating_sub(unanswered)),
    };
    let occupied = if free_slots == 0 { total } else { 0 };
    Site {
        free_slots,
        instances: counts.instances,
        starting: slots.starting(counts.instances),
        is_start_slow: is_slow(slots.starting_since()),
        busy: counts.busy.max(occupied).max(unanswered),
        handoff_target: slots.handoff_target(),
        is_frozen: slots.is_frozen(),
        is_outlier: site.is_outlier || slots.stats().symptom().is_some(),
        ..site
    }
}

/// Adds the details about a peer that are needed to place a start.
pub(crate) fn complete(site: Site, route: &PeerRoute, registered: &RegisteredFunction) -> Site {
    let function = &registered.function;
    let state = &route.state;
    let load = &state.load;
    // Sleeping instances stop for any start.
    let used_mb = load.memory_used_mb.saturating_sub(load.sleeping_mb);
    let instances = load.instances.saturating_sub(load.sleeping);
    let memory_mb = used_mb.saturating_add(function.limits().memory_mb.into());
    Site {
        can_run: route.can_run(function),
        has_image: route.has_image(function),
        has_room: memory_mb <= load.memory_max_mb && instances < load.instances_max,
        has_problem: state.problem.is_some(),
        is_leaving: state.is_leaving,
        memory_load: ratio(used_mb, load.memory_max_mb),
        rank: rank(ranking_key(function, registered.key), &route.peer.id),
        zone: zone_hash(state),
        ..site
    }
}

/// The key by which nodes are ranked. A new secret value changes the instance key, but must not move a worker's shares
/// of `scaling.min`. Its replicas are replaced in place, so a node with a new share would start one too many.
fn ranking_key(function: &Function, key: InstanceKey) -> InstanceKey {
    if !Workload::of(function).takes_calls() && function.secret_names().next().is_some() {
        function.copies_key()
    } else {
        key
    }
}

/// Hashes a node's zone. All nodes without a zone share one hash.
pub(crate) fn zone_hash(state: &LocalState) -> u64 {
    foldhash::fast::FixedState::default().hash_one(&state.zone)
}

fn is_slow(starting_since: Option<Instant>) -> bool {
    starting_since.is_some_and(|since| since.elapsed() >= SLOW_START)
}

fn with_processors(processors: Processors, assumed: f64) -> Site {
    Site {
        processors: match processors.total_millis {
            0 => assumed,
            millis => f64::from(millis) / 1000.0,
        },
        asked: f64::from(processors.asked_millis) / 1000.0,
        is_saturated: processors.is_saturated,
        ..Site::default()
    }
}

fn ratio(used: u64, max: u64) -> f64 {
    if max == 0 {
        1.0
    } else {
        used as f64 / max as f64
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn new_secret_keeps_the_ranks_of_a_worker() {
        let provider = json!({"command": ["run"], "secrets": [{"name": "db"}]});
        let body = json!({"functionId": "f", "type": "process", "provider": provider, "worker": true, "scaling": {"min": 2}});
        let worker = Function::parse("default", None, body.to_string().as_bytes()).unwrap();
        let [old, new] = ["1", "2"].map(|version| worker.instance_key(|_| Some(version)));
        assert_ne!(old, new);
        assert_eq!(ranking_key(&worker, old), ranking_key(&worker, new));
    }
}
