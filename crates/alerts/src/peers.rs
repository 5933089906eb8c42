//! The queries that nodes exchange about alerts.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::time::Duration;

use boxed_async::boxed_async;
use bytes::Bytes;
use protocol::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::election::Role;
use crate::tracker::Tracker;
use crate::transport::SEND_TIMEOUT;

const SYNC_TIMEOUT: Duration = Duration::from_secs(2);

/// The other nodes of the cluster.
#[boxed_async]
pub trait Peers: Debug + Send + Sync {
    /// Lists the nodes that gossip knows, except this one.
    fn list(&self) -> Vec<Peer>;

    /// Passes a query to a peer's [`Alerts::answer`](crate::Alerts::answer). Returns `None` if the peer does not respond
    /// in time, or its version has no alerts.
    async fn ask(&self, peer: &NodeId, query: Bytes, timeout: Duration) -> Option<Bytes>;
}

impl dyn Peers {
    pub(crate) fn live(&self) -> Vec<Peer> {
        let mut peers = self.list();
        peers.retain(|peer| peer.is_alive);
        peers
    }

    /// The names of dead nodes, except those that a live node has taken over.
    pub(crate) fn dead_names(&self, own_name: &str) -> BTreeSet<String> {
        let peers = self.list();
        let mut names: BTreeSet<_> = peers.iter().map(|peer| peer.name.clone()).collect();
        for peer in peers.iter().filter(|peer| peer.is_alive) {
            names.remove(&peer.name);
        }
        names.remove(own_name);
        names
    }
}

/// Another node.
#[derive(Debug, Clone)]
pub struct Peer {
    pub id: NodeId,
    pub name: String,
    pub is_alive: bool,
}

/// The variants have a prefix because all of a node's query handlers see every query.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Query {
    /// The peer merges this tracker, and responds with a [`SyncResponse`].
    #[serde(rename = "alerts.sync")]
    Sync(Tracker),
    /// The peer sends a request to the target with this version, and responds with the result.
    #[serde(rename = "alerts.relay")]
    Relay {
        version: String,
        body: Option<String>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        query: Vec<(String, String)>,
    },
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct SyncResponse {
    pub(crate) role: Role,
    /// Whether the peer started too recently to have noticed all its problems.
    pub(crate) is_starting: bool,
    pub(crate) tracker: Tracker,
}

impl Query {
    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        peers: &dyn Peers,
        peer: &Peer,
    ) -> Option<T> {
        let timeout = match self {
            Self::Sync(_) => SYNC_TIMEOUT,
            Self::Relay { .. } => SYNC_TIMEOUT + SEND_TIMEOUT,
        };
        let response = peers.ask(&peer.id, encode(self), timeout).await?;
        serde_json::from_slice(&response).ok()
    }
}

pub(crate) fn encode(value: &impl Serialize) -> Bytes {
    let encoded = serde_json::to_vec(value);
    encoded.expect("the keys of all maps are text").into()
}
