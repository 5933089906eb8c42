//! The roster lists the cluster's machines. It is a single etcd record without secrets, and every machine keeps a copy.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;

use protocol::ErrorCode;
use protocol::api::EtcdRole;
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::authority::sha256_hex;
use crate::credentials::Step;
use crate::notice::PendingNotice;
use crate::token::{Token, TokenRecord};

#[cfg(test)]
pub(crate) mod tests;

/// More voters would make each write slower.
const VOTERS_MAX: usize = 3;
/// The record stays far below etcd's limit for a request.
const MACHINES_MAX: usize = 500;
const TOKENS_MAX: usize = 100;
/// A joining machine tries this many addresses.
const TOKEN_ADDRESSES_MAX: usize = 3;
/// How many generations a recovery skips. The recovered data may refer to generations that no surviving machine has
/// seen.
const GENERATIONS_SKIPPED: u64 = 100;

/// The machines of a cluster, and what they must agree on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Roster {
    /// A random ID, because many clusters share the same `cluster.id`.
    pub(crate) uid: String,
    /// Increases with each credential rotation.
    pub(crate) generation: u64,
    /// Increases with each change.
    pub(crate) version: u64,
    /// The hash of the CA certificate, which identifies the credentials.
    pub(crate) authority: String,
    pub(crate) step: Step,
    /// Whether somebody who is no longer a member has the credentials.
    pub(crate) needs_rotation: bool,
    pub(crate) is_etcd_shared: bool,
    pub(crate) machines: Vec<Machine>,
    pub(crate) tokens: Vec<TokenRecord>,
    /// The session or API key that created each token, by token ID.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) token_owners: BTreeMap<String, String>,
    pub(crate) admin_token: AdminTokenHash,
    /// Additional names for all certificates, such as a load balancer's host name.
    pub(crate) tls_names: Vec<String>,
    /// Undelivered notices for machines that a recovery left behind.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) notices: Vec<PendingNotice>,
    /// Fields of later versions.
    #[serde(flatten)]
    pub(crate) unknown: serde_json::Map<String, serde_json::Value>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Machine {
    pub(crate) name: String,
    pub(crate) host: String,
    /// The hash of the machine's public key, which identifies it to the others.
    pub(crate) key: String,
    pub(crate) role: EtcdRole,
    pub(crate) port: u16,
    pub(crate) peer_port: u16,
    pub(crate) etcd_client_port: u16,
    pub(crate) etcd_peer_port: u16,
    /// Fields of later versions.
    #[serde(flatten)]
    pub(crate) unknown: serde_json::Map<String, serde_json::Value>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AdminTokenHash {
    /// Comparing the length first avoids hashing the token of every user request.
    len: usize,
    sha256: String,
}

impl AdminTokenHash {
    pub(crate) fn of(token: &str) -> Self {
        Self {
            len: token.len(),
            sha256: sha256_hex(token.as_bytes()),
        }
    }

    pub(crate) fn matches(&self, token: &[u8]) -> bool {
        token.len() == self.len && sha256_hex(token) == self.sha256
    }
}

impl Machine {
    /// Describes the machine with these settings. It starts as an etcd client.
    pub(crate) fn new(settings: &config::Settings, key: String) -> Self {
        Self {
            name: settings.node.name.clone(),
            host: settings.node.advertise.clone().unwrap_or_default(),
            key,
            role: EtcdRole::Client,
            port: settings.machine.port,
            peer_port: settings.listen.peer.port(),
            etcd_client_port: settings.machine.etcd_client_port,
            etcd_peer_port: settings.machine.etcd_peer_port,
            unknown: serde_json::Map::new(),
        }
    }

    /// The address of the machine's agent.
    pub(crate) fn address(&self) -> String {
        host_and_port(&self.host, self.port)
    }

    pub(crate) fn etcd_client_url(&self) -> String {
        format!(
            "https://{}",
            host_and_port(&self.host, self.etcd_client_port)
        )
    }

    pub(crate) fn etcd_peer_url(&self) -> String {
        format!("https://{}", host_and_port(&self.host, self.etcd_peer_port))
    }

    /// Returns whether both machines have the same host and ports.
    pub(crate) fn is_at(&self, other: &Self) -> bool {
        self.host == other.host && self.ports() == other.ports()
    }

    fn ports(&self) -> [u16; 4] {
        [
            self.port,
            self.peer_port,
            self.etcd_client_port,
            self.etcd_peer_port,
        ]
    }
}

pub(crate) fn host_and_port(host: &str, port: u16) -> String {
    if host.parse::<Ipv6Addr>().is_ok() {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

impl Roster {
    /// Whether this is a later state than the other. The store may have an earlier one after a restore.
    pub(crate) fn is_newer_than(&self, other: &Self) -> bool {
        (self.generation, self.version) > (other.generation, other.version)
    }

    pub(crate) fn machine(&self, key: &str) -> Option<&Machine> {
        self.machines.iter().find(|machine| machine.key == key)
    }

    pub(crate) fn with_role(&self, role: EtcdRole) -> impl Iterator<Item = &Machine> {
        self.machines
            .iter()
            .filter(move |machine| machine.role == role)
    }

    /// The machines that run a member of etcd.
    pub(crate) fn etcd_machines(&self) -> impl Iterator<Item = &Machine> {
        self.machines
            .iter()
            .filter(|machine| machine.role != EtcdRole::Client)
    }

    /// Whether another machine should become a voter.
    pub(crate) fn lacks_voter(&self) -> bool {
        !self.is_etcd_shared && self.etcd_machines().count() < VOTERS_MAX.min(self.machines.len())
    }

    pub(crate) fn is_rotating(&self) -> bool {
        self.needs_rotation || self.step != Step::Done
    }

    /// Changes the role of a machine, if it still has the expected one.
    pub(crate) fn change_role(&mut self, key: &str, from: EtcdRole, to: EtcdRole) {
        let mut machines = self.machines.iter_mut();
        if let Some(machine) = machines.find(|machine| machine.key == key && machine.role == from) {
            machine.role = to;
        }
    }

    /// Creates a join token that lists this machine's address first, and removes expired tokens.
    pub(crate) fn add_token(
        &mut self,
        own_key: &str,
        now_ms: u64,
        expires_at: u64,
    ) -> Result<Token, Error> {
        self.reject_during_rotation()?;
        self.tokens.retain(|token| token.expires_at > now_ms);
        let is_listed = |id: &str| self.tokens.iter().any(|token| token.id() == id);
        self.token_owners.retain(|id, _| is_listed(id));
        if self.tokens.len() >= TOKENS_MAX {
            let cause = format!("the cluster has {TOKENS_MAX} join tokens, which is the limit");
            return Err(Error::conflict(
                cause,
                "reuse a token, which works for any number of machines, or revoke one with `hearth cluster token revoke ID`",
            ));
        }
        let mut contacts: Vec<_> = self.machines.iter().collect();
        contacts.sort_by_key(|machine| (machine.key != own_key, machine.role != EtcdRole::Voter));
        let addresses = contacts
            .iter()
            .take(TOKEN_ADDRESSES_MAX)
            .map(|machine| machine.address());
        let token = Token::generate(&self.uid, &self.authority, addresses.collect());
        self.tokens.push(token.record(expires_at));
        Ok(token)
    }

    /// Replaces the admin token, and revokes the join tokens that no user owns.
    pub(crate) fn replace_admin_token(&mut self, token: &str) {
        self.admin_token = AdminTokenHash::of(token);
        self.tokens
            .retain(|token| self.token_owners.contains_key(token.id()));
    }

    /// Checks the secret of a join token.
    pub(crate) fn check_token(&self, secret: &str, now_ms: u64) -> Result<(), Error> {
        let hash = sha256_hex(secret.as_bytes());
        let cause = match self.tokens.iter().find(|token| token.hash == hash) {
            Some(token) if token.expires_at > now_ms => return Ok(()),
            Some(token) => format!("the token expired at {}", token.expiry()),
            None => {
                "the cluster does not know the token: it was revoked, has expired, or its creator has lost access".to_owned()
            }
        };
        Err(Error::new(
            ErrorCode::Unauthorized,
            cause,
            crate::token::NEW_TOKEN,
        ))
    }

    /// Adds a machine, unless an interrupted attempt already did. If a default name is taken, a number is appended.
    pub(crate) fn admit(
        &mut self,
        mut machine: Machine,
        is_name_chosen: bool,
    ) -> Result<(), Error> {
        if let Some(known) = self.machine(&machine.key) {
            if known.is_at(&machine) {
                return Ok(());
            }
            let cause = format!(
                "this machine has joined before, as {} at {}",
                known.name,
                known.address()
            );
            return Err(Error::conflict(
                cause,
                format!(
                    "repeat the command with those options, or run `hearth cluster remove {}` first",
                    known.name
                ),
            ));
        }
        self.reject_during_rotation()?;
        if self.machines.len() >= MACHINES_MAX {
            return Err(Error::conflict(
                format!("the cluster has {MACHINES_MAX} machines, which is the limit"),
                "remove a machine, or create another cluster",
            ));
        }
        self.check_address(&machine)?;
        let wanted = machine.name.clone();
        let mut number = 1;
        while let Some(Machine { name, host, .. }) = self
            .machines
            .iter()
            .find(|other| other.name.eq_ignore_ascii_case(&machine.name))
        {
            if is_name_chosen {
                let remedy = format!(
                    "choose another --name; if this machine replaces it, run `hearth cluster remove {name}` first"
                );
                return Err(Error::conflict(
                    format!("the name {name} is in use by the machine at {host}"),
                    remedy,
                ));
            }
            number += 1;
            machine.name = format!("{wanted}-{number}");
        }
        machine.role = EtcdRole::Client;
        self.machines.push(machine);
        Ok(())
    }

    /// Updates a machine's address. With the client role it rejoins etcd, and with the voter role it keeps its member.
    pub(crate) fn relocate(&mut self, moved: &Machine, role: EtcdRole) -> Result<(), Error> {
        self.check_address(moved)?;
        let mut machines = self.machines.iter_mut();
        if let Some(known) = machines.find(|known| known.key == moved.key && !known.is_at(moved)) {
            *known = Machine {
                name: known.name.clone(),
                role,
                unknown: known.unknown.clone(),
                ..moved.clone()
            };
        }
        Ok(())
    }

    fn check_address(&self, machine: &Machine) -> Result<(), Error> {
        let shares_port = |other: &&Machine| {
            other.key != machine.key
                && other.host.eq_ignore_ascii_case(&machine.host)
                && other
                    .ports()
                    .iter()
                    .any(|port| machine.ports().contains(port))
        };
        let Some(Machine { name, host, .. }) = self.machines.iter().find(shares_port) else {
            return Ok(());
        };
        let remedy = format!(
            "set --advertise to the address of this machine; if it replaces {name}, run `hearth cluster remove {name}` first"
        );
        Err(Error::conflict(
            format!("the address {host} is in use by the machine {name}"),
            remedy,
        ))
    }

    /// Removes a machine, unless etcd needs it for its quorum.
    pub(crate) fn remove(
        &mut self,
        name: &str,
        is_healthy: impl Fn(&Machine) -> bool,
    ) -> Result<(), Error> {
        if !self.machines.iter().any(|machine| machine.name == name) {
            let names: Vec<_> = self
                .machines
                .iter()
                .map(|machine| machine.name.as_str())
                .collect();
            return Err(Error::new(
                ErrorCode::NotFound,
                format!("the cluster has no machine {name:?}"),
                format!("expected one of {}", names.join(", ")),
            ));
        }
        self.reject_during_rotation()?;
        let others = self
            .with_role(EtcdRole::Voter)
            .filter(|machine| machine.name != name);
        let (healthy, down): (Vec<_>, Vec<_>) = others.partition(|machine| is_healthy(machine));
        if !self.is_etcd_shared && healthy.len() <= down.len() {
            return Err(match down.first() {
                Some(Machine { name: other, .. }) => Error::conflict(
                    format!("without {name}, etcd would lose its quorum, since {other} is down"),
                    format!("start {other}, or remove it first"),
                ),
                None => Error::conflict(
                    format!("{name} is the only voter of etcd"),
                    "wait until `hearth cluster machines` shows another one",
                ),
            });
        }
        self.machines.retain(|machine| machine.name != name);
        self.request_rotation();
        Ok(())
    }

    pub(crate) fn add_tls_names(&mut self, names: &[String]) {
        for name in names {
            if !self.tls_names.contains(name) {
                self.tls_names.push(name.clone());
            }
        }
    }

    /// Requests new credentials. Join tokens are revoked, because they contain the old CA's hash.
    pub(crate) fn request_rotation(&mut self) {
        self.tokens.clear();
        self.needs_rotation = true;
    }

    /// Starts the rotation to the credentials with this CA hash.
    pub(crate) fn begin_rotation(&mut self, authority: String, step: Step) {
        self.generation += 1;
        (self.authority, self.step, self.needs_rotation) = (authority, step, false);
    }

    /// Switches to a recovery's credentials, with a generation that supersedes the roster in the recovered data.
    pub(crate) fn begin_recovery(&mut self, authority: String) {
        self.generation += GENERATIONS_SKIPPED;
        self.request_rotation();
        self.begin_rotation(authority, Step::Switch);
    }

    fn reject_during_rotation(&self) -> Result<(), Error> {
        if self.is_rotating() {
            let remedy =
                "try again in a few seconds; `hearth cluster machines` shows when it has finished";
            return Err(Error::conflict(
                "the cluster is replacing its secret and its CA",
                remedy,
            ));
        }
        Ok(())
    }
}
