//! Exposes a managed machine's agent to the APIs and to `hearth doctor`.

use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use machines::Agent;
use protocol::Failure;
use protocol::api::{AdminToken, ClusterAuthority, JoinToken, JoinTokens, Machines};

#[derive(Debug)]
pub(crate) struct ManagedMachines(pub(crate) Arc<Agent>);

#[boxed_async]
impl gateway::Machines for ManagedMachines {
    async fn list(&self) -> Machines {
        self.0.machines().await
    }

    async fn remove(&self, name: &str) -> Result<(), Failure> {
        Ok(self.0.remove(name).await?)
    }

    async fn rotate(&self) -> Result<(), Failure> {
        Ok(self.0.rotate().await?)
    }

    async fn create_token(
        &self,
        lifetime: Duration,
        owner: Option<&str>,
    ) -> Result<JoinToken, Failure> {
        Ok(self.0.create_token(lifetime, owner).await?)
    }

    async fn tokens(&self) -> Result<JoinTokens, Failure> {
        Ok(self.0.tokens().await?)
    }

    fn token_owners(&self) -> Vec<(String, String)> {
        self.0.token_owners()
    }

    async fn revoke_token(&self, id: &str) -> Result<(), Failure> {
        Ok(self.0.revoke_token(id).await?)
    }

    async fn replace_admin_token(&self) -> Result<AdminToken, Failure> {
        Ok(self.0.replace_admin_token().await?)
    }

    fn check_member(&self) -> Result<Option<String>, Failure> {
        Ok(self.0.check_member()?)
    }

    fn is_admin_token(&self, token: &[u8]) -> bool {
        self.0.is_admin_token(token)
    }

    fn authority(&self) -> ClusterAuthority {
        self.0.authority()
    }
}

impl doctor::MachineList for ManagedMachines {
    fn peers(&self) -> Vec<(String, String)> {
        self.0.peers()
    }
}
