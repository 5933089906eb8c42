//! Calls, instances and queues: now, and over time.

use std::collections::BTreeMap;

use protocol::api::NodeProcessors;
use protocol::{Function, FunctionId, Space, Version};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::MissingNode;

/// The current activity of the cluster, a space or a function. Rates cover the last 10 to 15 seconds.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Activity {
    /// When it was measured, in milliseconds since 1970.
    pub at_ms: u64,
    /// The combined rates of all calls.
    pub rates: CallRates,
    /// The functions with instances, queued work, or calls within the last hour.
    pub functions: Vec<FunctionActivity>,
    /// The nodes; empty for a space.
    pub nodes: Vec<NodeActivity>,
    /// The number of dead letters; absent for a space.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_letters: Option<usize>,
    /// The nodes that did not report.
    pub missing: Vec<MissingNode>,
    /// The nodes whose counts of the last hour are incomplete, for example after a crash. Current rates are not affected.
    pub gaps: Vec<MissingNode>,
}

/// Call rates and latencies over a period.
#[derive(Debug, Clone, Default, PartialEq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct CallRates {
    /// Calls per second, including failed calls.
    pub calls_per_second: f64,
    /// Calls per second that failed, were rejected, or returned a status of 500 or higher.
    pub errors_per_second: f64,
    /// The median duration, estimated from buckets; absent without calls.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub p50_ms: Option<f64>,
    /// The 99th percentile of the duration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub p99_ms: Option<f64>,
}

/// The activity of a function, across all its versions.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct FunctionActivity {
    /// The function's space.
    pub space: Space,
    /// The function.
    pub function_id: FunctionId,
    /// The current call rates.
    pub rates: CallRates,
    /// The number of calls in the last hour.
    pub calls_last_hour: u64,
    /// The number of failed calls in the last hour.
    pub errors_last_hour: u64,
    /// The number of workflows that failed or timed out in the last hour. Their individual calls may have succeeded.
    pub failed_workflows_last_hour: u64,
    /// Where the function runs, by node name.
    pub nodes: BTreeMap<String, Placement>,
    /// Whether the function's background work is paused.
    pub paused: bool,
    /// Whether a node fails to start the instances that `scaling.min` requires.
    pub cannot_start: bool,
    /// The synchronous calls and requests that are waiting for a slot.
    pub waiting_calls: usize,
    /// The limits of the version in service; absent if the function runs elsewhere, as a webhook does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limits: Option<FunctionLimits>,
    /// The queued events and invocations; absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<QueueDepth>,
    /// The CPU and memory that its instances use on all nodes; absent if none was measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usage: Option<ResourceUsage>,
}

/// The limits that decide how much work a function can do.
#[derive(Debug, Clone, Copy, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct FunctionLimits {
    /// The CPU cores of each instance; absent for a process, whose CPU use is not limited.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpus: Option<f64>,
    /// The memory of each instance, in MiB.
    pub memory_mb: u32,
    /// The slots of each instance.
    pub concurrency: u32,
    /// The effective `scaling.max`.
    pub instances_max: u32,
}

impl FunctionLimits {
    /// The limits of a function; `None` if it has no instances in the cluster.
    pub fn of(function: &Function) -> Option<Self> {
        function.contract()?;
        let limits = function.limits();
        Some(Self {
            cpus: function.container().map(|_| limits.cpus),
            memory_mb: limits.memory_mb,
            concurrency: limits.concurrency,
            instances_max: function.scaling().max,
        })
    }
}

/// A function on one node.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Placement {
    /// Instances that are not frozen.
    pub warm: u32,
    /// Frozen instances.
    pub frozen: u32,
    /// The frozen instances that sleep.
    #[serde(default)]
    pub sleeping: u32,
    /// Instances, warm or frozen, that fail their health check.
    #[serde(default)]
    pub unhealthy: u32,
    /// The number of additional calls that the instances can accept now.
    pub free_slots: u32,
    /// Calls per second that ran on this node, regardless of which node received them.
    pub runs_per_second: f64,
    /// The CPU and memory that its instances use on this node; absent if none was measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usage: Option<ResourceUsage>,
}

