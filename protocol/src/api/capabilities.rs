//! What a cluster can run.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The response to `GET /v1/capabilities`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Capabilities {
    /// The platform of the images that this node runs, such as `linux/amd64`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub platform: Option<String>,
    /// The features of version 0.2, such as `worker`, which every node supports. The list does not grow: read the cluster's
    /// version from `GET /v1/cluster` instead.
    #[serde(default)]
    pub features: Vec<String>,
}
