//! The exit status of a run whose entire output is the response.

use serde::{Deserialize, Serialize};

/// The exit status of a run whose entire output is the response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunExit {
    /// Whether the run succeeded.
    pub outcome: Outcome,
    /// The exit code, if the process exited by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i64>,
    /// Why the run did not succeed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// The number of bytes truncated from the end of the output to fit the response size limit.
    #[serde(default)]
    pub cut_bytes: u64,
}

/// Whether a run succeeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The process exited with code 0.
    Ok,
    /// The process exited with another code.
    Failed,
    /// The process exceeded its time limit and was stopped.
    Timeout,
}

impl Outcome {
    /// The value of the `x-hearth-outcome` header.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Failed => "failed",
            Self::Timeout => "timeout",
        }
    }
}
