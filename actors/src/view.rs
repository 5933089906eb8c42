//! Status and diagnostics of a node, for operators and load balancers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use catalog::{Reader, Registry};
use cluster::{Member, Members};
use protocol::{FunctionId, Generation, InstanceKey, NodeId, Space, api};
use store::Store;
use tokio::sync::watch;

use crate::actor_table::{ActorTable, Depths, Name, status_of};
use crate::calls::FunctionKey;
use crate::instances::Pools;
use crate::instances::pool::PoolStatus;
use crate::invoker::Invoker;
use crate::router::{Announcer, RouteTable};
use crate::usage::{self, Measurement};

/// Whether a load balancer should send requests to this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Readiness {
    Ready,
    /// The registry is not loaded yet, neither from the store nor from the disk snapshot.
    Loading,
    /// The node admits no new work.
    Draining,
    /// An admin has drained the node. It forwards the calls that still arrive.
    Drained,
}

#[derive(Debug)]
pub(crate) struct Parts {
    pub(crate) cluster_id: String,
    pub(crate) node_name: Arc<str>,
    pub(crate) node_id: NodeId,
    pub(crate) generation: Generation,
    pub(crate) peer_address: SocketAddr,
    pub(crate) invoker: Invoker,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) members: watch::Receiver<Arc<Members>>,
    pub(crate) registry: Reader<Registry>,
    pub(crate) pools: Reader<Pools>,
    pub(crate) routes: Reader<RouteTable>,
    pub(crate) announcer: Announcer,
    pub(crate) depths: Depths,
    pub(crate) actor_table: ActorTable,
}

/// Status and diagnostics of a node; cheap to clone.
#[derive(Debug, Clone)]
pub struct NodeView {
    parts: Arc<Parts>,
}

impl NodeView {
    pub(crate) fn new(parts: Parts) -> Self {
        Self {
            parts: Arc::new(parts),
        }
    }

    /// Whether a load balancer should send requests to this node.
    pub fn readiness(&self) -> Readiness {
        match (
            self.parts.announcer.is_draining.load(Ordering::Acquire),
            self.parts.registry.load().is_loaded,
        ) {
            (true, _) => Readiness::Draining,
            (false, _) if self.parts.announcer.condition.is_drained() => Readiness::Drained,
            (false, true) => Readiness::Ready,
            (false, false) => Readiness::Loading,
        }
    }

    /// The cluster as this node sees it.
    pub fn cluster(&self) -> api::Cluster {
        let members = Arc::clone(&self.parts.members.borrow());
        let names = self.function_names(&members);
        let routes = self.parts.routes.load();
        let peers = members.values().map(|member| {
            let route = routes.peers.get(&member.id);
            let is_silent = route.is_some_and(|route| route.health.is_silent());
            let state = match (member.is_alive, is_silent) {
                (false, _) => "dead",
                (true, true) => "silent",
                (true, false) => live_state(&member.state),
            };
            let mut entry = node(member, state, &names);
            if let Some(route) = route {
                entry.problem = route.problem();
            }
            entry
        });
        let mut nodes: Vec<_> = std::iter::once(self.own_node(&names))
            .chain(peers)
            .collect();
        nodes.sort_by(|left, right| left.name.cmp(&right.name));
        api::Cluster {
            cluster: self.parts.cluster_id.clone(),
            node: self.parts.node_name.to_string(),
            revision: self.parts.registry.load().revision.0,
            store_staleness_seconds: self.parts.store.staleness().as_secs_f64(),
            nodes,
            version: None,
        }
    }

    /// This node's CPU count and load; `None` before the first measurement.
    pub fn processors(&self) -> Option<api::NodeProcessors> {
        processors_of(&self.parts.announcer.state())
    }

    /// The pools of this node that have instances, with their functions.
    pub fn running_pools(&self) -> Vec<(Arc<protocol::Function>, PoolStatus)> {
        let pools = self.parts.pools.get();
        let running = pools.active().filter_map(|(_, pool, registered)| {
            let status = pool.pool()?.status();
            (status.open > 0).then(|| (Arc::clone(&registered.function), status))
        });
        running.collect()
    }

