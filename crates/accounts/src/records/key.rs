//! `keys/<user>/<key>`: API keys.

use std::collections::BTreeSet;

use protocol::Space;
use serde::{Deserialize, Serialize};

use super::Millis;
use super::user::UserId;
use crate::Scope;
use crate::secrets::AccessKeyId;

/// The prefix of keys.
pub const PREFIX: &str = "keys/";

/// A new API key.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct NewKey {
    /// The name of the key: 1 to 100 characters.
    pub name: String,
    /// What the key may do: at least one scope.
    pub scopes: BTreeSet<Scope>,
    /// The only spaces in which the key works. Without this field, it works in all spaces of its user.
    #[serde(default)]
    pub spaces: Option<BTreeSet<Space>>,
    /// The lifetime of the key in seconds. Without this field, it does not expire.
    #[serde(default)]
    pub expires_in_seconds: Option<u64>,
    /// Whether to create an access key for AWS clients: an ID and a secret that sign AWS Lambda API requests. Requests
    /// use the single space in `spaces`, or the user's own space by default.
    #[serde(default)]
    pub aws: bool,
}

/// An API key as its user sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, utoipa::ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Key {
    /// The key's ID.
    pub id: String,
    /// The name of the key.
    pub name: String,
    /// What the key may do.
    pub scopes: BTreeSet<Scope>,
    /// The only spaces in which the key works; all spaces of its user without this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spaces: Option<BTreeSet<Space>>,
    /// When the key was created, in milliseconds since 1970.
    pub created_at_ms: Millis,
    /// When the key expires, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<Millis>,
    /// The access key id for AWS clients, if it is an access key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access_key_id: Option<String>,
}

/// The stored form of an API key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Record {
    pub(crate) name: String,
    /// The hash of the secret. Empty for an access key, so that no bearer token can match it.
    pub(crate) hash: String,
    pub(crate) scopes: BTreeSet<Scope>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) spaces: Option<BTreeSet<Space>>,
    pub(crate) created_at_ms: Millis,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) expires_at_ms: Option<Millis>,
    /// Whether it is an access key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) aws: bool,
    /// The secret of an access key imported from a cluster with another data key, sealed and base64url-encoded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) sealed_secret: Option<String>,
}

impl Record {
    /// The key as its user sees it.
    pub(crate) fn public(self, user: &UserId, id: &str) -> Key {
        Key {
            access_key_id: self.aws.then(|| AccessKeyId::text(user, id)),
            id: id.to_owned(),
            name: self.name,
            scopes: self.scopes,
            spaces: self.spaces,
            created_at_ms: self.created_at_ms,
            expires_at_ms: self.expires_at_ms,
        }
    }
}

/// The store key of an API key.
pub(crate) fn record_key(user: &UserId, id: &str) -> String {
    format!("{PREFIX}{user}/{id}")
}

/// The prefix of a user's keys.
pub(crate) fn prefix_of(user: &UserId) -> String {
    format!("{PREFIX}{user}/")
}

/// The purpose for which the secret of an access key is derived from the data key.
pub(crate) fn secret_purpose(user: &UserId, id: &str) -> String {
    format!("access key/{user}/{id}")
}
