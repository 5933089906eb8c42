//! One member of the etcd cluster, and the user as which this node authenticates.

use std::sync::Once;

use etcd_client::{Client, ClusterClient, KvClient, LeaseClient, MaintenanceClient, WatchClient};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::fault::is_authentication_off;
use crate::settings::Secret;

/// A process logs this once, however many members and clients it has.
static AUTHENTICATION_OFF: Once = Once::new();

/// One member.
pub struct Member {
    /// Its client URL.
    pub url: String,
    pub(super) client: Client,
    pub(super) kv: KvClient,
    pub(super) watch: WatchClient,
    pub(super) user: Option<(String, Secret)>,
    /// Whether the client has a token, or needs none. It renews one that expired by itself.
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
    /// The client of records, with a token where one is needed.
    ///
    /// # Errors
    /// When the node cannot authenticate.
    pub async fn kv(&self) -> Result<KvClient, etcd_client::Error> {
        self.authenticate().await?;
        Ok(self.kv.clone())
    }

    /// The client of leases, with a token where one is needed.
    ///
    /// # Errors
    /// As [`Member::kv`].
    pub async fn leases(&self) -> Result<LeaseClient, etcd_client::Error> {
        self.authenticate().await?;
        Ok(self.client.lease_client())
    }

    /// The client for the status of the member, with a token where one is needed.
    ///
    /// # Errors
    /// As [`Member::kv`].
    pub async fn maintenance(&self) -> Result<MaintenanceClient, etcd_client::Error> {
        self.authenticate().await?;
        Ok(self.client.maintenance_client())
    }

    /// The client that lists and changes the members, with a token where one is needed.
    ///
    /// # Errors
    /// As [`Member::kv`].
    pub async fn cluster(&self) -> Result<ClusterClient, etcd_client::Error> {
        self.authenticate().await?;
        Ok(self.client.cluster_client())
    }

    /// The client of watches, with a token where one is needed.
    ///
    /// # Errors
    /// As [`Member::kv`].
    pub async fn watches(&self) -> Result<WatchClient, etcd_client::Error> {
        self.authenticate().await?;
        Ok(self.watch.clone())
    }

    /// Resolves when new operations no longer use this client: its endpoint left the list, or the certificates changed.
    pub(crate) async fn retired(&self) {
        self.retired.cancelled().await;
    }

    /// Gets a token. When authentication is off in etcd, none is used, as in etcd's own client. When it is turned on later, etcd
    /// refuses a call, and the node gets a token then.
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

    /// Gets a new token before the next call: etcd refused the old one in a way its client does not notice.
    pub async fn forget_token(&self) {
        *self.authenticated.lock().await = false;
    }
}
