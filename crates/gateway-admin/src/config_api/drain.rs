//! Drains a node for maintenance, and returns it to service.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use gateway_core::{Error, GatewayState, PathParams, Query};
use http::Uri;
use protocol::api::{ClusterNode, DrainRequested, Errors};
use protocol::{Component, Effect, ErrorCode, Failure, NodeId};
use serde::Deserialize;
use store::etcd::MemberHealth;
use store::retry_on_conflict;
use utoipa::IntoParams;

use super::{JsonLine, removed};

#[cfg(test)]
mod tests;

/// The timeout for an etcd member's status, and for resolving its host name.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct DrainQuery {
    /// Whether to drain the node even if it is the last one, or etcd needs it for its quorum.
    force: Option<bool>,
}

/// A voting member of etcd.
struct Voter {
    name: String,
    hosts: Vec<IpAddr>,
    /// Also true if this node has no endpoint for it.
    is_up: bool,
}

/// Drain a node: keep it running, but move its work and code to other nodes.
///
/// The request returns immediately. `GET /v1/cluster` shows the node as `drained` once it is empty.
#[utoipa::path(
    put,
    operation_id = "drain_node",
    path = "/v1/cluster/nodes/{name}/drain",
    tag = "config",
    params(("name" = String, Path, description = "The node's name"), DrainQuery),
    responses(
        (status = 200, description = "The node is marked for draining", body = DrainRequested),
        (status = 404, description = "There is no such node", body = Errors),
        (status = 409, description = "No other node can take over the work, or etcd needs the node for its quorum", body = Errors),
    ),
)]
pub(super) async fn drain(
    State(shared): State<Arc<GatewayState>>,
    PathParams(name): PathParams<String>,
    Query(query): Query<DrainQuery>,
) -> Result<JsonLine<DrainRequested>, Error> {
    let nodes = shared.node.cluster().nodes;
    require_node(&nodes, &name)?;
    let volumes = volumes_on(&shared, &name).await?;
    let drains = shared.catalog().drains();
    retry_on_conflict!("the list of drained nodes", {
        let marks = drains.marks().await?;
        let warning = match read_voters(&shared).await {
            Ok(voters) => drain_blocker(&name, &nodes, &marks.names, &voters),
            Err(error) => Some(format!(
                "etcd may need {name} for its quorum, since its members are unknown ({error}): try again when etcd is available"
            )),
        };
        if let Some(why) = &warning
            && query.force != Some(true)
        {
            return Err(conflict(format!(
                "{why}, or drain it anyway with --force (?force=true)"
            )));
        }
        if let Some(revision) = drains.mark(&name, &marks).await? {
            return Ok(JsonLine(DrainRequested {
                node: name,
                revision: revision.0,
                warning,
                volumes,
            }));
        }
    })
}

/// Return a drained node to service.
#[utoipa::path(
    delete,
    operation_id = "undrain_node",
    path = "/v1/cluster/nodes/{name}/drain",
    tag = "config",
    params(("name" = String, Path, description = "The node's name")),
    responses(
        (status = 204, description = "The node is not drained", headers(("x-hearth-unchanged" = Option<String>, description = "`true` if nothing changed"))),
        (status = 404, description = "No node with this name is known or drained", body = Errors),
    ),
)]
pub(super) async fn undrain(
    State(shared): State<Arc<GatewayState>>,
    PathParams(name): PathParams<String>,
) -> Result<Response, Error> {
    // Check the marks first, because gossip forgets nodes that have been down for a long time.
    let marks = shared.catalog().drains().marks().await?;
    if !marks.names.contains(&name) {
        require_node(&shared.node.cluster().nodes, &name)?;
    }
    delete_drain_mark(&shared, &name).await?;
    Ok(removed(marks.names.contains(&name)))
}

/// Deletes the mark of a node, if it has one. A mark applies to any later node with the same name.
pub(crate) async fn delete_drain_mark(shared: &GatewayState, node_name: &str) -> Result<(), Error> {
    Ok(shared.catalog().drains().unmark(node_name).await?)
}

