//! Reports each node's current activity, and merges the reports of all nodes.

use std::collections::BTreeMap;

use actors::calls::FunctionKey;
use protocol::time::unix_ms;
use serde::{Deserialize, Serialize};
use support::clock::now_ms;

use crate::api::{
    Activity, FunctionActivity, FunctionLimits, HistoryRange, MissingNode, NodeActivity, Placement,
    QueueDepth, ResourceUsage,
};
use crate::history::{Counts, round};
use crate::requests::NodeResponses;
use crate::{Monitor, Scope};

/// One node's part of the activity.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    now: Counts,
    functions: Vec<(FunctionKey, FunctionReport)>,
    dead_letters: usize,
    store_staleness_seconds: f64,
    /// Why the counts of the last hour are incomplete.
    #[serde(skip_serializing_if = "Option::is_none")]
    gap: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct FunctionReport {
    now: Counts,
    calls_last_hour: u64,
    errors_last_hour: u64,
    failed_workflows_last_hour: u64,
    cannot_start: bool,
    placement: Placement,
    waiting_calls: usize,
    queue: Option<QueueDepth>,
    /// The work that waits in the function's groups, in the whole cluster.
    groups: Option<QueueDepth>,
}

impl Monitor {
    /// The instances on this node.
    pub(crate) fn placements(&self) -> BTreeMap<FunctionKey, Placement> {
        let mut placements = BTreeMap::<_, Placement>::new();
        for (function, status) in self.control.view.running_pools() {
            let placement = placements
                .entry((function.space.clone(), function.function_id.clone()))
                .or_default();
            placement.warm += status.open - status.frozen;
            placement.frozen += status.frozen;
            placement.sleeping += status.sleeping;
            placement.unhealthy += status.failing;
            placement.free_slots += status.free_slots;
        }
        placements
    }

    pub(crate) fn node_report(&self) -> NodeReport {
        let mut functions = BTreeMap::<_, FunctionReport>::new();
        let usage = self.usage.lock().read();
        for (key, mut placement) in self.placements() {
            placement.usage = usage.get(&key).copied();
            functions.entry(key).or_default().placement = placement;
        }
        for (key, status) in self.control.view.pools_with_waiting_calls() {
            functions.entry(key).or_default().waiting_calls += status.waiting_calls;
        }
        for key in self.control.view.failing_starts() {
            functions.entry(key).or_default().cannot_start = true;
        }
        let sampled = self.sampled.lock();
        for (key, series) in &sampled.history.functions {
            let report = functions.entry(key.clone()).or_default();
            report.now = sampled.history.now(series);
            (report.calls_last_hour, report.errors_last_hour) = series.last_hour();
            report.failed_workflows_last_hour = series.failed_workflows();
        }
        for backlog in &sampled.backlogs {
            let key = (backlog.space.clone(), backlog.function_id.clone());
            functions.entry(key).or_default().queue = Some(QueueDepth {
                waiting: backlog.waiting,
                in_groups: 0,
                running: backlog.leased,
                oldest_at_ms: unix_ms(backlog.oldest),
                failing: backlog.is_failing,
            });
        }
        for backlog in &sampled.groups {
            let key = (backlog.space.clone(), backlog.function_id.clone());
            functions.entry(key).or_default().groups = Some(QueueDepth {
                waiting: backlog.waiting,
                in_groups: backlog.waiting,
                running: 0,
                oldest_at_ms: backlog.oldest_at_ms,
                failing: false,
            });
        }
        NodeReport {
            now: sampled.history.now(&sampled.history.total),
            functions: functions.into_iter().collect(),
            dead_letters: self.emitter.queue().stats().dead,
            store_staleness_seconds: self.control.view.store_staleness().as_secs_f64(),
            gap: sampled.gaps.own(HistoryRange::Hour, now_ms()),
        }
    }

    /// Adds what every node knows from its registry.
    pub(crate) fn add_settings(&self, activity: &mut Activity) {
        let registry = self.control.registry.get();
        for function in &mut activity.functions {
            function.paused = registry.is_paused(&function.space, &function.function_id);
            let record = registry.in_service(&function.space, &function.function_id);
            function.limits = record.and_then(|record| FunctionLimits::of(&record.function));
        }
    }

    /// Adds what only admins may see.
    pub(crate) fn add_nodes(&self, activity: &mut Activity, reports: &NodeResponses<NodeReport>) {
        let mut dead_letters = reports
            .answers
            .iter()
            .map(|(_, report)| report.dead_letters);
        activity.dead_letters = if self.shares_dead_letters {
            dead_letters.next()
        } else {
            Some(dead_letters.sum())
        };
        for member in self.control.view.cluster().nodes {
            let report = reports
                .answers
                .iter()
                .find(|(name, _)| *name == member.name && member.state != "dead");
            let mut node = NodeActivity {
                name: member.name,
                state: member.state,
                version: member.version,
                commit: member.commit,
                in_flight: member.in_flight,
                memory_used_mb: member.memory_used_mb,
                memory_max_mb: member.memory_max_mb,
                delivery_problem: member.delivery_problem,
                zone: member.zone,
                labels: member.labels,
                processors: member.processors,
                problem: member.problem,
                ..NodeActivity::default()
            };
            if let Some((_, report)) = report {
                let forwards = report
                    .now
                    .forwards
                    .iter()
                    .filter(|(peer, _)| **peer != node.name);
                node.forwards_per_second = forwards
                    .map(|(peer, rate)| (peer.clone(), round(*rate)))
                    .collect();
                node.free_slots = report
                    .functions
                    .iter()
                    .map(|(_, function)| function.placement.free_slots)
                    .sum();
                node.store_staleness_seconds = round(report.store_staleness_seconds);
                node.rates = report.now.to_rates();
            }
            activity.nodes.push(node);
        }
    }
}

