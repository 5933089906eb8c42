//! What the APIs need of a cluster that `hearth cluster init` made.

use std::time::Duration;

use boxed_async::boxed_async;
use protocol::Failure;
use protocol::api::{self, AdminToken, ClusterAuthority, JoinToken, JoinTokens};

/// The machines of a cluster, their credentials, and the tokens with which more join.
#[boxed_async]
pub trait Machines: Send + Sync {
    /// Asks all machines how they are.
    async fn list(&self) -> api::Machines;

    /// Removes a machine. The cluster then replaces its secret and its authority.
    async fn remove(&self, name: &str) -> Result<(), Failure>;

    /// Begins to replace the secret and the authority.
    async fn rotate(&self) -> Result<(), Failure>;

    /// Creates a join token. `owner` is the id of the credential with which it ends.
    async fn create_token(
        &self,
        lifetime: Duration,
        owner: Option<&str>,
    ) -> Result<JoinToken, Failure>;

    /// Lists the join tokens that have not expired.
    async fn tokens(&self) -> Result<JoinTokens, Failure>;

    /// The ID and the owner of each valid join token that has one, from memory.
    fn token_owners(&self) -> Vec<(String, String)>;

    /// Revokes a join token.
    async fn revoke_token(&self, id: &str) -> Result<(), Failure>;

    /// Replaces the admin token of all nodes.
    async fn replace_admin_token(&self) -> Result<AdminToken, Failure>;

    /// Checks that this machine's member of etcd serves, if it has one. Returns a warning if too few voters were started for that.
    fn check_member(&self) -> Result<Option<String>, Failure>;

    /// Whether this is the admin token of all nodes.
    fn is_admin_token(&self, token: &[u8]) -> bool;

    /// The authority that clients should trust.
    fn authority(&self) -> ClusterAuthority;
}
