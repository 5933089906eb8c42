//! Detects a new node that was pointed at the store of a running cluster without that cluster's secret.

use std::time::Duration;

use store::clock::{Heartbeat, Heartbeats};
use store::retry::OUTAGE_BACKOFF;
use tokio::time::timeout;

use super::{Error, Vault};

#[cfg(test)]
mod tests;

/// How long to listen for other nodes. They normally respond at once, but may be reconnecting after an outage of the store.
const LISTEN_TIME: Duration = Duration::from_secs(15);

/// Returns the name of a running node that shares no secret with this one, if this node is the one that has to exit. Waits for as
/// long as the store is unavailable.
///
/// A node that can decrypt the data key stays. Only one node can create that key, so exactly one of two nodes that start together
/// stays. A node that has served this store before also stays, because it may only have missed a rotation.
pub async fn find_secret_conflict(vault: &Vault, mut heartbeats: Heartbeats) -> Option<String> {
    let mut backoff = OUTAGE_BACKOFF;
    loop {
        match check_access(vault).await {
            Err(Error::UnknownSecret) => break,
            // `Vault::follow` logs these errors.
            Err(Error::Store(_)) => backoff.sleep().await,
            Ok(()) | Err(_) => return None,
        }
    }
    heartbeats.wait_for(Option::is_some).await.ok()?;
    let conflict = wait_for_other_secret(vault, heartbeats);
    timeout(LISTEN_TIME, conflict).await.ok()?
}

/// Succeeds if this node has served the store before, or can decrypt its data key.
async fn check_access(vault: &Vault) -> Result<(), Error> {
    let store = &*vault.0.store;
    if !store.history().continues_earlier_run(store).await? {
        vault.key().await?;
    }
    Ok(())
}

async fn wait_for_other_secret(vault: &Vault, mut heartbeats: Heartbeats) -> Option<String> {
    loop {
        let own_ids = vault.0.keyring.borrow().ids(&vault.0.cluster_id);
        let has_other_secret =
            |node: &Heartbeat| !node.secret_ids.iter().any(|id| own_ids.contains(id));
        let nodes = heartbeats.borrow_and_update().clone()?;
        if let Some(node) = nodes.into_values().find(has_other_secret) {
            return Some(node.name);
        }
        heartbeats.changed().await.ok()?;
    }
}
