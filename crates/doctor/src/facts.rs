//! What a node knows about itself and its view of the cluster, as input of the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use actors::availability::FunctionAvailability;
use actors::calls::FunctionKey;
use actors::results::ResultSeries;
use background::PausedFunction;
use background::backlog::GroupBacklog;
use background::run_times::ScheduleKey;
use catalog::progress::FailedRun;
use config::Settings;
use monitor::api::FunctionLimits;
use protocol::api::ClusterVersionStatus;
use protocol::certificate::CertificateStatus;
use protocol::function::AlertingSpec;
use protocol::schedule::Plan;
use protocol::{ExecutionId, FunctionId, ScheduleRecord, Space};
use queue::backend::{Backlog, DeadLetterShare, Stats};
use serde::{Deserialize, Serialize};
use store::etcd::MemberHealth;
use support::Disk;
use support::maintenance::FailingTask;

use crate::load::Shortages;

#[derive(Debug)]
pub(crate) struct Facts<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) now_ms: u64,
    /// The size of a recent clock jump that too few other clocks confirm, or 0.
    pub(crate) clock_jump_ms: u64,
    /// The cluster version; `None` until the store has responded.
    pub(crate) version: Option<ClusterVersionStatus>,
    /// The number of different IP addresses of all nodes.
    pub(crate) machines: usize,
    /// The live peers that this node probed.
    pub(crate) peers: Vec<LivePeer>,
    pub(crate) dead: Vec<DeadPeer>,
    /// The names of the live nodes that an admin has drained, this one included.
    pub(crate) drained: Vec<String>,
    /// The names of the drained nodes among [`Self::dead`], which are expected to be down.
    pub(crate) drained_dead: BTreeSet<String>,
    /// Whether any live node is neither drained nor shutting down.
    pub(crate) has_working_node: bool,
    pub(crate) is_drill: bool,
    /// The seeds other than this node, if it knows no peer.
    pub(crate) seeds: Vec<(SocketAddr, Reachability)>,
    /// The result of the container probe; `None` if it does not apply.
    pub(crate) containers: Option<super::containers::Probed>,
    /// Why firewall rules of containers are missing.
    pub(crate) firewall_failure: Option<String>,
    /// Whether containers can have user namespaces, or why not; `None` without the native runtime.
    pub(crate) user_namespaces: Option<Result<(), String>>,
    /// The functions with a capability that has no effect in their user namespace, and its name.
    pub(crate) ineffective_capabilities: BTreeMap<(Space, FunctionId), String>,
    pub(crate) disk: Result<Disk, String>,
    /// The share of the machine's CPU time that is in use, if it has been high for minutes.
    pub(crate) cpu_pressure: Option<f64>,
    pub(crate) machine_memory: Option<MachineMemory>,
    /// The memory of the instances that `scaling.min` keeps running, and the limit for all instances.
    pub(crate) permanent_memory_mb: (u64, u64),
    pub(crate) certificates: Vec<Certificate>,
    pub(crate) domain_certificates: Vec<CertificateStatus>,
    /// The domains and routes whose restrictions this node cannot enforce.
    pub(crate) closed_records: Vec<catalog::registry::ClosedRecord>,
    /// Whether every live node is known to have neither `listen.http` nor `listen.https`.
    pub(crate) lacks_domain_listener: bool,
    pub(crate) etcd: Etcd,
    /// Whether no secret of this node opens the data key in the store.
    pub(crate) lacks_secret: bool,
    pub(crate) backup: Backup,
    /// `None` if the store was not queried or did not respond.
    pub(crate) executions: Option<background::executions::Capacity>,
    pub(crate) workflow_quota: WorkflowQuota,
    /// The workflows whose history this node could not read.
    pub(crate) lacking_archives: Vec<(Space, ExecutionId)>,
    /// Why the NATS stream recently rejected events.
    pub(crate) queue_overflow: Option<String>,
    pub(crate) queue_stats: Stats,
    /// The function with the most deliveries waiting on this node.
    pub(crate) largest_backlog: Option<Backlog>,
    pub(crate) fullest_dead_letter_share: Option<DeadLetterShare>,
    /// The work that waits in the groups of the whole cluster. Empty on all nodes but one.
    pub(crate) groups: Vec<GroupBacklog>,
    pub(crate) paused_functions: Vec<PausedFunction>,
    /// The periodic tasks that are failing; `None` while an outage of the store would explain that.
    pub(crate) failing_tasks: Option<Vec<FailingTask>>,
    /// The keys of the records that this node recently failed to read.
    pub(crate) damaged_keys: Vec<String>,
    /// Why this node cannot deliver queued work.
    pub(crate) delivery_problem: Option<String>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct MachineMemory {
    pub(crate) total_bytes: u64,
    /// The memory that is free, or that the kernel can reclaim without swapping.
    pub(crate) available_bytes: u64,
}

/// What the nodes report about a function that lacks instances or has crashed.
#[derive(Debug)]
pub(crate) struct WorkloadFacts<'a> {
    pub(crate) name: &'a FunctionKey,
    /// What to call it, such as "worker".
    pub(crate) noun: &'static str,
    pub(crate) application: Option<String>,
    /// Whether a release of its application is in progress.
    pub(crate) is_in_release: bool,
    /// The name of the node that has its volumes.
    pub(crate) volume_node: Option<String>,
    /// The nodes that report the function.
    pub(crate) views: Vec<NodeView<'a>>,
    /// The number of nodes that must agree on an outage. One without a view sees the function running.
    pub(crate) witnesses: usize,
    /// The nodes that are dead or did not respond.
    pub(crate) down_nodes: &'a [String],
    /// The nodes that an admin has drained, whether they run or not.
    pub(crate) drained_nodes: &'a BTreeSet<String>,
}

