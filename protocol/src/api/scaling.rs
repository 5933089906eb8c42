//! The report on how a function is scaled. States and actions are text, so that nodes can pass on those of later versions.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::id::{FunctionId, Space};
use crate::version::Version;

/// `GET /v1/spaces/{space}/functions/{id}/scaling`.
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
    /// `scaling.idleSeconds`; absent when instances are kept by demand.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_seconds: Option<u64>,
    /// The effective `scaling.freeze`.
    pub freeze: bool,
    /// The function's `placement`, if no live node has all its labels; otherwise absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unsatisfied_placement: Option<BTreeMap<String, String>>,
    /// The nodes, by name.
    pub nodes: Vec<NodeScaling>,
}

/// How one node scales a function and its versions.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeScaling {
    /// The name of the node.
    pub node: String,
    /// Why the node gave no report; its lists are empty then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// What the node expects, for each version that it has run.
    pub expected: Vec<ScalingForecast>,
    /// The instances on the node.
    pub instances: Vec<ScalingInstance>,
    /// The copies of a worker that start, run or stop on the node; absent without any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copies: Option<u32>,
    /// The last decisions, oldest first.
    pub decisions: Vec<ScalingDecision>,
}

/// The calls that a node expects.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScalingForecast {
    /// The published version; absent for the record that can still be changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
    /// The instances that the demand justifies. `min`, `max` and `idleSeconds` take precedence.
    pub instances: u32,
    /// Why that many.
    pub reason: String,
    /// When the next of regular calls is due, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_call_at_ms: Option<u64>,
}

/// An instance of a function.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScalingInstance {
    /// Its id.
    pub id: String,
    /// The published version; absent for the record that can still be changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
    /// `busy`, `idle`, `freezing`, `frozen`, `unhealthy` or `stopping`.
    pub state: String,
    /// Milliseconds since its last invocation ended; 0 while it is busy.
    pub idle_ms: u64,
    /// Its share of `executor.memory_max`, in MiB.
    pub memory_mb: u64,
    /// Whether it is frozen and has given memory back.
    pub reclaimed: bool,
}

/// What a node did with an instance, and why.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScalingDecision {
    /// When, in milliseconds since 1970.
    pub at_ms: u64,
    /// `start`, `adopt`, `freeze`, `thaw`, `reclaim`, `stop`, or `fail` for a failed start, freeze or thaw.
    pub action: String,
    /// The instance; absent for a start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<String>,
    /// The published version; absent for the record that can still be changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
    /// Why.
    pub reason: String,
}
