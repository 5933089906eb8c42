//! The checks of `hearth doctor`. Each node gathers facts and applies rules to them. The node that received the request
//! merges the findings.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actors::Control;
use actors::calls::FunctionKey;
use background::Emitter;
use cluster::{MemberList, Members};
use config::Settings;
use monitor::requests::NodeResponses;
use monitor::{Monitor, TickCache};
use parking_lot::Mutex;
use protocol::api::{Finding, Findings, Severity};
use protocol::{NodeId, Space};
use store::Store;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::containers::{self, ContainerProbe};
use crate::load::{self, FunctionSample, LoadTracker};
use crate::log::FindingLog;
use crate::requests::{Probe, ReadResults, ReadSuspects, ReadWorkloads, RunChecks};
use crate::results::BacklogTrends;
use crate::rules::{self, CLUSTER_CHECKS, NODE_CHECKS, WORKLOADS};

/// How often a node runs its checks for the metrics.
pub(crate) const INTERVAL: Duration = Duration::from_mins(1);
/// The time limit of a probe.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The time limit for gathering facts, which runs at most two probes in sequence.
pub(crate) const TIME_MAX: Duration = PROBE_TIMEOUT.saturating_mul(2);
const _: () = assert!(TIME_MAX.as_secs() < peer_requests::Kind::RunChecks.timeout().as_secs());

/// Lists the cluster's machines, including those that gossip has forgotten.
pub trait MachineList: std::fmt::Debug + Send + Sync {
    /// Returns each machine's name and peer address (`HOST:PORT`).
    fn peers(&self) -> Vec<(String, String)>;
}

/// The dependencies of the checks.
#[derive(Debug)]
pub struct DoctorArgs {
    pub control: Control,
    pub emitter: Arc<Emitter>,
    pub monitor: Arc<Monitor>,
    pub settings: Arc<Settings>,
    pub node_id: NodeId,
    /// The address at which peers reach the node.
    pub address: SocketAddr,
    pub store: Arc<dyn Store>,
    /// Holds the key that encrypts secrets.
    pub vault: vault::Vault,
    /// The other nodes.
    pub members: watch::Receiver<Arc<Members>>,
    /// The cluster version, and the members of a cluster that was set up by hand.
    pub member_list: Arc<MemberList>,
    /// The machine list, if `hearth cluster init` created the cluster.
    pub machines: Option<Arc<dyn MachineList>>,
    /// The bridges of containers whose firewall rules could not be set, each with the error.
    pub firewall_failures: watch::Receiver<BTreeMap<String, String>>,
    /// Whether containers can have user namespaces, or why not; `None` without the native runtime.
    pub user_namespaces: Option<Result<(), String>>,
    /// Tests the container runtime; `None` if the node runs no functions.
    pub container_probe: Option<Arc<dyn ContainerProbe>>,
    /// The certificates of domains.
    pub certificates: certificates::Service,
    /// Whether `hearth cluster recover --drill` created the node.
    pub is_drill: bool,
}

/// Runs the checks.
#[derive(Debug)]
pub struct Doctor {
    pub(crate) args: DoctorArgs,
    /// When this node first saw each learner of etcd, by its ID.
    pub(crate) learners: Mutex<BTreeMap<u64, Instant>>,
    pub(crate) probed: containers::ProbeCache,
    merged: TickCache<(), Findings>,
    pub(crate) workloads: TickCache<(), Arc<[Finding]>>,
    results: TickCache<(), Findings>,
    pub(crate) backlog_trends: Mutex<BacklogTrends>,
    pub(crate) load: Mutex<LoadTracker>,
    /// When the checks last found the store unreachable.
    pub(crate) store_outage_seen_at: Mutex<Option<Instant>>,
    log: Mutex<FindingLog>,
    pub(crate) started_at: Instant,
}

