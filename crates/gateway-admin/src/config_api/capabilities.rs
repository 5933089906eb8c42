//! Reports the cluster's platform and features, which clients query before a build.

use cluster::v0_2::FEATURES;
use protocol::api::Capabilities;

use super::JsonLine;

/// Tells a client that this node has the route `POST …/functions/{id}/deploy`.
const DEPLOY_FEATURE: &str = "functions.deploy";

/// Read the platform of this node, and the features that all nodes support.
#[utoipa::path(
    get,
    operation_id = "read_capabilities",
    path = "/v1/capabilities",
    tag = "config",
    responses((status = 200, description = "The capabilities", body = Capabilities)),
)]
pub(super) async fn read() -> JsonLine<Capabilities> {
    let architecture = protocol::build::own_architecture();
    JsonLine(Capabilities {
        platform: Some(format!("linux/{architecture}")),
        features: (FEATURES
            .into_iter()
            .chain([DEPLOY_FEATURE])
            .map(str::to_owned))
        .collect(),
    })
}
