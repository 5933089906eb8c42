//! Connects the alerts to gossip and to the queries between nodes.

use std::sync::{Arc, Weak};
use std::time::Duration;

use actors::queries::{PeerQueries, QueryHandler};
use alerts::{Alerts, Args, HttpTransport, Peer, Peers};
use boxed_async::boxed_async;
use bytes::Bytes;
use cluster::Members;
use config::Settings;
use protocol::NodeId;
use store::Store;
use tokio::sync::watch;
use vault::Vault;

/// Creates the alert service, and lets it respond to peers.
pub(crate) fn open(
    settings: &Settings,
    (node_id, is_drill): (&NodeId, bool),
    (store, vault): (&Arc<dyn Store>, &Vault),
    (queries, members): (&PeerQueries, watch::Receiver<Arc<Members>>),
) -> Arc<Alerts> {
    Arc::new_cyclic(|alerts| {
        let peers = Arc::new(PeerLink {
            alerts: Weak::clone(alerts),
            queries: queries.clone(),
            members,
        });
        let handler = Arc::downgrade(&peers);
        queries.add_handler(handler);
        Alerts::new(Args {
            cluster_id: settings.cluster.id.clone(),
            display_name: settings.cluster.display_name.clone(),
            node_id: node_id.clone(),
            node_name: settings.node.name.clone(),
            data_dir: settings.node.data_dir.clone(),
            is_drill,
            store: Arc::clone(store),
            vault: vault.clone(),
            peers,
            transport: Arc::new(HttpTransport::default()),
            clock: support::clock::now_ms,
        })
    })
}

/// Carries the queries about alerts in both directions.
#[derive(Debug)]
struct PeerLink {
    alerts: Weak<Alerts>,
    queries: PeerQueries,
    members: watch::Receiver<Arc<Members>>,
}

#[boxed_async]
impl Peers for PeerLink {
    fn list(&self) -> Vec<Peer> {
        let members = self.members.borrow();
        let peers = members.values().map(|member| Peer {
            id: member.id.clone(),
            name: member.state.name.clone(),
            is_alive: member.is_alive,
        });
        peers.collect()
    }

    async fn ask(&self, peer: &NodeId, query: Bytes, timeout: Duration) -> Option<Bytes> {
        let member = Arc::clone(self.members.borrow().get(peer)?);
        self.queries.ask(&member.peer, query, timeout).await.ok()
    }
}

#[boxed_async]
impl QueryHandler for PeerLink {
    async fn answer(&self, query: Bytes) -> Option<Bytes> {
        self.alerts.upgrade()?.answer(&query).await
    }
}
