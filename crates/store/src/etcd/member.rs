//! One member of the etcd cluster, and the user as which this node authenticates.

use std::sync::Once;

use config::settings::Secret;
use etcd_client::{Client, ClusterClient, KvClient, LeaseClient, MaintenanceClient, WatchClient};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::fault::is_authentication_off;

/// A process logs this once, however many members and clients it has.
static AUTHENTICATION_OFF: Once = Once::new();

/// The clients of one etcd member.
pub struct Member {
    /// The member's client URL.
    pub url: String,
    pub(super) client: Client,
    pub(super) kv: KvClient,
    pub(super) watch: WatchClient,
    pub(super) user: Option<(String, Secret)>,
    /// Whether the client has a token, or needs none. The client refreshes expired tokens by itself.
    pub(super) authenticated: Mutex<bool>,
    pub(super) retired: CancellationToken,
}

impl std::fmt::Debug for Member {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Member")
            .field("url", &self.url)
            .finish_non_exhaustive()
    }
}

impl Member {
    /// Returns the key-value client, authenticating first if necessary.
    ///
    /// # Errors
    /// Fails if the node cannot authenticate.
    pub async fn kv(&self) -> Result<KvClient, etcd_client::Error> {
        self.authenticate().await?;
        Ok(self.kv.clone())
    }

    /// Returns the lease client, authenticating first if necessary.
    ///
    /// # Errors
    /// See [`Member::kv`].
    pub async fn leases(&self) -> Result<LeaseClient, etcd_client::Error> {
        self.authenticate().await?;
        Ok(self.client.lease_client())
    }

    /// Returns the maintenance client, authenticating first if necessary.
    ///
    /// # Errors
    /// See [`Member::kv`].
    pub async fn maintenance(&self) -> Result<MaintenanceClient, etcd_client::Error> {
        self.authenticate().await?;
        Ok(self.client.maintenance_client())
    }

    /// Returns the membership client, authenticating first if necessary.
    ///
    /// # Errors
    /// See [`Member::kv`].
    pub async fn cluster(&self) -> Result<ClusterClient, etcd_client::Error> {
        self.authenticate().await?;
        Ok(self.client.cluster_client())
    }

    /// Returns the watch client, authenticating first if necessary.
    ///
    /// # Errors
    /// See [`Member::kv`].
    pub async fn watches(&self) -> Result<WatchClient, etcd_client::Error> {
        self.authenticate().await?;
        Ok(self.watch.clone())
    }

    /// Resolves when new operations no longer use this client: its endpoint left the list, or the certificates changed.
    pub(crate) async fn retired(&self) {
        self.retired.cancelled().await;
    }

    /// Fetches a token. Like etcd's own client, continues without one if authentication is disabled. If it is enabled
    /// later, etcd rejects a call and the node fetches a token then.
    async fn authenticate(&self) -> Result<(), etcd_client::Error> {
        let Some((user, password)) = &self.user else {
            return Ok(());
        };
        let mut authenticated = self.authenticated.lock().await;
        if !*authenticated {
            let credentials = (user.clone(), password.expose().to_owned());
            match self.client.clone().update_user(Some(credentials)).await {
                Err(error) if is_authentication_off(&error) => AUTHENTICATION_OFF.call_once(|| {
                    tracing::warn!(
                        member = self.url,
                        user,
                        "store.etcd.user is set, but authentication is off in etcd, so everybody who reaches it has access; this node connects without a user (etcdctl auth enable turns it on)"
                    );
                }),
                answer => answer?,
            }
            *authenticated = true;
        }
        Ok(())
    }

    /// Forces a new token before the next call, for rejections that the etcd client does not notice itself.
    pub async fn forget_token(&self) {
        *self.authenticated.lock().await = false;
    }
}
