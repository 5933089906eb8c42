//! The response to a restart of a function or an application.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::FunctionId;

/// The functions whose instances were replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Restarted {
    /// The functions, by ID.
    pub functions: Vec<RestartedFunction>,
}

/// A function whose instances were replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RestartedFunction {
    /// The function's ID.
    pub function_id: FunctionId,
    /// How many instances were replaced, which is 0 if none was running. Instances of superseded releases do not count.
    pub instances: u32,
}
