//! `signing/<number>`: the keys that sign tokens, the private half sealed with the cluster's data key.

use serde::{Deserialize, Serialize};

use super::Millis;

/// The prefix of signing keys.
pub const PREFIX: &str = "signing/";

/// The stored form of a signing key.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Record {
    /// The Ed25519 public key, base64url-encoded.
    pub(crate) public: String,
    /// The sealed seed, base64url.
    pub(crate) sealed: String,
    /// When the key starts signing. Every node has replicated it by then.
    pub(crate) active_from_ms: Millis,
    /// The time by which all tokens signed with this key have expired. `None` until the key has a successor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) retires_at_ms: Option<Millis>,
}

/// The key of a signing key's record.
pub(crate) fn record_key(number: u64) -> String {
    format!("{PREFIX}{number}")
}
