//! The machines of a cluster that `hearth cluster init` made, and the tokens with which more join.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What a join token begins with. Its ID, `-` and the rest follow.
pub const JOIN_TOKEN_PREFIX: &str = "hearth1-";

/// The machines of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Machines {
    /// The name of the machine that answers.
    pub node: String,
    /// Whether the store is an etcd that the cluster does not run.
    pub is_etcd_shared: bool,
    /// Whether the cluster is replacing its secret and its authority, after a removal or a recovery.
    pub is_rotating: bool,
    /// The machines, in the order in which they joined.
    pub machines: Vec<MachineState>,
}

/// One machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct MachineState {
    /// The name of its node.
    pub name: String,
    /// The host at which other machines reach it.
    pub host: String,
    /// Its part in etcd.
    pub role: EtcdRole,
    /// Whether its node answers.
    pub is_up: bool,
    /// Whether its node reads from etcd, and its own member is part of the quorum if it has one.
    pub is_healthy: bool,
}

/// A machine's part in the cluster's etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum EtcdRole {
    /// It runs no member.
    Client,
    /// Its member copies the data, and then becomes a voter.
    Learner,
    /// Its member counts for the quorum.
    Voter,
}

impl EtcdRole {
    /// The role as the API names it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Learner => "learner",
            Self::Voter => "voter",
        }
    }
}

impl Machines {
    /// Says how many machines etcd can lose. `None` for a shared etcd.
    pub fn resilience(&self) -> Option<&'static str> {
        let voters = self
            .machines
            .iter()
            .filter(|machine| machine.role == EtcdRole::Voter);
        let healthy = voters.clone().filter(|machine| machine.is_healthy).count();
        match (voters.count(), healthy) {
            _ if self.is_etcd_shared => None,
            (_, 0) => Some(
                "etcd has no quorum: start the machines that are down, or run `hearth cluster recover` on one that is left",
            ),
            (all, healthy) if all == healthy => Some(etcd_resilience(all)),
            _ => Some(
                "a voter of etcd is down, and the others survive no further loss: start it, or run `hearth cluster remove NODE`",
            ),
        }
    }
}

/// Says how many machines an etcd can lose that has this many.
pub fn etcd_resilience(machines: usize) -> &'static str {
    match machines {
        0 | 1 => "One machine survives no loss. Three survive the loss of one.",
        2 => "Two machines survive no loss: etcd stops when either fails. Join a third.",
        _ => "Three machines vote in etcd, so the cluster survives the loss of one.",
    }
}

/// A token with which machines join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct JoinToken {
    /// Its ID, which is no secret.
    pub id: String,
    /// When it expires, in milliseconds since 1970.
    pub expires_at: u64,
    /// The token. Only the response that creates it has this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
}

/// The join tokens that have not expired.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JoinTokens {
    /// The tokens, oldest first.
    pub tokens: Vec<JoinToken>,
}

/// The certificate authority of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClusterAuthority {
    /// Its certificate, in PEM format.
    pub certificate: String,
    /// `sha256:` and the SHA-256 of the certificate in DER format, in hexadecimal.
    pub hash: String,
}

/// The token with all permissions that every node accepts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AdminToken {
    /// The token. The cluster keeps only its hash.
    pub token: String,
}

/// What `hearth cluster init`, `join` or `recover` has made of a machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MachineSetup {
    /// The name of its node.
    pub node: String,
    /// Whether a service or the user already runs the node.
    pub is_running: bool,
    /// The settings of the node.
    pub settings_file: String,
    /// The certificate of the authority; empty for a restored single node.
    pub ca_file: String,
    /// Its hash, as [`ClusterAuthority`] has it.
    pub ca_hash: String,
    /// The URL of the config API.
    pub api: String,
    /// The file with the admin token, after `init`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admin_token_file: Option<String>,
    /// A join token, after `init`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub join_token: Option<String>,
    /// What else the user should know.
    pub notes: Vec<String>,
}
