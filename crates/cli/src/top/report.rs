//! The fields of an activity report that `hearth top` reads, and their formatting. A value that a node does not report
//! is shown as `-`.

use std::collections::BTreeMap;

use protocol::Space;
use protocol::api::NodeProcessors;
use serde::Deserialize;

use crate::execution::format_time;
use crate::table::table;

#[rustfmt::skip]
const FUNCTION_HEADING: [&str; 11] = [
    "FUNCTION", "CALLS/S", "FAILED/S", "P50", "P99", "WAITING", "JOBS", "INSTANCES", "CPU", "THROTTLED", "MEMORY",
];
const NODE_HEADING: [&str; 5] = ["NODE", "STATE", "CALLS/S", "CPU", "RESERVED MEMORY"];

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Activity {
    at_ms: u64,
    functions: Vec<FunctionActivity>,
    nodes: Vec<NodeActivity>,
    missing: Vec<MissingNode>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct FunctionActivity {
    space: String,
    function_id: String,
    rates: Rates,
    nodes: BTreeMap<String, Placement>,
    #[serde(default)]
    paused: bool,
    waiting_calls: Option<usize>,
    queue: Option<Queue>,
    limits: Option<Limits>,
    usage: Option<Usage>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Rates {
    calls_per_second: f64,
    errors_per_second: f64,
    p50_ms: Option<f64>,
    p99_ms: Option<f64>,
}

#[derive(Deserialize)]
struct Placement {
    warm: u32,
    frozen: u32,
}

#[derive(Deserialize)]
struct Queue {
    waiting: usize,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Limits {
    cpus: Option<f64>,
    memory_mb: u32,
    instances_max: u32,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Usage {
    instances: u32,
    cpu_cores: Option<f64>,
    throttled_share: Option<f64>,
    instance_memory_bytes_max: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct NodeActivity {
    name: String,
    state: String,
    rates: Rates,
    processors: Option<NodeProcessors>,
    memory_used_mb: u64,
    memory_max_mb: u64,
}

#[derive(Deserialize)]
struct MissingNode {
    node: String,
    error: String,
}

impl Activity {
    pub(super) fn is_idle(&self) -> bool {
        self.functions.is_empty()
    }

    pub(super) fn title(&self, space: Option<&Space>) -> String {
        let time = format_time(self.at_ms);
        match space {
            Some(space) => format!("space {space} at {time}"),
            None => format!("all spaces at {time}"),
        }
    }

    /// One line for each node that did not report.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        self.missing.iter().map(|MissingNode { node, error }| {
            format!("the numbers are incomplete, because node {node} did not report: {error}")
        })
    }

    /// The nodes, if there are any, and the functions. Those with the most waiting work come first, then the busiest.
    pub(super) fn tables(&self, space: Option<&Space>) -> String {
        let mut functions = Vec::from_iter(&self.functions);
        functions.sort_by(|left, right| {
            let by_rate = (right.rates.calls_per_second).total_cmp(&left.rates.calls_per_second);
            right.waiting().cmp(&left.waiting()).then(by_rate)
        });
        let functions = if self.is_idle() {
            let place = space.map_or_default(|space| format!(" in space {space}"));
            format!("no function{place} has instances, queued work or recent calls")
        } else {
            let rows = functions
                .iter()
                .map(|function| function.row(space.is_none()));
            table(FUNCTION_HEADING, rows)
        };
        if self.nodes.is_empty() {
            return functions;
        }
        let nodes = table(
            NODE_HEADING,
            self.nodes.iter().map(|node| self.node_row(node)),
        );
        format!("{nodes}\n\n{functions}")
    }

    fn node_row(&self, node: &NodeActivity) -> [String; 5] {
        let name = node.name.clone();
        let state = node.state.clone();
        // Gossip still has the last numbers of such a node, which are out of date.
        if state == "dead" || self.missing.iter().any(|missing| missing.node == name) {
            return [name, state, String::new(), String::new(), String::new()];
        }
        let cpus = node.processors.as_ref();
        [
            name,
            state,
            format_rate(node.rates.calls_per_second),
            cpus.map_or_default(|cpus| format!("{}%", cpus.pressure_percent)),
            format!("{}/{}MiB", node.memory_used_mb, node.memory_max_mb),
        ]
    }
}

impl FunctionActivity {
    fn waiting_jobs(&self) -> usize {
        self.queue.as_ref().map_or(0, |queue| queue.waiting)
    }

    fn waiting(&self) -> usize {
        self.waiting_calls.unwrap_or(0) + self.waiting_jobs()
    }

    fn row(&self, has_space: bool) -> [String; 11] {
        let name = if has_space {
            format!("{}/{}", self.space, self.function_id)
        } else {
            self.function_id.clone()
        };
        let paused = if self.paused { "(paused)" } else { "" };
        let instances: u32 = self
            .nodes
            .values()
            .map(|node| node.warm + node.frozen)
            .sum();
        let instances_max = self
            .limits
            .map_or_default(|limits| format!("/{}", limits.instances_max));
        let throttled = self.usage.and_then(|usage| usage.throttled_share);
        [
            name,
            format_rate(self.rates.calls_per_second),
            format_rate(self.rates.errors_per_second),
            self.rates.p50_ms.map_or_default(format_latency),
            self.rates.p99_ms.map_or_default(format_latency),
            self.waiting_calls.map_or_default(|count| count.to_string()),
            format!("{}{paused}", self.waiting_jobs()),
            format!("{instances}{instances_max}"),
            self.cpu().unwrap_or_default(),
            throttled.map_or_default(|share| format!("{:.0}%", share * 100.0)),
            self.memory().unwrap_or_default(),
        ]
    }

    fn cpu(&self) -> Option<String> {
        let usage = self.usage?;
        let cores = usage.cpu_cores?;
        let cpus = self.limits.and_then(|limits| limits.cpus);
        let limit =
            cpus.map_or_default(|cpus| format!("/{:.2}", cpus * f64::from(usage.instances)));
        Some(format!("{cores:.2}{limit}"))
    }

    fn memory(&self) -> Option<String> {
        let used_mb = self.usage?.instance_memory_bytes_max >> 20;
        let limit = self
            .limits
            .map_or_default(|limits| format!("/{}", limits.memory_mb));
        Some(format!("{used_mb}{limit}MiB"))
    }
}

fn format_rate(per_second: f64) -> String {
    format!("{per_second:.1}")
}

fn format_latency(ms: f64) -> String {
    if ms < 10.0 {
        format!("{ms:.1}ms")
    } else if ms < 1_000.0 {
        format!("{ms:.0}ms")
    } else {
        format!("{:.1}s", ms / 1_000.0)
    }
}
