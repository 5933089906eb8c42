//! The URLs that receive alerts and heartbeats.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;
use utoipa::ToSchema;

use crate::api::{Finding, Severity};
use crate::{AlertTargetName, Space};

/// What the cluster sends to a URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema, IntoStaticStr)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "kebab-case")]
pub enum AlertFormat {
    /// Alerts as a JSON document.
    Json,
    /// Alerts as a message for a Slack-compatible incoming webhook.
    Slack,
    /// Alerts as a message for a Discord webhook.
    Discord,
    /// Alerts as a message for a Google Chat webhook.
    #[serde(rename = "google-chat")]
    GoogleChat,
    /// Alerts as an Adaptive Card for a Microsoft Teams workflow.
    Teams,
    /// Alerts as a notification for an ntfy topic.
    Ntfy,
    /// No alerts, but a `GET` request every minute.
    Heartbeat,
}

impl AlertFormat {
    /// The name used in JSON.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Selects the alerts that a target receives. The default selects all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AlertFilter {
    /// The lowest severity that the target receives. Defaults to `warning`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub severity: Option<Severity>,
    /// If there are any, the target receives only the alerts of these spaces, and none about nodes or the cluster.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub spaces: BTreeSet<Space>,
}

impl AlertFilter {
    /// Whether the filter has no conditions.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether the target receives the alert of this finding.
    pub fn matches(&self, finding: &Finding) -> bool {
        let is_own = |space: &Space| finding.space.as_deref() == Some(space.as_str());
        let is_severe =
            self.severity != Some(Severity::Error) || finding.severity == Severity::Error;
        is_severe && (self.spaces.is_empty() || self.spaces.iter().any(is_own))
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
    #[serde(default, skip_serializing_if = "AlertFilter::is_empty")]
    pub filter: AlertFilter,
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
    /// Defaults to the format of the service if the URL's host is a known one, and to `json` otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<AlertFormat>,
    /// Limits the alerts that the target receives. A heartbeat cannot have one.
    #[serde(default, skip_serializing_if = "AlertFilter::is_empty")]
    pub filter: AlertFilter,
}

impl fmt::Debug for NewAlertTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NewAlertTarget")
            .field("name", &self.name)
            .field("format", &self.format)
            .field("filter", &self.filter)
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
    /// Which alerts the target receives; absent if it receives all.
    #[serde(default, skip_serializing_if = "AlertFilter::is_empty")]
    pub filter: AlertFilter,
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
