//! The URLs that receive alerts and heartbeats.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::AlertTargetName;

/// What the cluster sends to a URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum AlertFormat {
    /// Alerts as a JSON document.
    Json,
    /// Alerts as a message for a Slack-compatible incoming webhook.
    Slack,
    /// No alerts, but a `GET` request every minute.
    Heartbeat,
}

impl AlertFormat {
    /// The name used in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Json => "json",
            Self::Slack => "slack",
            Self::Heartbeat => "heartbeat",
        }
    }
}

/// The stored record of an alert target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AlertTarget {
    pub name: AlertTargetName,
    pub format: AlertFormat,
    /// A random value that distinguishes the target from an earlier one with the same name.
    pub version: String,
    /// The sealed URL, in base64.
    pub sealed: String,
    pub created_at_ms: u64,
}

impl AlertTarget {
    /// The key prefix of all targets in the store.
    pub const PREFIX: &'static str = "alerts/";

    /// The store key of the target with this name.
    pub fn key_of(name: &AlertTargetName) -> String {
        format!("{}{name}", Self::PREFIX)
    }
}

/// The body of `POST /v1/cluster/alerts`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NewAlertTarget {
    /// An `http` or `https` URL. It is stored encrypted and never returned.
    pub url: String,
    /// Defaults to the name of the format, followed by a number if that name is taken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<AlertTargetName>,
    /// Defaults to `slack` for a URL at `hooks.slack.com`, and to `json` otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<AlertFormat>,
}

impl fmt::Debug for NewAlertTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NewAlertTarget")
            .field("name", &self.name)
            .field("format", &self.format)
            .finish_non_exhaustive()
    }
}

/// An alert target, with the result of the last request to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct AlertTargetStatus {
    /// Identifies the target in commands and findings.
    pub name: AlertTargetName,
    /// What the target receives.
    pub format: AlertFormat,
    /// When the target was added, in milliseconds since 1970.
    pub created_at_ms: u64,
    /// When the last request finished; null if there was none.
    pub last_attempt_at_ms: Option<u64>,
    /// Why the last request failed; null if it succeeded.
    pub error: Option<String>,
}

/// The response to `GET /v1/cluster/alerts`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AlertTargetList {
    /// The targets, sorted by name.
    pub targets: Vec<AlertTargetStatus>,
}
