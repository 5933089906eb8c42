//! A function's autoscaling report. States and actions are strings, so that nodes can relay values added by later
//! versions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::id::{FunctionId, Space};
use crate::version::Version;

/// The response to `GET /v1/spaces/{space}/functions/{id}/scaling`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct FunctionScaling {
    /// The function's space.
    pub space: Space,
    /// The function.
    pub function_id: FunctionId,
    /// The effective `scaling.min`.
    pub min: u32,
    /// The effective `scaling.max`.
    pub max: u32,
    /// The value of `scaling.idleSeconds`. Absent if demand decides how long idle instances are kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_seconds: Option<u64>,
    /// The effective `scaling.freeze`.
    pub freeze: bool,
    /// The effective `scaling.sleep`.
    #[serde(default)]
    pub sleep: bool,
    /// The function's `placement`, if no live node has all its labels; otherwise absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unsatisfied_placement: Option<BTreeMap<String, String>>,
    /// The report of each node, sorted by name.
    pub nodes: Vec<NodeScaling>,
}

/// How one node scales a function and its versions.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeScaling {
    /// The name of the node.
    pub node: String,
    /// Why the node did not report. If set, the lists are empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The node's demand forecast for each version that it has run.
    pub expected: Vec<ScalingForecast>,
    /// The instances on the node.
    pub instances: Vec<ScalingInstance>,
    /// The number of a worker's replicas that are starting, running or stopping on the node. Absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copies: Option<u32>,
    /// The number of calls and jobs that wait for a slot on the node. Absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<usize>,
    /// The last decisions, oldest first.
    pub decisions: Vec<ScalingDecision>,
}

/// A node's demand forecast for one version.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScalingForecast {
    /// The published version. Absent for `$LATEST`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
    /// The number of instances that demand justifies. `min`, `max` and `idleSeconds` take precedence.
    pub instances: u32,
    /// The reason for the number of instances.
    pub reason: String,
    /// When the next call is expected if calls are periodic, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_call_at_ms: Option<u64>,
}

/// An instance of a function.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScalingInstance {
    /// The instance ID.
    pub id: String,
    /// The published version. Absent for `$LATEST`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
    /// `busy`, `idle`, `freezing`, `frozen`, `sleeping`, `unhealthy` or `stopping`.
    pub state: String,
    /// Milliseconds since the last invocation finished; 0 while the instance is busy.
    pub idle_ms: u64,
    /// The instance's share of `executor.memory_max`, in MiB.
    pub memory_mb: u64,
    /// Whether the instance is frozen and its memory was reclaimed.
    pub reclaimed: bool,
}

/// What a node did with an instance, and why.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScalingDecision {
    /// When the decision was made, in milliseconds since 1970.
    pub at_ms: u64,
    /// `start`, `adopt`, `freeze`, `sleep`, `thaw`, `reclaim`, `stop`, or `fail` for a failed start, freeze or thaw.
    pub action: String,
    /// The instance; absent for a start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<String>,
    /// The published version. Absent for `$LATEST`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
    /// The reason for the decision.
    pub reason: String,
}
