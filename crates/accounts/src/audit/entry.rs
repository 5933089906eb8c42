//! `audit/<space>/<inverted id>`: one mutating request. The ID's bits are inverted so that the newest entry sorts
//! first.

use std::collections::BTreeMap;

use protocol::Space;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::UserId;

pub(super) const PREFIX: &str = "audit/";

/// Replaces the space in the keys of admin-only entries.
const ADMINS_ONLY: &str = "*";

/// The number of bits below the timestamp in an ID.
const ID_TIME_SHIFT: u32 = 80;

/// A request that changed something, or tried to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct AuditEntry {
    /// The entry's ID.
    pub id: String,
    /// When the request ended, in milliseconds since 1970.
    pub at_ms: u64,
    /// The sender of the request.
    pub actor: AuditActor,
    /// The client's IP address.
    pub address: String,
    /// The node that received the request.
    pub node: String,
    /// The HTTP method.
    pub method: String,
    /// The request path, including query parameters that select records.
    pub path: String,
    /// The affected space.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub space: Option<Space>,
    /// The record that a `POST` returned. Other requests name their record in `path`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The response status. Absent if the client disconnected first, in which case the change may still have happened.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// A readable name for the target, such as a user's email or a key's name, when `path` and `name` contain only an
    /// ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// The requested values, such as `role`, and any `error`. Never contains passwords or secret values.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub details: BTreeMap<String, String>,
    /// The request's outcome, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<AuditOutcome>,
}

/// How a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub enum AuditOutcome {
    /// The request took effect.
    Succeeded,
    /// There was nothing to remove.
    Unchanged,
    /// The work has started. A release's entry changes to `succeeded` or `failed` when the release finishes.
    Accepted,
    /// The request was forbidden or invalid.
    Refused,
    /// The node or the work failed.
    Failed,
}

impl AuditOutcome {
    pub(super) fn of_status(status: u16) -> Self {
        match status {
            202 => Self::Accepted,
            400..=499 => Self::Refused,
            500.. => Self::Failed,
            _ => Self::Succeeded,
        }
    }
}

/// The sender of a request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct AuditActor {
    /// The kind of credential used.
    pub kind: ActorKind,
    /// The user's ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user_id: Option<UserId>,
    /// The user's email.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub email: Option<String>,
    /// The name and login that the user's identity provider reported. Users can often choose them, so they prove nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// The key's ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_id: Option<String>,
    /// The key's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_name: Option<String>,
}

/// The credential of a request.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "camelCase")]
pub enum ActorKind {
    /// No credential: the endpoint is public, or authentication is off.
    #[default]
    Anonymous,
    /// The token of a user's session.
    Session,
    /// An API key or an access key.
    Key,
    /// The administrator's token.
    AdminToken,
    /// The token of a function's instance.
    Function,
    /// The token of a CI job.
    Ci,
}

/// One actor's entries in one space, which compete only with each other when the log is full. Rejected requests and
/// logins have separate shares, so that they cannot evict changes.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Share {
    prefix: String,
    kind: ActorKind,
    user: Option<UserId>,
    is_refused: bool,
    is_login: bool,
}

impl AuditEntry {
    /// The share of the entry with this key.
    pub(super) fn share(&self, key: &str) -> Share {
        let prefix = key.rsplit_once('/').map_or(key, |(prefix, _)| prefix);
        Share {
            prefix: prefix.to_owned(),
            kind: self.actor.kind,
            user: self.actor.user_id.clone(),
            is_refused: matches!(self.status, Some(400..=499)),
            is_login: self.path.starts_with("/api/v1/oidc/")
                || self.path.starts_with("/api/v1/users/login"),
        }
    }
}

/// The key prefix of a space's entries, or of admin-only entries for `None`.
pub(super) fn prefix_of(space: Option<&Space>) -> String {
    format!("{PREFIX}{}/", space.map_or(ADMINS_ONLY, Space::as_str))
}

pub(super) fn record_key(space: Option<&Space>, id: u128) -> String {
    key_in(&prefix_of(space), id)
}

/// The key of an ID under a prefix from [`prefix_of`].
pub(super) fn key_in(prefix: &str, id: u128) -> String {
    format!("{prefix}{:032x}", !id)
}

/// The id in a key.
pub(super) fn id_of(key: &str) -> Option<u128> {
    let (_, inverted) = key.rsplit_once('/')?;
    u128::from_str_radix(inverted, 16).ok().map(|id| !id)
}

/// Generates a UUIDv7, which starts with a timestamp and is monotonic within a process.
pub(super) fn new_id() -> u128 {
    uuid::Uuid::now_v7().as_u128()
}

pub(super) fn time_of(id: u128) -> u64 {
    u64::try_from(id >> ID_TIME_SHIFT).expect("48 bits are left")
}

/// The smallest id of a millisecond.
pub(super) fn first_id_at(at_ms: u64) -> u128 {
    u128::from(at_ms).saturating_mul(1 << ID_TIME_SHIFT)
}
