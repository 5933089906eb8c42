//! Bodies of `/api/v1/functions`.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::id::FunctionId;

/// The response to `POST /api/v1/functions`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct FunctionCreated {
    /// A confirmation.
    pub message: String,
    /// The id of the function.
    pub function_id: FunctionId,
}

/// One item in the response to `GET /api/v1/functions/me`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OwnedFunction {
    /// The id of the function.
    pub id: FunctionId,
    /// The function's container image, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
}

/// The response to `GET /api/v1/functions/{id}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct OwnedFunctionDetail {
    /// The id of the function.
    pub function_id: FunctionId,
    /// The function's container image, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
}

/// The response to `DELETE /api/v1/functions/{id}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FunctionDeleted {
    /// A confirmation.
    pub message: String,
}
