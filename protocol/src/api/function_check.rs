//! Request and response bodies for checking a function with a `GET` request or a start.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The `GET` request to send to the function.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CheckFunction {
    /// The request path, with an optional query. Without it, the node only starts an instance, and does not call it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
}

/// The result of checking a function.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FunctionChecked {
    /// The HTTP status of the function's response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// Why there was no response, or no instance started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
