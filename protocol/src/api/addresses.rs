//! Where clients reach the APIs of nodes.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The base URLs of the APIs of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeAddresses {
    /// The config API.
    pub api: String,
    /// The functions API.
    pub functions_api: String,
    /// The events API.
    pub events_api: String,
}

/// The response to `GET /v1/cluster/addresses`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterAddresses {
    /// The nodes, live ones first.
    pub nodes: Vec<NodeAddresses>,
}

impl From<[String; 3]> for NodeAddresses {
    /// Takes the URLs of the functions, events and config APIs, in that order.
    fn from([functions_api, events_api, api]: [String; 3]) -> Self {
        Self {
            api,
            functions_api,
            events_api,
        }
    }
}
