//! The APIs' interface to a cluster created by `hearth cluster init`.

use std::time::Duration;

use boxed_async::boxed_async;
use protocol::Failure;
use protocol::api::{self, AdminToken, ClusterAuthority, JoinToken, JoinTokens};

/// Manages a cluster's machines, their credentials, and join tokens.
#[boxed_async]
pub trait Machines: Send + Sync {
    /// Queries the status of all machines.
    async fn list(&self) -> api::Machines;

    /// Removes a machine. The cluster then rotates its secret and CA.
    async fn remove(&self, name: &str) -> Result<(), Failure>;

    /// Starts rotating the cluster's secret and CA.
    async fn rotate(&self) -> Result<(), Failure>;

    /// Creates a join token. The token is valid only as long as the credential with the ID `owner`.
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

    /// Checks that this machine's etcd member, if any, is serving. Returns a warning if too few voters were started for
    /// a quorum.
    fn check_member(&self) -> Result<Option<String>, Failure>;

    /// Whether this is the admin token of all nodes.
    fn is_admin_token(&self, token: &[u8]) -> bool;

    /// The CA that clients should trust.
    fn authority(&self) -> ClusterAuthority;
}
