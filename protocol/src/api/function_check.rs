//! Request and response bodies for checking a function with a `GET` request.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The `GET` request to send to the function.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CheckFunction {
    /// The request path, with an optional query.
    pub path: String,
}

/// The result of checking a function.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FunctionChecked {
    /// The HTTP status of the function's response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// Why there was no response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