/// Lists the functions, versions and layers whose code is not stored on any other live node or in a bucket. The node
/// may be dead or unknown.
pub(crate) async fn code_only_on(
    shared: &GatewayState,
    node_name: &str,
) -> Result<Vec<String>, Error> {
    let Some(packages) = shared.catalog().packages() else {
        return Ok(Vec::new());
    };
    let cluster = shared.node.cluster();
    let mut peers = Vec::new();
    for node in &cluster.nodes {
        let is_peer = node.name != node_name && node.name != cluster.node;
        if is_peer && node.state != "dead" && node.state != "silent" {
            peers.extend(node.id.parse::<NodeId>().ok());
        }
    }
    let counts_own = cluster.node != node_name;
    Ok(packages.code_missing_from(&peers, counts_own).await?)
}

/// The volumes of a node, as `SPACE/NAME`.
pub(super) async fn volumes_on(
    shared: &GatewayState,
    node_name: &str,
) -> Result<Vec<String>, Error> {
    match &shared.services {
        Some(services) => Ok(services.volumes.names_on(node_name).await?),
        None => Ok(Vec::new()),
    }
}

fn require_node(nodes: &[ClusterNode], name: &str) -> Result<(), Error> {
    let names: BTreeSet<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
    if names.contains(name) {
        return Ok(());
    }
    let names = Vec::from_iter(names).join(", ");
    Err(Error::not_found(format!(
        "node {name:?} not found, expected one of: {names}"
    )))
}

pub(super) fn conflict(message: String) -> Error {
    Failure::new(
        ErrorCode::Conflict,
        Component::Gateway,
        Effect::Refused,
        message,
    )
    .into()
}

async fn read_voters(shared: &GatewayState) -> Result<Vec<Voter>, catalog::Error> {
    let members = shared
        .catalog()
        .drains()
        .etcd_members(CHECK_TIMEOUT)
        .await?;
    let mut voters = Vec::new();
    for member in members {
        if !member.is_learner {
            voters.push(Voter {
                hosts: resolve_hosts(&member).await,
                is_up: member.status.is_some() || member.is_unasked,
                name: member.name,
            });
        }
    }
    Ok(voters)
}

async fn resolve_hosts(member: &MemberHealth) -> Vec<IpAddr> {
    let mut hosts = Vec::new();
    for url in &member.peer_urls {
        let uri = url.parse::<Uri>().unwrap_or_default();
        let Some(authority) = uri.authority() else {
            continue;
        };
        let lookup = tokio::net::lookup_host(authority.to_string());
        if let Ok(Ok(addresses)) = tokio::time::timeout(CHECK_TIMEOUT, lookup).await {
            hosts.extend(addresses.map(|address| address.ip()));
        }
    }
    hosts
}

/// Explains why a node cannot be shut down, and what to do about it. Nodes in `drained` count as down.
fn drain_blocker(
    name: &str,
    nodes: &[ClusterNode],
    drained: &BTreeSet<String>,
    voters: &[Voter],
) -> Option<String> {
    let takes_work = |node: &ClusterNode| {
        node.name != name && node.state == "alive" && !drained.contains(&node.name)
    };
    if !nodes.iter().any(takes_work) {
        return Some(format!(
            "{name} is the only node that is alive and not drained, so no function could run: start or undrain another node first"
        ));
    }
    let own = voters.iter().find(|voter| voter.belongs_to(name, nodes))?;
    let stays = |voter: &&Voter| {
        let is_drained = drained.iter().any(|other| voter.belongs_to(other, nodes));
        voter.is_up && !is_drained && !voter.belongs_to(name, nodes)
    };
    let left = voters.iter().filter(stays).count();
    let all = voters.len();
    let quorum = all / 2 + 1;
    (left < quorum).then(|| {
        format!(
            "switching {name} off would lose etcd's quorum: without its member {:?}, {left} of {all} voters would be left, and {quorum} are needed; \
             first bring back or undrain the other voters, or add some",
            own.name
        )
    })
}

impl Voter {
    fn belongs_to(&self, node_name: &str, nodes: &[ClusterNode]) -> bool {
        let has_host = |node: &ClusterNode| {
            let address = node.peer_address.parse::<SocketAddr>();
            node.name == node_name
                && address.is_ok_and(|address| self.hosts.contains(&address.ip()))
        };
        self.name == node_name || nodes.iter().any(has_host)
    }
}
