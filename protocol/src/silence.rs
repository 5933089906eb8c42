//! Silences, which mute alerts for a limited time.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::api::Finding;
use crate::{SilenceId, Space};

/// The longest duration of a silence: seven days.
pub const SILENCE_SECONDS_MAX: u64 = 7 * 24 * 60 * 60;

/// Selects alerts. An alert must meet all the conditions that are given.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AlertSelector {
    /// The ID of one alert.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alert: Option<String>,
    /// The name of a check, such as `disk`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<String>,
    /// The node that has the problem, or that causes it by being dead or drained.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The space that has the problem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub space: Option<Space>,
}

impl AlertSelector {
    /// Whether the alert with this ID and finding is selected.
    pub fn matches(&self, id: &str, finding: &Finding) -> bool {
        let is_about = |node: &String| {
            [finding.node.as_ref(), finding.caused_by.as_ref()].contains(&Some(node))
        };
        let is_in = |space: &Space| finding.space.as_deref() == Some(space.as_str());
        self.alert.as_ref().is_none_or(|alert| alert == id)
            && self
                .check
                .as_ref()
                .is_none_or(|check| *check == finding.check)
            && self.node.as_ref().is_none_or(is_about)
            && self.space.as_ref().is_none_or(is_in)
    }
}

impl fmt::Display for AlertSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let conditions = [
            ("alert", self.alert.as_deref()),
            ("check", self.check.as_deref()),
            ("node", self.node.as_deref()),
            ("space", self.space.as_ref().map(Space::as_str)),
        ];
        let given = conditions
            .into_iter()
            .filter_map(|(name, value)| Some(format!("{name} {}", value?)));
        f.write_str(&Vec::from_iter(given).join(", "))
    }
}

/// A silence, as it is stored and listed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Silence {
    /// Identifies the silence.
    pub id: SilenceId,
    /// The alerts that it mutes.
    pub selector: AlertSelector,
    /// Why it was added.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Who added it.
    pub created_by: String,
    /// When it expires, in milliseconds since 1970.
    pub expires_at_ms: u64,
}

impl Silence {
    /// The key prefix of all silences in the store. They concern the incidents of one cluster, so exports omit them.
    pub const PREFIX: &'static str = "alert-silences/";

    /// The store key of the silence with this ID.
    pub fn key_of(id: &SilenceId) -> String {
        format!("{}{id}", Self::PREFIX)
    }

    /// Whether the silence has not expired yet.
    pub fn is_active(&self, now_ms: u64) -> bool {
        now_ms < self.expires_at_ms
    }
}

/// The body of `POST /v1/cluster/silences`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct NewSilence {
    /// The alerts to mute. It needs at least one condition.
    pub selector: AlertSelector,
    /// How long the silence lasts: from 1 to 604800 (seven days).
    pub duration_seconds: u64,
    /// A note for other admins, of at most 200 characters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The response to `POST /v1/cluster/silences`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AddedSilence {
    /// The new silence.
    #[serde(flatten)]
    pub silence: Silence,
    /// The number of current findings that it mutes.
    pub findings: usize,
}

/// The response to `GET /v1/cluster/silences`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SilenceList {
    /// The silences that have not expired, sorted by their expiry.
    pub silences: Vec<Silence>,
}
