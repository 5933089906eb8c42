//! The dead letters of all nodes.

use protocol::api::DeadLetter;
use protocol::{FunctionId, Space};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::MissingNode;

/// Selects the dead letters that meet all given conditions.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeadLetterFilter {
    /// Only these; at most 1,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ids: Option<Vec<String>>,
    /// Only those of this function.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub function: Option<FunctionId>,
    /// Only those with this error code.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// Only those that were given up at or before this time, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<u64>,
}

/// The dead letters that match a filter.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeadLetterSearch {
    /// How many match.
    pub total: usize,
    /// All of them by function and error code, the largest group first.
    pub reasons: Vec<DeadLetterReason>,
    /// The newest of them, newest first.
    pub dead_letters: Vec<DeadLetter>,
    /// The nodes whose dead letters could not be read.
    pub missing: Vec<MissingNode>,
}

/// The dead letters of one function with one error code.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeadLetterReason {
    /// The function's space.
    pub space: Space,
    /// The function.
    pub function_id: FunctionId,
    /// The error code.
    pub code: String,
    /// The message of one of them.
    pub message: String,
    /// How many there are.
    pub count: usize,
}

/// The result of redriving or deleting dead letters.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeadLettersChanged {
    /// How many were redriven or deleted.
    pub changed: usize,
    /// How many were left, after an error or at the time limit. Repeat the request for them.
    pub remaining: usize,
    /// The nodes that failed or did not answer.
    pub missing: Vec<MissingNode>,
}
