//! Where clients reach the APIs of this node and of the others.

use std::sync::Arc;

use axum::extract::State;
use gateway_core::GatewayState;
use http::HeaderMap;
use protocol::api::{ClusterAddresses, NodeAddresses};

use super::JsonLine;

/// Show this node's API addresses, using the host name from the request.
#[utoipa::path(
    get,
    operation_id = "show_addresses",
    path = "/v1/addresses",
    tag = "config",
    security(()),
    responses((status = 200, description = "The addresses", body = NodeAddresses)),
)]
pub(super) async fn own(
    State(shared): State<Arc<GatewayState>>,
    fields: HeaderMap,
) -> JsonLine<NodeAddresses> {
    JsonLine(shared.origins(&fields).into())
}

/// List the addresses of the APIs of all nodes.
#[utoipa::path(
    get,
    operation_id = "list_cluster_addresses",
    path = "/v1/cluster/addresses",
    tag = "config",
    responses((status = 200, description = "The addresses", body = ClusterAddresses)),
)]
pub(super) async fn all(State(shared): State<Arc<GatewayState>>) -> JsonLine<ClusterAddresses> {
    let mut nodes = shared.node.cluster().nodes;
    nodes.sort_by_key(|node| node.state != "alive");
    let nodes = nodes.into_iter().filter_map(|node| node.addresses);
    JsonLine(ClusterAddresses {
        nodes: nodes.collect(),
    })
}
