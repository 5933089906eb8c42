//! Admin operations on the cluster, called by the config API.

use std::sync::Arc;
use std::time::Duration;

use protocol::ErrorCode;
use protocol::api::{AdminToken, ClusterAuthority, JoinToken, JoinTokens, MachineState, Machines};
use protocol::time::duration_ms;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use support::clock::now_ms;

use super::Agent;
use crate::Error;
use crate::authority::{random_hex, sha256_hex};
use crate::roster::{Machine, Roster, host_and_port};
use crate::token::TokenRecord;

impl Agent {
    /// Queries the status of all machines. Works without etcd.
    pub async fn machines(&self) -> Machines {
        let state = self.state();
        let roster = state.roster();
        let statuses = self.statuses(&roster.machines).await;
        let is_behind = statuses
            .iter()
            .filter_map(|(_, status)| status.as_ref())
            .any(|status| {
                roster.generation > 1
                    && status.is_healthy
                    && (status.generation, status.step) != (roster.generation, Some(roster.step))
            });
        let machines = statuses.into_iter().map(|(machine, status)| MachineState {
            name: machine.name.clone(),
            host: machine.host.clone(),
            role: machine.role,
            is_up: status.is_some(),
            is_healthy: status.is_some_and(|status| status.is_healthy),
        });
        Machines {
            node: self.machine.name.clone(),
            is_etcd_shared: roster.is_etcd_shared,
            is_rotating: roster.is_rotating() || is_behind,
            machines: machines.collect(),
        }
    }

    /// Whether `hearth cluster recover --drill` created this machine. If so, its node must not run functions or send
    /// requests.
    pub fn is_drill(&self) -> bool {
        self.state.borrow().is_drill
    }

    /// The names of the machines, and the addresses of their peer ports.
    pub fn peers(&self) -> Vec<(String, String)> {
        let peer = |machine: &Machine| {
            (
                machine.name.clone(),
                host_and_port(&machine.host, machine.peer_port),
            )
        };
        self.state().roster().machines.iter().map(peer).collect()
    }

    /// Calls `report` now and after each change, until the future is dropped. The arguments are the machines' names and
    /// the generation of the credentials, which is `None` during a rotation.
    pub async fn follow_machines(&self, report: impl Fn(Vec<String>, Option<u64>)) {
        let mut states = self.state.subscribe();
        loop {
            let state = Arc::clone(&states.borrow_and_update());
            let roster = state.roster();
            let names: Vec<_> = roster
                .machines
                .iter()
                .map(|machine| machine.name.clone())
                .collect();
            report(names, (!roster.is_rotating()).then_some(roster.generation));
            if states.changed().await.is_err() {
                return;
            }
        }
    }

    /// Removes a machine from the roster. The agents then remove its etcd member and rotate the credentials.
    ///
    /// # Errors
    /// Fails if the name is unknown or is this machine's, or if etcd is unavailable or would lose its quorum.
    pub async fn remove(&self, name: &str) -> Result<(), Error> {
        if name == self.machine.name {
            return Err(Error::conflict(
                format!("{name} cannot remove itself"),
                "send the command to another node",
            ));
        }
        let machines = self.machines().await.machines;
        let is_healthy = |machine: &Machine| {
            machines
                .iter()
                .any(|state| state.name == machine.name && state.is_healthy)
        };
        let was_member = machines.iter().any(|machine| machine.name == name);
        self.change_roster(|roster| match roster.remove(name, is_healthy) {
            // An earlier attempt succeeded, but its response was lost.
            Err(error) if was_member && error.code() == ErrorCode::NotFound => Ok(()),
            outcome => outcome,
        })
        .await?;
        tracing::warn!(machine = name, "machine removed");
        Ok(())
    }

