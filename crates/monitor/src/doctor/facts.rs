//! What a node knows about itself and its view of the cluster, as input of the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use actors::availability::FunctionAvailability;
use actors::calls::FunctionKey;
use background::PausedFunction;
use background::backlog::GroupBacklog;
use catalog::progress::FailedRun;
use config::Settings;
use protocol::certificate::CertificateStatus;
use protocol::{ExecutionId, FunctionId, ScheduleRecord, Space};
use queue::backend::{Backlog, Stats};
use serde::Deserialize;
use store::etcd::MemberHealth;
use support::Disk;

#[derive(Debug)]
pub(super) struct Facts<'a> {
    pub(super) settings: &'a Settings,
    pub(super) now_ms: u64,
    /// The size of a recent clock jump that too few other clocks confirm, or 0.
    pub(super) clock_jump_ms: u64,
    /// The versions of the live nodes, this one included.
    pub(super) versions: BTreeSet<String>,
    /// The number of different IP addresses of all nodes.
    pub(super) machines: usize,
    /// The live peers that this node probed.
    pub(super) peers: Vec<LivePeer>,
    pub(super) dead: Vec<DeadPeer>,
    /// The names of the live nodes that an admin has drained, this one included.
    pub(super) drained: Vec<String>,
    /// Whether any live node is neither drained nor shutting down.
    pub(super) has_working_node: bool,
    pub(super) is_drill: bool,
    /// The seeds other than this node, if it knows no peer.
    pub(super) seeds: Vec<(SocketAddr, Reachability)>,
    /// The result of the container probe; `None` if it does not apply.
    pub(super) containers: Option<super::containers::Probed>,
    /// Why firewall rules of containers are missing.
    pub(super) firewall_failure: Option<String>,
    /// Whether containers can have user namespaces, or why not; `None` without the native runtime.
    pub(super) user_namespaces: Option<Result<(), String>>,
    /// The functions with a capability that has no effect in their user namespace, and its name.
    pub(super) ineffective_capabilities: BTreeMap<(Space, FunctionId), String>,
    pub(super) disk: Result<Disk, String>,
    pub(super) machine_memory: Option<MachineMemory>,
    /// The memory of the instances that `scaling.min` keeps running, and the limit for all instances.
    pub(super) permanent_memory_mb: (u64, u64),
    pub(super) certificates: Vec<Certificate>,
    pub(super) domain_certificates: Vec<CertificateStatus>,
    /// The domains and routes whose restrictions this node cannot enforce.
    pub(super) closed_records: Vec<catalog::registry::ClosedRecord>,
    /// Whether every live node is known to have neither `listen.http` nor `listen.https`.
    pub(super) lacks_domain_listener: bool,
    pub(super) etcd: Etcd,
    /// Whether no secret of this node opens the data key in the store.
    pub(super) lacks_secret: bool,
    pub(super) backup: Backup,
    /// `None` if the store was not queried or did not respond.
    pub(super) executions: Option<background::executions::Capacity>,
    pub(super) workflow_quota: WorkflowQuota,
    /// The workflows whose history this node could not read.
    pub(super) lacking_archives: Vec<(Space, ExecutionId)>,
    /// Why the NATS stream recently rejected events.
    pub(super) queue_overflow: Option<String>,
    pub(super) queue_stats: Stats,
    /// The function with the most deliveries waiting on this node.
    pub(super) largest_backlog: Option<Backlog>,
    /// The work that waits in the groups of the whole cluster. Empty on all nodes but one.
    pub(super) groups: Vec<GroupBacklog>,
    pub(super) paused_functions: Vec<PausedFunction>,
    /// The enabled schedules whose last run failed; `None` if the store was not queried or did not respond.
    pub(super) failed_runs: Option<Vec<(Arc<ScheduleRecord>, FailedRun)>>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct MachineMemory {
    pub(super) total_bytes: u64,
    /// The memory that is free, or that the kernel can reclaim without swapping.
    pub(super) available_bytes: u64,
}

