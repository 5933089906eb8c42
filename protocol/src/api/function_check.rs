//! Bodies of the check of a function with `GET`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The request that a function is to get.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CheckFunction {
    /// Its path, with a query if it has one.
    pub path: String,
}

/// What the function answered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FunctionChecked {
    /// The status of its answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// Why there was no answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
