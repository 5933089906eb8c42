//! The nodes that have written their clock to the store since this node started. Unlike gossip, this also reveals nodes with
//! another cluster secret.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// The last heartbeat of each other node, by its key in the store. `None` until etcd has responded.
pub type Heartbeats = watch::Receiver<Option<BTreeMap<String, Heartbeat>>>;

/// What a running node publishes about itself along with its clock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Heartbeat {
    /// The name of the node.
    pub name: String,
    /// The IDs of its cluster secrets, which do not reveal the secrets.
    pub secret_ids: Vec<String>,
}