/// What the nodes report about a function that lacks instances or has crashed.
#[derive(Debug)]
pub(super) struct WorkloadFacts<'a> {
    pub(super) name: &'a FunctionKey,
    /// What to call it, such as "worker".
    pub(super) noun: &'static str,
    pub(super) application: Option<String>,
    /// Whether a release of its application is in progress.
    pub(super) is_in_release: bool,
    /// The name of the node that has its volumes.
    pub(super) volume_node: Option<String>,
    /// The nodes that report the function.
    pub(super) views: Vec<NodeView<'a>>,
    /// The number of nodes that must agree on an outage. One without a view sees the function running.
    pub(super) witnesses: usize,
    /// The nodes that are dead or did not respond.
    pub(super) down_nodes: &'a [String],
}

/// One node's view of a function.
#[derive(Debug)]
pub(super) struct NodeView<'a> {
    pub(super) node: &'a str,
    /// Whether the node is one of [`WorkloadFacts::witnesses`].
    pub(super) is_witness: bool,
    pub(super) availability: &'a FunctionAvailability,
}

/// The spaces that are at or near their storage quota for workflows.
#[derive(Debug, Default)]
pub(super) struct WorkflowQuota {
    /// The spaces in which no workflow can start.
    pub(super) full: BTreeSet<Space>,
    /// The spaces that use more than [`Self::WARNING_PERCENT`] of their quota, including the full ones.
    pub(super) nearly_full: BTreeSet<Space>,
}

impl WorkflowQuota {
    /// Higher than the usage at which the details of finished executions are dropped.
    pub(super) const WARNING_PERCENT: u64 = 90;
}

/// The result of opening a TCP connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reachability {
    Open,
    /// Nothing listens there, or a firewall rejects the connection.
    Refused,
    /// The connection timed out, or there is no route.
    Silent,
}

#[derive(Debug)]
pub(super) struct LivePeer {
    pub(super) name: String,
    pub(super) address: SocketAddr,
    pub(super) reach: Reachability,
    /// A lower bound on how far this node's clock is ahead of the peer's; `None` if the peer did not report its time.
    pub(super) clock_lead_ms: Option<i64>,
    /// The peer's `machine.port`, if it is managed.
    pub(super) join_port: Option<(u16, Reachability)>,
    /// The ports at which the peer runs etcd while it is a member.
    pub(super) etcd_ports: Vec<(u16, Reachability)>,
    /// Whether the peer reported that it has neither `listen.http` nor `listen.https`.
    pub(super) lacks_domain_listener: bool,
    /// The peer's values for the settings that must match on all nodes.
    pub(super) settings: BTreeMap<String, String>,
}

#[derive(Debug)]
pub(super) struct DeadPeer {
    pub(super) name: String,
    pub(super) address: SocketAddr,
    pub(super) has_drained: bool,
    /// Whether its peer port was probed and accepted a TCP connection.
    pub(super) accepts_tcp: bool,
}

#[derive(Debug)]
pub(super) struct Certificate {
    pub(super) path: PathBuf,
    /// The validity period, in milliseconds since 1970.
    pub(super) validity: Result<(u64, u64), String>,
}

#[derive(Debug)]
pub(super) enum Etcd {
    /// The store is not etcd.
    Unused,
    /// etcd responds to this node, and other nodes check its members.
    Reachable,
    Unreachable,
    /// etcd's members, each with how long this node has seen it as a learner.
    Members(Vec<(MemberHealth, Duration)>),
}

#[derive(Debug)]
pub(super) enum Backup {
    /// The store was not queried or did not respond.
    Unknown,
    Unscheduled,
    Unreadable(String),
    Scheduled(BackupStatus),
}

/// The record `backups/status`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct BackupStatus {
    pub(super) every_ms: u64,
    pub(super) last_success_at: Option<u64>,
    pub(super) last_error: Option<String>,
    pub(super) destination: String,
    #[serde(default)]
    pub(super) warnings: Vec<String>,
}

/// Returns whether the nodes run etcd themselves. After `hearth cluster init --etcd`, the machines are managed but etcd
/// is not.
pub(super) fn manages_etcd(settings: &Settings) -> bool {
    settings.machine.managed && settings.store.etcd.endpoints.is_empty()
}
