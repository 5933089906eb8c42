//! Revokes join tokens whose creator has lost admin access.

use std::sync::Arc;

use accounts::{Accounts, CredentialError, Role};
use boxed_async::boxed_async;
use gateway_core::GatewayState;
use gateway_core::revocation::CHECK_INTERVAL;

/// Runs until dropped. Sends no request to the store while all creators are admins.
#[boxed_async]
pub async fn sweep(shared: Arc<GatewayState>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let (Some(machines), Some(accounts)) = (shared.machines(), &shared.accounts) else {
            continue;
        };
        for (id, owner) in machines.token_owners() {
            if !has_lost_access(accounts, &owner).await {
                continue;
            }
            match machines.revoke_token(&id).await {
                Ok(()) => tracing::info!(id, "join token revoked: its creator has lost access"),
                // Another node was faster, or the next round tries again.
                Err(error) => tracing::debug!(id, %error, "join token not revoked"),
            }
        }
    }
}

/// Returns `false` when in doubt, because a revocation is permanent.
async fn has_lost_access(accounts: &Accounts, credential_id: &str) -> bool {
    let caller = match accounts.recheck_credential(credential_id).await {
        Ok(caller) => caller,
        Err(denied) => return matches!(denied, CredentialError::Ended | CredentialError::Expired),
    };
    let Some(id) = caller.user_id().filter(|_| !caller.is_admin()) else {
        return false;
    };
    // This node may learn of a token before it learns that its creator has become an admin.
    let stored = accounts.user(id).await;
    stored.is_ok_and(|user| user.role != Role::Admin)
}
