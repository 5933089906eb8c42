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
    /// Matches only these IDs; at most 1,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ids: Option<Vec<String>>,
    /// Matches only this function's dead letters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub function: Option<FunctionId>,
    /// Matches only this error code.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// Matches only deliveries that became dead letters at or before this time, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until_ms: Option<u64>,
}

/// The dead letters that match a filter.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeadLetterSearch {
    /// The number of matching dead letters.
    pub total: usize,
    /// The matches grouped by function and error code, largest group first.
    pub reasons: Vec<DeadLetterReason>,
    /// The most recent matches, newest first.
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
    /// A sample error message from the group.
    pub message: String,
    /// The number of dead letters in the group.
    pub count: usize,
}

/// The result of redriving or deleting dead letters.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeadLettersChanged {
    /// The number of dead letters that were redriven or deleted.
    pub changed: usize,
    /// The number left unprocessed after an error or timeout. Repeat the request to process them.
    pub remaining: usize,
    /// The nodes that failed or did not respond.
    pub missing: Vec<MissingNode>,
}