    /// The pools of this node in which synchronous calls wait for a slot. A function has one pool for each version.
    pub fn pools_with_waiting_calls(&self) -> Vec<(FunctionKey, PoolStatus)> {
        let pools = self.parts.pools.get();
        let waiting = pools.active().filter_map(|(_, pool, registered)| {
            let function = &registered.function;
            let key = || (function.space.clone(), function.function_id.clone());
            let status = pool.status();
            (status.waiting_calls > 0).then(|| (key(), status))
        });
        waiting.collect()
    }

    /// The functions that must keep instances, and whose last start on this node failed.
    pub fn failing_starts(&self) -> Vec<FunctionKey> {
        let pools = self.parts.pools.get();
        let failing = pools.active().filter_map(|(_, pool, registered)| {
            let function = &registered.function;
            let is_failing = function.scaling().min > 0 && pool.pool()?.start_failure().is_some();
            is_failing.then(|| (function.space.clone(), function.function_id.clone()))
        });
        failing.collect()
    }

    /// Measures the pooled instances of this node. Omits those whose provider does not respond in time.
    pub async fn measure_instances(&self) -> Vec<Measurement> {
        let pools = self.parts.pools.get();
        usage::measure_all(&pools, &self.parts.announcer.launchers).await
    }

    /// The time since the store last responded; zero while it is reachable.
    pub fn store_staleness(&self) -> std::time::Duration {
        self.parts.store.staleness()
    }

    /// The node's actors.
    pub async fn actors(&self) -> api::Actors {
        let entries = self.parts.actor_table.entries();
        let actors = entries.into_iter().map(|(name, entry)| {
            let snapshot = self.snapshot(name);
            api::ActorStatus {
                name: name.as_str().into(),
                status: status_of(&entry.cell).into(),
                restarts: entry.restarts,
                mailbox_depth: self.parts.depths.of(name),
                snapshot_revision: snapshot.map(|(revision, _)| revision),
                snapshot_age_seconds: snapshot.map(|(_, age)| age),
            }
        });
        api::Actors {
            actors: actors.collect(),
        }
    }

    /// What `pick()` would choose now for a function, and why; `None` when it is not registered.
    pub fn route(&self, space: &Space, id: &FunctionId) -> Option<api::Route> {
        let registry = self.parts.registry.load();
        let registered = registry.function(space, id)?;
        Some(self.parts.invoker.explain(registered))
    }

    /// Kills an actor, for fault tests; false when there is none of that name.
    pub fn kill_actor(&self, name: &str) -> bool {
        let named = Name::CHILDREN
            .into_iter()
            .find(|child| child.as_str() == name);
        let cell = named.and_then(|name| self.parts.actor_table.cell(name));
        cell.map(|cell| cell.kill()).is_some()
    }

    fn snapshot(&self, name: Name) -> Option<(u64, f64)> {
        let parts = &self.parts;
        match name {
            Name::Supervisor => None,
            Name::RegistryCache => Some((
                parts.registry.load().revision.0,
                parts.registry.age_seconds(),
            )),
            // Pools have no revision of their own: they are opened from the registry.
            Name::Executor => Some((parts.registry.load().revision.0, parts.pools.age_seconds())),
            Name::Router => Some((parts.routes.load().version, parts.routes.age_seconds())),
        }
    }

    /// The names of the current functions of which a node may have instances.
    fn function_names(&self, members: &Members) -> BTreeMap<InstanceKey, String> {
        let pools = self.parts.pools.get();
        let registry = self.parts.registry.get();
        let hints = members
            .values()
            .flat_map(|member| member.state.hints.iter());
        let own = pools.active().map(|(key, ..)| key);
        let named = hints.map(|hint| hint.key).chain(own).filter_map(|key| {
            let function = &pools.pools.get(&key)?.1.function;
            let space = &function.space;
            let id = &function.function_id;
            (registry.function(space, id)?.key == key).then(|| (key, format!("{space}/{id}")))
        });
        named.collect()
    }