impl Doctor {
    /// Creates the doctor and starts handling peer queries.
    pub fn new(args: DoctorArgs) -> Arc<Self> {
        let doctor = Arc::new(Self {
            args,
            learners: Mutex::default(),
            probed: containers::ProbeCache::default(),
            merged: TickCache::default(),
            workloads: TickCache::default(),
            results: TickCache::default(),
            backlog_trends: Mutex::default(),
            load: Mutex::default(),
            store_outage_seen_at: Mutex::default(),
            log: Mutex::default(),
            started_at: Instant::now(),
        });
        let handlers = doctor.args.control.handlers.of(&doctor);
        handlers
            .on(|this, RunChecks| async move { this.findings_here().await })
            .on(|this, Probe| async move { this.answer_probe() })
            .on(|this, ReadWorkloads| async move { this.workload_report() })
            .on(|this, ReadSuspects| async move { this.suspects() })
            .on(|this, ReadResults(selection)| async move { this.results(&selection) });
        doctor
    }

    /// Whether no live node has a lower ID.
    fn is_first_node(&self) -> bool {
        let members = self.args.members.borrow();
        let mut peers = members.values();
        !peers.any(|member| member.is_alive && member.id < self.args.node_id)
    }

    /// Runs the checks on all nodes. Callers of the same tick share one run.
    pub async fn findings(&self) -> Findings {
        let run = async {
            let (parts, shared) = tokio::join!(
                self.args.monitor.gather(RunChecks, self.findings_here()),
                self.cluster_findings(),
            );
            let mut report = merge(parts);
            report.checks.extend(shared.checks);
            report.checks.sort();
            report.findings.extend(shared.findings);
            report.findings.sort();
            report
        };
        let tick = self.args.monitor.tick();
        self.merged.get(tick, (), Box::pin(run)).await
    }

    /// Lists the functions and schedules of a space that are not doing their work. It probes nothing, so members may call it.
    pub async fn space_findings(&self, space: &Space) -> Findings {
        let mut report = self.cluster_findings().await;
        report
            .findings
            .retain(|finding| finding.space.as_deref() == Some(space.as_str()));
        report
    }

    /// Runs the [`CLUSTER_CHECKS`] for all spaces, except in a recovery drill, which runs no functions.
    async fn cluster_findings(&self) -> Findings {
        if self.args.is_drill {
            return Findings::default();
        }
        let tick = self.args.monitor.tick();
        let results = self.results.get(tick, (), Box::pin(self.result_findings()));
        let (mut report, workloads) = tokio::join!(results, self.workload_findings());
        if let Some(findings) = workloads {
            report.checks.push(WORKLOADS.to_owned());
            report.findings.extend_from_slice(&findings);
        }
        report.findings.sort();
        report
    }

    /// Samples this node's load and keeps the gauge of its findings current, until the future is dropped.
    pub async fn run_checks(self: Arc<Self>) {
        tokio::join!(self.sample_load(), Box::pin(self.export_findings()));
    }

    async fn sample_load(&self) {
        let view = &self.args.control.view;
        loop {
            tokio::time::sleep(load::SAMPLE_INTERVAL).await;
            let mut samples = BTreeMap::<FunctionKey, FunctionSample>::new();
            for (function, usage) in self.args.monitor.resource_usage() {
                samples.entry(function).or_default().usage = usage;
            }
            for (function, status) in view.pools_with_waiting_calls() {
                // The check `workloads` reports calls that wait because no instance starts.
                if status.open > 0 {
                    samples.entry(function).or_default().waiting_calls += status.waiting_calls;
                }
            }
            let percent = view.processors().map_or(0, |cpus| cpus.pressure_percent);
            self.load.lock().add(f64::from(percent) / 100.0, &samples);
        }
    }

    async fn export_findings(&self) {
        loop {
            // Sleep first, because a node that has just started has not reached its peers or the store yet.
            tokio::time::sleep(INTERVAL).await;
            self.findings_here().await;
            // These checks ask every node, so only one node runs them for the gauge.
            let shared = if self.is_first_node() {
                self.cluster_findings().await
            } else {
                Findings::default()
            };
            export(CLUSTER_CHECKS.iter().copied(), &shared.findings);
        }
    }

    /// Runs the checks of this node, and sets the gauge.
    async fn findings_here(&self) -> Findings {
        let DoctorArgs {
            control,
            emitter,
            monitor,
            ..
        } = &self.args;
        let facts = self.gather(control, emitter, monitor.backlogs());
        let readiness = control.view.readiness();
        let registry = control.registry.get();
        let probed = self.probe_containers(readiness, &registry);
        let (mut facts, probed) = tokio::join!(Box::pin(facts), probed);
        facts.containers = probed;
        facts.groups = monitor.group_backlogs();
        let report = rules::apply(&facts);
        export(NODE_CHECKS.iter().copied(), &report.findings);
        self.log.lock().update(&report.findings);
        report
    }
}

