//! Asks etcd for the URLs of its members, which may be more than the settings name.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_ok;

use super::{Member, Members, refused};
use crate::Error;

impl Members {
    /// Returns the client and peer URLs of each member, from the first endpoint that responds. Does not retry.
    ///
    /// # Errors
    /// Fails if no endpoint responds in time.
    pub async fn announced_urls(&self, timeout: Duration) -> Result<Vec<Vec<String>>, Error> {
        let urls =
            |member: &etcd_client::Member| [member.client_urls(), member.peer_urls()].concat();
        Ok(self.list_members(timeout).await?.iter().map(urls).collect())
    }

    pub(super) async fn list_members(
        &self,
        timeout: Duration,
    ) -> Result<Vec<etcd_client::Member>, Error> {
        let members = self.all();
        let requests = members.iter().map(|member| Box::pin(ask(member)));
        let answer = tokio::time::timeout(timeout, select_ok(requests)).await;
        match answer {
            Ok(Ok((listed, _))) => Ok(listed),
            Ok(Err(error)) => Err(refused(error.to_string())),
            Err(_) => Err(refused(format!("no member answered within {timeout:?}"))),
        }
    }
}

async fn ask(member: &Arc<Member>) -> Result<Vec<etcd_client::Member>, etcd_client::Error> {
    // Newer versions of etcd list their members only for a client with a token.
    member.kv().await?;
    let listed = member.client.cluster_client().member_list().await;
    if listed.is_err() {
        member.forget_token().await;
    }
    Ok(listed?.members().to_vec())
}