    fn own_node(&self, names: &BTreeMap<InstanceKey, String>) -> api::ClusterNode {
        let state = self.parts.announcer.state();
        let pools = self.parts.pools.load();
        let hints = state.hints.iter().map(|hint| {
            let pool = pools.get(hint.key).and_then(|pool| pool.pool());
            let ids = pool.map(|pool| pool.instance_ids()).unwrap_or_default();
            api::ClusterHint {
                instance_ids: ids.iter().map(ToString::to_string).collect(),
                ..cluster_hint(hint, names)
            }
        });
        api::ClusterNode {
            name: self.parts.node_name.to_string(),
            id: self.parts.node_id.to_string(),
            generation: self.parts.generation.0,
            peer_address: self.parts.peer_address.to_string(),
            state: live_state(&state).into(),
            hints: hints.collect(),
            ..gossiped_fields(&state)
        }
    }
}

/// The displayed state of a reachable node.
fn live_state(state: &cluster::LocalState) -> &'static str {
    match (state.is_draining, &state.drain) {
        (false, None) => "alive",
        (false, Some(drain)) if drain.waiting_for.is_none() => "drained",
        _ => "draining",
    }
}

fn node(member: &Member, state: &str, names: &BTreeMap<InstanceKey, String>) -> api::ClusterNode {
    let problem = member.state.delivery_problem.as_ref();
    api::ClusterNode {
        // The last report of a dead node is out of date.
        delivery_problem: problem.filter(|_| member.is_alive).cloned(),
        problem: member.state.problem.clone().filter(|_| member.is_alive),
        drain: member.state.drain.clone().filter(|_| member.is_alive),
        name: member.state.name.clone(),
        id: member.id.to_string(),
        generation: member.generation.0,
        peer_address: member.peer.address.to_string(),
        state: state.into(),
        hints: member
            .state
            .hints
            .iter()
            .map(|hint| cluster_hint(hint, names))
            .collect(),
        ..gossiped_fields(&member.state)
    }
}

/// The part of a node's entry that comes from its gossiped state.
fn gossiped_fields(state: &cluster::LocalState) -> api::ClusterNode {
    api::ClusterNode {
        name: String::new(),
        id: String::new(),
        generation: 0,
        peer_address: String::new(),
        addresses: state.urls.as_deref().cloned(),
        state: String::new(),
        version: state.version.clone(),
        commit: state.commit.clone(),
        in_flight: state.load.in_flight,
        instances: state.load.instances,
        memory_used_mb: state.load.memory_used_mb,
        memory_max_mb: state.load.memory_max_mb,
        secrets: state.secrets.clone(),
        delivery_problem: state.delivery_problem.clone(),
        zone: state.zone.clone(),
        labels: state.labels.clone(),
        processors: processors_of(state),
        problem: state.problem.clone(),
        drain: state.drain.clone(),
        hints: Vec::new(),
    }
}

fn processors_of(state: &cluster::LocalState) -> Option<api::NodeProcessors> {
    let reported = state.processors;
    (reported.total_millis > 0).then(|| api::NodeProcessors {
        total: f64::from(reported.total_millis) / 1000.0,
        asked: f64::from(reported.asked_millis) / 1000.0,
        pressure_percent: reported.pressure_percent.into(),
        saturated: reported.is_saturated,
    })
}

fn cluster_hint(
    hint: &cluster::CapacityHint,
    names: &BTreeMap<InstanceKey, String>,
) -> api::ClusterHint {
    api::ClusterHint {
        instance_key: hint.key.to_string(),
        function: names.get(&hint.key).cloned(),
        free_slots: hint.free_slots,
        instances: hint.instances,
        frozen: hint.frozen,
        instance_ids: Vec::new(),
    }
}
