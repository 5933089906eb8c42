//! Reports how a function is scaled on every node.

use std::sync::Arc;
use std::time::Duration;

use catalog::Reader;
use cluster::PeerClient;
use protocol::api::{NodeScaling, ScalingInstance};
use protocol::time::duration_ms;
use protocol::{Deadline, FunctionId, Space, Version};
use tokio::time::Instant;

use crate::instances::Pools;
use crate::instances::pool::{FreezeState, InstanceStatus};
use crate::router::RouteTable;

/// Short, because a peer responds from memory.
const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// Collects the reports of all nodes; cheap to clone.
#[derive(Debug, Clone)]
pub struct ScalingReports {
    pub(crate) node_name: Arc<str>,
    pub(crate) pools: Reader<Pools>,
    pub(crate) routes: Reader<RouteTable>,
    pub(crate) client: Arc<dyn PeerClient>,
}

impl ScalingReports {
    /// Collects the reports of all nodes, sorted by name. If a peer does not respond, its report contains the error.
    pub async fn read(&self, space: &Space, id: &FunctionId) -> Vec<NodeScaling> {
        let routes = self.routes.get();
        let deadline = Deadline::at((Instant::now() + PEER_TIMEOUT).into_std());
        let calls = routes.peers.values().map(|route| async move {
            let report = self.client.scaling(&route.peer, space, id, deadline).await;
            report.unwrap_or_else(|error| NodeScaling {
                node: route.peer.name.clone(),
                error: Some(error.to_string()),
                ..NodeScaling::default()
            })
        });
        let mut reports = futures_util::future::join_all(calls).await;
        reports.push(self.read_here(space, id));
        reports.sort_by(|left, right| left.node.cmp(&right.node));
        reports
    }

    /// The report of this node.
    pub fn read_here(&self, space: &Space, id: &FunctionId) -> NodeScaling {
        let mut report = NodeScaling {
            node: self.node_name.to_string(),
            ..NodeScaling::default()
        };
        for (pool, registered) in self.pools.get().pools.values() {
            let function = &registered.function;
            let is_named = function.space == *space && function.function_id == *id;
            if !is_named {
                continue;
            }
            let status = pool.status();
            if let waiting @ 1.. = status.waiters + status.isolated_waiters {
                *report.waiting.get_or_insert(0) += waiting;
            }
            let Some(pool) = pool.pool() else {
                continue;
            };
            report
                .expected
                .extend(pool.forecast().filter(|_| !pool.is_closed()));
            report.instances.extend(
                pool.instances()
                    .iter()
                    .map(|status| instance(status, function.version)),
            );
            if let copies @ 1.. = pool.copies() {
                *report.copies.get_or_insert(0) += copies;
            }
            if report.decisions.is_empty() {
                // All pools of a function share one history.
                report.decisions = pool.history().decisions();
            }
        }
        report.expected.sort_by_key(|forecast| forecast.version);
        report.instances.sort_by_key(|instance| instance.version);
        report
    }
}

fn instance(status: &InstanceStatus, version: Option<Version>) -> ScalingInstance {
    let state = match status.freeze {
        _ if status.is_draining => "stopping",
        _ if status.is_failing => "unhealthy",
        _ if status.busy > 0 => "busy",
        FreezeState::Running | FreezeState::Thawing => "idle",
        FreezeState::Freezing | FreezeState::FallingAsleep => "freezing",
        _ if status.is_asleep => "sleeping",
        FreezeState::Frozen | FreezeState::Reclaiming | FreezeState::Reclaimed => "frozen",
    };
    ScalingInstance {
        id: status.id.to_string(),
        version,
        state: state.into(),
        idle_ms: match status.busy {
            0 => duration_ms(status.idle_since.elapsed()),
            _ => 0,
        },
        memory_mb: status.memory_mb,
        reclaimed: status.is_shrunk && status.freeze == FreezeState::Reclaimed,
    }
}
