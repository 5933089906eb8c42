//! The state of an alert, as one target is told of it.

use protocol::api::{Finding, Severity};
use serde::Serialize;

/// A change of one alert. Its serialized form is the documented JSON format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Notification {
    /// Stays the same from the first notification to the resolution.
    pub(crate) id: String,
    pub(crate) status: Status,
    #[serde(flatten)]
    pub(crate) finding: Finding,
    pub(crate) started_at_ms: u64,
    pub(crate) resolved_at_ms: Option<u64>,
    pub(crate) flapping: bool,
    /// Whether this is the daily repetition of an open error.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) reminder: bool,
    /// Identifies the change for the tracker.
    #[serde(skip)]
    pub(crate) changed_at: u64,
    /// Whether the target has already been told of the problem.
    #[serde(skip)]
    pub(crate) is_known: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Status {
    Firing,
    Resolved,
    Test,
}

impl Notification {
    /// The notification that `hearth alert test` sends.
    pub(crate) fn sample(now_ms: u64) -> Self {
        Self {
            id: "test".to_owned(),
            status: Status::Test,
            finding: Finding {
                severity: Severity::Warning,
                check: crate::CHECK.to_owned(),
                node: None,
                space: None,
                subject: None,
                problem: "this is a sample from `hearth alert test`".to_owned(),
                remedy: "no action is needed".to_owned(),
                caused_by: None,
                silenced_until_ms: None,
            },
            started_at_ms: now_ms,
            resolved_at_ms: None,
            flapping: false,
            reminder: false,
            changed_at: 0,
            is_known: false,
        }
    }

    pub(crate) fn is_firing(&self) -> bool {
        self.status == Status::Firing
    }

    pub(crate) fn is_open_error(&self) -> bool {
        self.is_firing() && self.finding.severity == Severity::Error
    }
}
