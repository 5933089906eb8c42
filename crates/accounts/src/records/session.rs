//! `sessions/<user>/<session>`: sessions, which the `sid` of a token names. A token is valid only while its session exists.

use serde::{Deserialize, Serialize};

use super::Millis;
use super::user::UserId;

/// The prefix of sessions.
pub const PREFIX: &str = "sessions/";

/// The stored form of a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Record {
    /// The hash of the only refresh token that is valid now.
    pub(crate) refresh_hash: String,
    pub(crate) expires_at_ms: Millis,
    pub(crate) created_at_ms: Millis,
    #[serde(flatten)]
    pub(crate) limits: SessionLimits,
}

/// Hard deadlines that refreshing cannot extend. An ordinary password login has none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SessionLimits {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ends_at_ms: Option<Millis>,
    /// The latest expiry for API keys created in this session.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) keys_end_at_ms: Option<Millis>,
}

/// The key of a session's record.
pub(crate) fn record_key(user: &UserId, id: &str) -> String {
    format!("{PREFIX}{user}/{id}")
}

/// The prefix of a user's sessions.
pub(crate) fn prefix_of(user: &UserId) -> String {
    format!("{PREFIX}{user}/")
}
