//! Stops a new node whose cluster secret differs from the other nodes on its etcd. The node would otherwise run as a
//! separate one-node cluster.

use std::time::Duration;

use config::Settings;
use tokio::sync::watch;

/// How long the start waits for the result. The check then continues while the node runs.
const START_DELAY_MAX: Duration = Duration::from_secs(3);

/// A running node on the same etcd has another cluster secret.
#[derive(Debug, Clone, thiserror::Error)]
#[error(
    "cannot join the cluster: node {peer} is running on the same etcd with a different cluster secret, and {own_secret}.\n\
     Start this node with --cluster-secret-file (cluster.secret_file) and a copy of the secret file that {peer} uses. \
     If {peer} was started without one, use the file `secret` in its data directory.\n\
     To run a separate cluster on this etcd, set another cluster.id"
)]
pub struct SecretConflict {
    peer: String,
    own_secret: String,
}

impl SecretConflict {
    pub(super) fn new(peer: String, settings: &Settings) -> Self {
        let own_secret = match &settings.cluster.secret_file {
            Some(file) => format!("{} does not contain it", file.display()),
            None => "this node was given no secret file".to_owned(),
        };
        Self { peer, own_secret }
    }
}

/// The result of [`vault::find_secret_conflict`]. The sender is dropped when the check has finished.
#[derive(Debug)]
pub(super) struct SecretCheck(pub(super) watch::Receiver<Option<SecretConflict>>);

impl SecretCheck {
    /// Waits briefly for the result, so that a misconfigured node normally exits before it accepts any work.
    pub(super) async fn wait_at_start(&self) -> Option<SecretConflict> {
        let result = tokio::time::timeout(START_DELAY_MAX, self.wait()).await;
        result.ok()?
    }

    /// Waits until the check has finished.
    pub(super) async fn wait(&self) -> Option<SecretConflict> {
        let mut result = self.0.clone();
        result.wait_for(Option::is_some).await.ok()?.clone()
    }

    /// The conflict, if one has been found.
    pub(super) fn conflict(&self) -> Option<SecretConflict> {
        self.0.borrow().clone()
    }
}
