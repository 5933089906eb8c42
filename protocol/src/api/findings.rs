//! Results of the cluster checks behind `hearth doctor`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The response to `GET /v1/cluster/findings`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Findings {
    /// The names of the checks that ran. Those without a finding have passed.
    pub checks: Vec<String>,
    /// The problems, errors first.
    pub findings: Vec<Finding>,
}

/// A problem of a node or of the cluster, with its remedy.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Finding {
    /// How urgent the problem is.
    pub severity: Severity,
    /// The name of the check, such as `disk`.
    pub check: String,
    /// The node that has the problem; null if it concerns the cluster, or every node.
    pub node: Option<String>,
    /// The space that has the problem; absent if it concerns a node or the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub space: Option<String>,
    /// What has the problem, such as `function/db`. Unlike the text, it stays the same while the problem lasts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// What is wrong.
    pub problem: String,
    /// The command or setting that fixes the problem.
    pub remedy: String,
    /// The dead or drained node that causes the problem. Chat messages group the findings of one such node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub caused_by: Option<String>,
    /// When the silence that mutes this finding's alert expires, in milliseconds since 1970; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silenced_until_ms: Option<u64>,
}

/// How urgent a finding is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Something has failed, or is about to.
    Error,
    /// The cluster works, but is at risk.
    Warning,
}

impl Severity {
    /// The name used in JSON and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warning => "warning",
        }
    }
}