fn export(checks: impl IntoIterator<Item = &'static str>, findings: &[Finding]) {
    for check in checks {
        for severity in [Severity::Error, Severity::Warning] {
            let matching = findings
                .iter()
                .filter(|finding| finding.check == check && finding.severity == severity);
            let count = u32::try_from(matching.count()).unwrap_or(u32::MAX);
            metrics::gauge!("hearth_findings", "check" => check, "severity" => severity.as_str())
                .set(f64::from(count));
        }
    }
}

/// Removes duplicate findings. A finding that applies to every node of a multi-node cluster is reported once for the
/// cluster.
fn merge(parts: NodeResponses<Findings>) -> Findings {
    let mut reporters = BTreeSet::new();
    let mut checks: BTreeSet<String> = BTreeSet::new();
    let mut subjects: BTreeMap<Finding, BTreeSet<Option<String>>> = BTreeMap::new();
    for (reporter, report) in parts.answers {
        reporters.insert(Some(reporter));
        checks.extend(report.checks);
        for mut finding in report.findings {
            let node = finding.node.take();
            subjects.entry(finding).or_default().insert(node);
        }
    }
    // The check `nodes` reports those that are down.
    let mut findings: Vec<_> = parts.unheard.iter().map(rules::unreported).collect();
    for (finding, nodes) in subjects {
        if reporters.len() > 1 && nodes == reporters {
            findings.push(finding);
        } else {
            findings.extend(nodes.into_iter().map(|node| Finding {
                node,
                ..finding.clone()
            }));
        }
    }
    findings.sort();
    Findings {
        checks: checks.into_iter().collect(),
        findings,
    }
}

#[cfg(test)]
mod tests {
    use metrics_exporter_prometheus::PrometheusBuilder;
    use monitor::api::MissingNode;

    use super::*;

    fn finding(check: &str, node: Option<&str>) -> Finding {
        Finding {
            severity: Severity::Error,
            check: check.to_owned(),
            node: node.map(str::to_owned),
            space: None,
            subject: None,
            problem: "problem".to_owned(),
            remedy: "remedy".to_owned(),
            caused_by: None,
            silenced_until_ms: None,
        }
    }

    #[test]
    fn merge_lists_shared_findings_once_and_names_missing_nodes() {
        let report = |node: &str, own: &str| {
            let findings = vec![
                finding("backup", None),
                finding("nodes", Some("dead")),
                finding("sign_up", Some(node)),
                finding(own, Some(node)),
            ];
            let checks = vec!["nodes".to_owned(), own.to_owned()];
            (node.to_owned(), Findings { checks, findings })
        };
        let merged = merge(NodeResponses {
            answers: vec![report("a", "disk"), report("b", "clock")],
            down: Vec::new(),
            unheard: vec![MissingNode {
                node: "c".to_owned(),
                error: "refused".to_owned(),
            }],
        });
        assert_eq!(merged.checks, ["clock", "disk", "nodes"]);
        let listed = merged.findings.iter();
        let listed: Vec<_> = listed
            .map(|finding| (finding.check.as_str(), finding.node.as_deref()))
            .collect();
        let expected = [
            ("backup", None),
            ("clock", Some("b")),
            ("disk", Some("a")),
            ("nodes", Some("dead")),
            ("sign_up", None),
            ("nodes", Some("c")),
        ];
        assert_eq!(listed, expected);
    }

    #[test]
    fn gauge_returns_to_zero() {
        let recorder = PrometheusBuilder::new().build_recorder();
        let check = |findings: &[Finding], count: u32| {
            metrics::with_local_recorder(&recorder, || export(["disk"], findings));
            let series = format!("{{check=\"disk\",severity=\"error\"}} {count}\n");
            let text = recorder.handle().render();
            assert!(text.contains(&series), "{text}");
        };
        check(&[finding("disk", None), finding("clock", None)], 1);
        check(&[], 0);
    }
}
