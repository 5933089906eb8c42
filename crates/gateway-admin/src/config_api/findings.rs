//! The findings of `hearth doctor`.

use std::sync::Arc;

use axum::extract::State;
use gateway_core::{Error, GatewayState};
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
