//! Request and response bodies for checking a function, either as it is stored or during a deploy.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use crate::application::VersionCheck;
use crate::{ExecutionId, Function};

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

/// A record, and the check that it must pass.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DeployFunction {
    /// The function's record.
    #[schema(value_type = Function)]
    pub function: Value,
    /// The check.
    pub check: VersionCheck,
}

/// A record that was stored, and the result of its check.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct FunctionDeployed {
    /// The record as it was stored.
    pub function: Function,
    /// The result of the check.
    pub check: CheckResult,
}

/// The result of a deploy's check.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct CheckResult {
    /// How long the start and the check took together.
    #[serde(default)]
    pub duration_ms: u64,
    /// The node that ran the call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The HTTP status of the response to a `health` or `responds` check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// The result of an `invoke` check. A response that is not JSON becomes a string.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Value>)]
    pub result: Option<Box<RawValue>>,
    /// The execution that checked a durable function.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub execution: Option<ExecutionId>,
    /// Why the check failed, for a record that had to be stored first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}
