//! Reports the cluster's platform and features, which clients query before a build.

use std::sync::Arc;

use axum::extract::State;
use gateway_core::GatewayState;
use protocol::Feature;
use protocol::api::Capabilities;

use super::JsonLine;

/// Read the platform of this node, and the features that all nodes support.
#[utoipa::path(
    get,
    operation_id = "read_capabilities",
    path = "/v1/capabilities",
    tag = "config",
    responses((status = 200, description = "The capabilities", body = Capabilities)),
)]
pub(super) async fn read(State(shared): State<Arc<GatewayState>>) -> JsonLine<Capabilities> {
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let catalog = shared.catalog();
    let supported = Feature::ALL
        .into_iter()
        .filter(|feature| catalog.require_features([*feature]).is_ok());
    JsonLine(Capabilities {
        platform: Some(format!("linux/{architecture}")),
        features: supported.map(|feature| feature.name().to_owned()).collect(),
    })
}