/// One node's view of a function.
#[derive(Debug)]
pub(crate) struct NodeView<'a> {
    pub(crate) node: &'a str,
    /// Whether the node is one of [`WorkloadFacts::witnesses`].
    pub(crate) is_witness: bool,
    pub(crate) availability: &'a FunctionAvailability,
}

/// What the nodes report about a function that has failures, a backlog or a shortage.
#[derive(Debug, Default)]
pub(crate) struct ResultFacts {
    pub(crate) application: Option<String>,
    pub(crate) alerting: AlertingSpec,
    /// One series for each node and kind of work.
    pub(crate) series: Vec<ResultSeries>,
    pub(crate) backlogs: Vec<GrowingBacklog>,
    /// One entry for each node on which the function is short of something.
    pub(crate) shortages: Vec<Shortages>,
    pub(crate) limits: Option<FunctionLimits>,
}

/// A function's old and growing backlog on one node.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct GrowingBacklog {
    pub(crate) waiting: usize,
    pub(crate) oldest_at_ms: u64,
}

/// The state of an enabled schedule.
#[derive(Debug)]
pub(crate) struct ScheduleFacts {
    pub(crate) schedule: Arc<ScheduleRecord>,
    pub(crate) plan: Plan,
    pub(crate) now_ms: u64,
    /// The last slot, if no node has fired it.
    pub(crate) missed_slot_ms: Option<u64>,
    pub(crate) failed: Option<FailedRun>,
    /// The age of the oldest unfinished run.
    pub(crate) running_for: Option<Duration>,
    /// The longest of the recent successful runs.
    pub(crate) usual_duration: Option<Duration>,
}

impl ScheduleFacts {
    pub(crate) fn key(&self) -> ScheduleKey {
        (
            self.schedule.space.clone(),
            self.schedule.schedule_id.to_string(),
        )
    }
}

/// The spaces that are at or near their storage quota for workflows.
#[derive(Debug, Default)]
pub(crate) struct WorkflowQuota {
    /// The spaces in which no workflow can start.
    pub(crate) full: BTreeSet<Space>,
    /// The spaces that use more than [`Self::WARNING_PERCENT`] of their quota, including the full ones.
    pub(crate) nearly_full: BTreeSet<Space>,
}

impl WorkflowQuota {
    /// Higher than the usage at which the details of finished executions are dropped.
    pub(crate) const WARNING_PERCENT: u64 = 90;
}

/// The result of opening a TCP connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reachability {
    Open,
    /// Nothing listens there, or a firewall rejects the connection.
    Refused,
    /// The connection timed out, or there is no route.
    Silent,
}

#[derive(Debug)]
pub(crate) struct LivePeer {
    pub(crate) name: String,
    pub(crate) address: SocketAddr,
    pub(crate) reach: Reachability,
    /// A lower bound on how far this node's clock is ahead of the peer's; `None` if the peer did not report its time.
    pub(crate) clock_lead_ms: Option<i64>,
    /// The peer's `machine.port`, if it is managed.
    pub(crate) join_port: Option<(u16, Reachability)>,
    /// The ports at which the peer runs etcd while it is a member.
    pub(crate) etcd_ports: Vec<(u16, Reachability)>,
    /// Whether the peer reported that it has neither `listen.http` nor `listen.https`.
    pub(crate) lacks_domain_listener: bool,
    /// The peer's values for the settings that must match on all nodes.
    pub(crate) settings: BTreeMap<String, String>,
}

#[derive(Debug)]
pub(crate) struct DeadPeer {
    pub(crate) name: String,
    pub(crate) address: SocketAddr,
    pub(crate) has_drained: bool,
    /// Whether its peer port was probed and accepted a TCP connection.
    pub(crate) accepts_tcp: bool,
}

#[derive(Debug)]
pub(crate) struct Certificate {
    pub(crate) path: PathBuf,
    /// The validity period, in milliseconds since 1970.
    pub(crate) validity: Result<(u64, u64), String>,
}

#[derive(Debug)]
pub(crate) enum Etcd {
    /// The store is not etcd.
    Unused,
    /// etcd responds to this node, and other nodes check its members.
    Reachable,
    Unreachable,
    /// etcd's members, each with how long this node has seen it as a learner.
    Members(Vec<(MemberHealth, Duration)>),
}

#[derive(Debug)]
pub(crate) enum Backup {
    /// The store was not queried or did not respond.
    Unknown,
    Unscheduled,
    Unreadable(String),
    Scheduled(BackupStatus),
}

/// The record `backups/status`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct BackupStatus {
    pub(crate) every_ms: u64,
    pub(crate) last_success_at: Option<u64>,
    pub(crate) last_error: Option<String>,
    pub(crate) destination: String,
    #[serde(default)]
    pub(crate) warnings: Vec<String>,
    #[serde(default)]
    pub(crate) is_encrypted: bool,
    /// How many backups in a row lack code.
    #[serde(default)]
    pub(crate) lacking_code: u32,
}

/// Returns whether the nodes run etcd themselves. After `hearth cluster init --etcd`, the machines are managed but etcd
/// is not.
pub(crate) fn manages_etcd(settings: &Settings) -> bool {
    settings.machine.managed && settings.store.etcd.endpoints.is_empty()
}