    /// Starts a rotation of the cluster's secret and CA.
    ///
    /// # Errors
    /// Fails if etcd is unavailable.
    pub async fn rotate(&self) -> Result<(), Error> {
        self.change_roster(|roster| {
            if !roster.is_rotating() {
                roster.request_rotation();
            }
            Ok(())
        })
        .await
    }

    /// Creates a join token and records the credential that owns it.
    ///
    /// # Errors
    /// Fails if there are too many tokens, a rotation is in progress, or etcd is unavailable.
    pub async fn create_token(
        &self,
        lifetime: Duration,
        owner: Option<&str>,
    ) -> Result<JoinToken, Error> {
        let now = now_ms();
        let expires_at = now.saturating_add(duration_ms(lifetime));
        let token = self
            .change_roster(|roster| {
                let token = roster.add_token(&self.machine.key, now, expires_at)?;
                if let Some(owner) = owner {
                    let id = token.record(expires_at).id().to_owned();
                    roster.token_owners.insert(id, owner.to_owned());
                }
                Ok(token)
            })
            .await?;
        Ok(JoinToken {
            token: Some(token.expose()),
            ..describe(&token.record(expires_at))
        })
    }

    /// Lists the join tokens that have not expired.
    ///
    /// # Errors
    /// Fails if etcd is unavailable.
    pub async fn tokens(&self) -> Result<JoinTokens, Error> {
        let tokens = self
            .change_roster(|roster| Ok(roster.tokens.clone()))
            .await?;
        let valid = tokens.iter().filter(|token| token.expires_at > now_ms());
        Ok(JoinTokens {
            tokens: valid.map(describe).collect(),
        })
    }

    /// Returns the ID and owner of each valid join token that has an owner. Works without etcd.
    pub fn token_owners(&self) -> Vec<(String, String)> {
        let state = self.state();
        let roster = state.roster();
        let valid = roster
            .tokens
            .iter()
            .filter(|token| token.expires_at > now_ms());
        let owned = valid.filter_map(|token| roster.token_owners.get_key_value(token.id()));
        owned
            .map(|(id, owner)| (id.clone(), owner.clone()))
            .collect()
    }

    /// Revokes a join token.
    ///
    /// # Errors
    /// Fails if the ID is unknown or etcd is unavailable.
    pub async fn revoke_token(&self, id: &str) -> Result<(), Error> {
        if !self
            .tokens()
            .await?
            .tokens
            .iter()
            .any(|token| token.id == id)
        {
            return Err(Error::new(
                ErrorCode::NotFound,
                format!("no join token has the ID {id:?}"),
                "`hearth cluster token list` shows the IDs",
            ));
        }
        self.change_roster(|roster: &mut Roster| {
            roster.tokens.retain(|token| token.id() != id);
            Ok(())
        })
        .await
    }

    /// Replaces the admin token. Other nodes pick up the change within a second.
    ///
    /// # Errors
    /// Fails if etcd is unavailable.
    pub async fn replace_admin_token(&self) -> Result<AdminToken, Error> {
        let token = random_hex::<32>();
        self.change_roster(|roster| {
            roster.replace_admin_token(&token);
            Ok(())
        })
        .await?;
        tracing::warn!("admin token replaced");
        Ok(AdminToken { token })
    }

    /// Whether this is the cluster's admin token.
    pub fn is_admin_token(&self, token: &[u8]) -> bool {
        self.state.borrow().roster().admin_token.matches(token)
    }

    /// Returns the CA that clients should trust.
    pub fn authority(&self) -> ClusterAuthority {
        let certificate = self.state().trusted().to_owned();
        let hash = CertificateDer::from_pem_slice(certificate.as_bytes())
            .map(|der| sha256_hex(&der))
            .unwrap_or_default();
        ClusterAuthority {
            certificate,
            hash: format!("sha256:{hash}"),
        }
    }
}

fn describe(token: &TokenRecord) -> JoinToken {
    JoinToken {
        id: token.id().to_owned(),
        expires_at: token.expires_at,
        token: None,
    }
}