/// The measured CPU and memory use of a function's instances.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ResourceUsage {
    /// The number of instances that were measured.
    pub instances: u32,
    /// The total CPU use between the last two measurements, in cores; absent until an instance has been measured twice.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_cores: Option<f64>,
    /// The total memory use, excluding inactive page cache.
    pub memory_bytes: u64,
    /// The memory use of the largest instance.
    pub instance_memory_bytes_max: u64,
    /// The share of the time, from 0 to 1, in which the most affected instance reached its CPU limit; absent for processes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub throttled_share: Option<f64>,
    /// The largest share of its memory limit that an instance uses, excluding all page cache.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_share: Option<f64>,
}

/// The queued work of a function.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct QueueDepth {
    /// Deliveries that wait for their turn, their start time or another attempt.
    pub waiting: usize,
    /// The part of `waiting` that is behind other work of the same group.
    #[serde(default)]
    pub in_groups: usize,
    /// Deliveries in progress.
    pub running: usize,
    /// When the oldest delivery was accepted or redriven, in milliseconds since 1970.
    pub oldest_at_ms: u64,
    /// Whether its deliveries keep failing, on any node.
    #[serde(default)]
    pub failing: bool,
}

/// The current activity of a node.
#[derive(Debug, Clone, Default, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeActivity {
    /// The node's name.
    pub name: String,
    /// `alive`, `draining`, `drained`, `silent` or `dead`.
    pub state: String,
    /// Hearth's version.
    pub version: String,
    /// The commit that the node was built from. Absent if it is unknown, or if the node runs version 0.1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// Invocations in flight.
    pub in_flight: u32,
    /// The number of additional calls that the node's instances can accept now.
    pub free_slots: u32,
    /// Memory reserved for instances, in MiB.
    pub memory_used_mb: u64,
    /// The total memory available to instances, in MiB.
    pub memory_max_mb: u64,
    /// Seconds since the node last heard from the config store.
    pub store_staleness_seconds: f64,
    /// Why the node cannot deliver queued events and invocations; absent if it can.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delivery_problem: Option<String>,
    /// The `node.zone` setting, if set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The `node.labels` setting.
    pub labels: BTreeMap<String, String>,
    /// The node's CPUs, if it has reported them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub processors: Option<NodeProcessors>,
    /// Why less work is routed to this node than to its peers; absent if it is healthy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The rates of calls that entered the cluster at this node.
    pub rates: CallRates,
    /// Calls per second that the node forwarded, by peer name.
    pub forwards_per_second: BTreeMap<String, f64>,
}

/// How far a history goes back.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum HistoryRange {
    /// Five minutes, in steps of five seconds.
    Recent,
    /// An hour, in steps of a minute.
    #[default]
    Hour,
    /// 24 hours, in steps of 15 minutes.
    Day,
    /// 7 days, in steps of an hour.
    Week,
}

/// The calls over time.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct CallHistory {
    /// When the first step began, in milliseconds since 1970.
    pub start_ms: u64,
    /// The length of a step, in milliseconds.
    pub step_ms: u64,
    /// The steps, oldest first. The last step is still in progress.
    pub steps: Vec<CallRates>,
    /// The last failed calls, newest first; only in the history of one function.
    pub failures: Vec<CallFailure>,
    /// The nodes whose calls are missing, in whole or in part.
    pub missing: Vec<MissingNode>,
}

/// A call that failed.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct CallFailure {
    /// When the call failed, in milliseconds since 1970.
    pub at_ms: u64,
    /// The invocation ID, which you can use to find its logs.
    pub invocation: String,
    /// The published version that was called.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
    /// The node where it failed.
    pub node: String,
    /// The error code.
    pub code: String,
    /// The error's message. The middle of a long message is omitted.
    pub message: String,
}