/// Adds up the functions of a scope over all nodes.
pub(crate) fn merge(reports: &NodeResponses<NodeReport>, scope: &Scope) -> Activity {
    let mut total = Counts::default();
    let mut functions = BTreeMap::<_, Vec<_>>::new();
    let mut gaps = Vec::new();
    for (node, report) in &reports.answers {
        if let Some(error) = report.gap.clone() {
            let node = node.clone();
            gaps.push(MissingNode { node, error });
        }
        if *scope == Scope::Cluster {
            total.add(&report.now);
        }
        for (key, function) in report
            .functions
            .iter()
            .filter(|(key, _)| scope.contains(key))
        {
            functions
                .entry(key)
                .or_default()
                .push((node.as_str(), function));
            if *scope != Scope::Cluster {
                total.add(&function.now);
            }
        }
    }
    Activity {
        at_ms: now_ms(),
        rates: total.to_rates(),
        functions: functions
            .iter()
            .map(|(key, reports)| merge_function(key, reports))
            .collect(),
        missing: reports.missing(),
        gaps,
        ..Activity::default()
    }
}

fn merge_function(key: &FunctionKey, reports: &[(&str, &FunctionReport)]) -> FunctionActivity {
    let all = || reports.iter().map(|(_, report)| report);
    let mut now = Counts::default();
    all().for_each(|report| now.add(&report.now));
    let placements = reports.iter().filter_map(|(node, report)| {
        let sent: f64 = report.now.forwards.values().sum();
        let received = now.forwards.get(*node).copied().unwrap_or_default();
        let placement = Placement {
            runs_per_second: round((report.now.calls - sent + received).max(0.0)),
            ..report.placement
        };
        let is_used = placement.warm + placement.frozen > 0 || placement.runs_per_second > 0.0;
        is_used.then(|| ((*node).to_owned(), placement))
    });
    FunctionActivity {
        space: key.0.clone(),
        function_id: key.1.clone(),
        rates: now.to_rates(),
        calls_last_hour: all().map(|report| report.calls_last_hour).sum(),
        errors_last_hour: all().map(|report| report.errors_last_hour).sum(),
        failed_workflows_last_hour: all().map(|report| report.failed_workflows_last_hour).sum(),
        nodes: placements.collect(),
        paused: false,
        cannot_start: all().any(|report| report.cannot_start),
        waiting_calls: all().map(|report| report.waiting_calls).sum(),
        limits: None,
        usage: all()
            .filter_map(|report| report.placement.usage)
            .reduce(ResourceUsage::merge),
        queue: all()
            .filter_map(|report| report.queue.clone())
            // Two nodes report the groups for a moment when one takes over from the other.
            .chain(all().find_map(|report| report.groups.clone()))
            .reduce(|left, right| QueueDepth {
                waiting: left.waiting + right.waiting,
                in_groups: left.in_groups + right.in_groups,
                running: left.running + right.running,
                oldest_at_ms: left.oldest_at_ms.min(right.oldest_at_ms),
                failing: left.failing || right.failing,
            }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(queue: &str) -> FunctionReport {
        serde_json::from_str(&format!(r#"{{"queue":{queue}}}"#)).unwrap()
    }

    #[test]
    fn usage_is_summed_over_the_nodes_that_report_it() {
        let key: FunctionKey = ("default".parse().unwrap(), "f".parse().unwrap());
        let earlier = r#"{"placement":{"warm":1,"frozen":0,"freeSlots":1,"runsPerSecond":0}}"#;
        let earlier: FunctionReport = serde_json::from_str(earlier).unwrap();
        let mut current = report("null");
        current.placement.usage = Some(ResourceUsage {
            memory_bytes: 5,
            ..ResourceUsage::default()
        });
        let merged = merge_function(
            &key,
            &[("n1", &earlier), ("n2", &current), ("n3", &current)],
        );
        assert_eq!(merged.usage.unwrap().memory_bytes, 10);
    }

    #[test]
    fn work_in_groups_is_added_once() {
        let key: FunctionKey = ("default".parse().unwrap(), "f".parse().unwrap());
        let mut part = report(r#"{"waiting":1,"running":0,"oldestAtMs":9}"#);
        let groups = r#"{"waiting":45,"inGroups":45,"running":0,"oldestAtMs":2}"#;
        part.groups = serde_json::from_str(groups).unwrap();
        let merged = merge_function(&key, &[("n1", &part), ("n2", &part)]);
        let queue = merged.queue.unwrap();
        assert_eq!(
            (queue.waiting, queue.in_groups, queue.oldest_at_ms),
            (47, 45, 2)
        );
    }

    #[test]
    fn queue_is_failing_if_any_node_says_so() {
        let key: FunctionKey = ("default".parse().unwrap(), "f".parse().unwrap());
        let is_failing = |reports: &[(&str, &FunctionReport)]| {
            merge_function(&key, reports).queue.unwrap().failing
        };
        let healthy = report(r#"{"waiting":1,"running":0,"oldestAtMs":1}"#);
        let failing = report(r#"{"waiting":1,"running":0,"oldestAtMs":1,"failing":true}"#);
        assert!(!is_failing(&[("n1", &healthy)]));
        assert!(is_failing(&[("n1", &healthy), ("n2", &failing)]));
    }
}
