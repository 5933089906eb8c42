//! Responses about a node that an admin is draining.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The response to `PUT /v1/cluster/nodes/{name}/drain`, which confirms that the drain request was stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DrainRequested {
    /// The name of the node.
    pub node: String,
    /// The store revision of the drain request. The node is empty once its state is `drained` and its `drain.revision`
    /// is at least this value.
    pub revision: u64,
    /// Why the node must not be switched off, if `force` overrode a safety check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// The volumes of the node, as `SPACE/NAME`. Their functions are down while it is drained.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<String>,
}

/// The progress of a node that has stopped accepting work because an admin drained it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DrainProgress {
    /// The revision of the drain request that the node has seen. After a restart, 0 until it reaches the store.
    #[serde(default)]
    pub revision: u64,
    /// What the drain is still waiting for. Absent once the node is empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_for: Option<String>,
}
