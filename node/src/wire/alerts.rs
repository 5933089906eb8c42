//! Creates the alert service.

use std::sync::Arc;

use actors::Control;
use alerts::{Alerts, Args, HttpTransport};
use config::Settings;
use protocol::NodeId;
use store::Store;
use vault::Vault;

/// Creates the alert service, and lets it respond to peers.
pub(crate) fn open(
    settings: &Settings,
    (node_id, is_drill): (&NodeId, bool),
    (store, vault): (&Arc<dyn Store>, &Vault),
    control: &Control,
) -> Arc<Alerts> {
    let alerts = Arc::new(Alerts::new(Args {
        cluster_id: settings.cluster.id.clone(),
        display_name: settings.cluster.display_name.clone(),
        node_id: node_id.clone(),
        node_name: settings.node.name.clone(),
        data_dir: settings.node.data_dir.clone(),
        is_drill,
        store: Arc::clone(store),
        vault: vault.clone(),
        peers: control.peers.clone(),
        transport: Arc::new(HttpTransport::default()),
        clock: support::clock::now_ms,
    }));
    alerts.add_handlers(&control.handlers);
    alerts
}
