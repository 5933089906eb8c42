//! The machines and join tokens of a cluster created with `hearth cluster init`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The prefix of a join token, which is followed by the token's ID, `-` and the remainder.
pub const JOIN_TOKEN_PREFIX: &str = "hearth1-";

/// The machines of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Machines {
    /// The name of the responding machine.
    pub node: String,
    /// Whether the store is an external etcd that the cluster does not manage.
    pub is_etcd_shared: bool,
    /// Whether the cluster is rotating its secret and its CA after a removal or recovery.
    pub is_rotating: bool,
    /// The machines, in the order in which they joined.
    pub machines: Vec<MachineState>,
}

/// One machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct MachineState {
    /// The name of the machine's node.
    pub name: String,
    /// The host at which other machines reach this one.
    pub host: String,
    /// The machine's role in etcd.
    pub role: EtcdRole,
    /// Whether the machine's node responds.
    pub is_up: bool,
    /// Whether the node can read from etcd, and its own etcd member, if any, is part of the quorum.
    pub is_healthy: bool,
}

/// A machine's role in the cluster's etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum EtcdRole {
    /// The machine runs no etcd member.
    Client,
    /// The machine's member is replicating the data, and then becomes a voter.
    Learner,
    /// The machine's member counts towards the quorum.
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
    /// Describes how many machine failures etcd can tolerate. `None` for an external etcd.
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
                "an etcd voter is down, and etcd cannot tolerate another failure: start it, or run `hearth cluster remove NODE`",
            ),
        }
    }
}

/// Describes how many failures an etcd with this many machines can tolerate.
pub fn etcd_resilience(machines: usize) -> &'static str {
    match machines {
        0 | 1 => "One machine cannot tolerate a failure. Use three for high availability.",
        2 => "Two machines cannot tolerate a failure: etcd stops when either fails. Join a third.",
        _ => "Three machines vote in etcd, so the cluster survives the loss of one.",
    }
}

/// A token with which machines join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct JoinToken {
    /// The token's ID, which is not secret.
    pub id: String,
    /// When the token expires, in milliseconds since 1970.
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
    /// The CA certificate, in PEM format.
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

/// The result of `hearth cluster init`, `join` or `recover` on a machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MachineSetup {
    /// The name of the machine's node.
    pub node: String,
    /// Whether a service or the user already runs the node.
    pub is_running: bool,
    /// The path of the node's settings file.
    pub settings_file: String,
    /// The path of the CA certificate; empty for a restored single node.
    pub ca_file: String,
    /// The CA certificate's hash, in the format of [`ClusterAuthority`].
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
