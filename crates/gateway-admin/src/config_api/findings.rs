//! The findings of `hearth doctor`.

use std::sync::Arc;

use axum::extract::State;
use gateway_core::{Error, GatewayState, PathParams};
use protocol::Space;
use protocol::api::Findings;

use super::{JsonLine, issuers};

/// Check all nodes and the cluster, and list the problems with their remedies.
#[utoipa::path(
    get,
    path = "/v1/cluster/findings",
    operation_id = "list_findings",
    tag = "config",
    responses((status = 200, description = "The checks that ran, and what they found", body = Findings)),
)]
pub(super) async fn list(
    State(shared): State<Arc<GatewayState>>,
) -> Result<JsonLine<Findings>, Error> {
    let mut report = shared.monitor()?.findings().await;
    issuers::add_findings(&shared, &mut report).await;
    if let Some(volumes) = shared.volumes.get() {
        volumes.add_findings(&mut report).await;
    }
    Ok(JsonLine(report))
}

/// List the workers, databases and servers of a space that are down or keep crashing.
#[utoipa::path(
    get,
    path = "/v1/spaces/{space}/findings",
    operation_id = "list_space_findings",
    tag = "config",
    params(("space" = Space, Path, description = "The space")),
    responses((status = 200, description = "The findings of the check `workloads`", body = Findings)),
)]
pub(super) async fn list_of_space(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<Space>,
) -> Result<JsonLine<Findings>, Error> {
    Ok(JsonLine(shared.monitor()?.space_findings(&space).await))
}
