//! Gathers the facts of the check `workloads`, which needs the reports of all nodes together. See docs/adr/0091.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actors::availability::FunctionAvailability;
use actors::calls::FunctionKey;
use actors::view::Readiness;
use catalog::Registry;
use monitor::requests::NodeResponses;
use protocol::Workload;
use protocol::api::Finding;
use protocol::workload::Kind;
use serde::{Deserialize, Serialize};

use crate::doctor::Doctor;
use crate::facts::{NodeView, WorkloadFacts};
use crate::requests::ReadWorkloads;
use crate::rules;

/// A node that has started more recently has not watched for long enough to time an outage.
const UPTIME_MIN: Duration = Duration::from_mins(1);
/// A node that has not heard from the store for longer may lack the current functions.
const STALENESS_MAX: Duration = Duration::from_secs(15);

/// One node's response to [`ReadWorkloads`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WorkloadReport {
    /// Whether a function that is not listed can be assumed to run.
    is_reliable: bool,
    functions: Vec<(FunctionKey, FunctionAvailability)>,
}

impl Doctor {
    /// Runs the check for all spaces; `None` in a recovery drill, which runs no functions.
    pub(crate) async fn workload_findings(&self) -> Option<Arc<[Finding]>> {
        if self.args.is_drill {
            return None;
        }
        let control = &self.args.control;
        let run = async {
            let own = async { self.workload_report() };
            let reports = self.args.monitor.gather(ReadWorkloads, own).await;
            let down_nodes =
                Vec::from_iter(reports.missing().into_iter().map(|missing| missing.node));
            let has_problems = reports
                .answers
                .iter()
                .any(|(_, report)| !report.functions.is_empty());
            let drained_nodes = self.drained_nodes(has_problems).await;
            let all = collect_facts(
                &control.registry.get(),
                &reports,
                &down_nodes,
                &drained_nodes,
            );
            let mut findings = Vec::from_iter(all.iter().filter_map(rules::workload));
            findings.sort();
            Arc::from(findings)
        };
        let tick = self.args.monitor.tick();
        Some(self.workloads.get(tick, (), Box::pin(run)).await)
    }

    pub(crate) fn workload_report(&self) -> WorkloadReport {
        let view = &self.args.control.view;
        WorkloadReport {
            is_reliable: matches!(view.readiness(), Readiness::Ready | Readiness::Drained)
                && self.started_at.elapsed() >= UPTIME_MIN
                && view.store_staleness() <= STALENESS_MAX,
            functions: self.args.control.availability.sample(),
        }
    }
}

/// Groups the reports by function, and adds what the registry knows about each.
fn collect_facts<'a>(
    registry: &Registry,
    reports: &'a NodeResponses<WorkloadReport>,
    down_nodes: &'a [String],
    drained_nodes: &'a BTreeSet<String>,
) -> Vec<WorkloadFacts<'a>> {
    let answers = &reports.answers;
    let has_reliable = answers.iter().any(|(_, report)| report.is_reliable);
    let is_witness = |report: &WorkloadReport| report.is_reliable || !has_reliable;
    let witnesses = answers
        .iter()
        .filter(|(_, report)| is_witness(report))
        .count();
    let mut views = BTreeMap::<_, Vec<_>>::new();
    for (node, report) in answers {
        for (name, availability) in &report.functions {
            views.entry(name).or_default().push(NodeView {
                node,
                is_witness: is_witness(report),
                availability,
            });
        }
    }
    let facts = views.into_iter().filter_map(|(name, views)| {
        let (space, id) = name;
        let record = registry.in_service(space, id)?;
        let application = registry.application_of(space, id);
        let workload = Workload::of(&record.function);
        Some(WorkloadFacts {
            name,
            noun: match workload.kind {
                Kind::Worker => "worker",
                Kind::Server => "server",
                Kind::Function => "function",
            },
            application: application.map(|application| application.name.to_string()),
            is_in_release: application.is_some_and(|application| application.checking().is_some()),
            volume_node: record
                .placed_volume()
                .map(|volume| volume.node_name.clone()),
            views,
            witnesses,
            down_nodes,
            drained_nodes,
        })
    });
    facts.collect()
}
