//! Selects and constructs the concrete backends, which the rest of the node uses through traits.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use accounts::Accounts;
use actors::executor::{Journal, Launchers};
use actors::supervisor::SupervisorArgs;
use boxed_async::boxed_async;
use bytesize::ByteSize;
use catalog::Quotas;
use cluster::identity::Identity;
use cluster::{LocalState, Membership, PeerClient};
use config::Settings;
use config::settings::{PluginsSettings, QueueBackend};
use gateway::UnknownCaller;
use limits::Limits;
use log_store::LogStore;
use plugins::Hooks;
use protocol::peer::PROTOCOL_VERSION;
use providers::{AnswerLimits, Launch, Outputs};
use providers_local::process::{self, Process};
use providers_local::{Callers, Lambda, SecretDirs};
use store::{EmbeddedStore, EtcdStore, History, Store};
use support::error_chain;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use vault::Vault;

use crate::node::StartError;
use crate::processors::KernelMeter;
use crate::telemetry::Metrics;

pub(crate) mod alerts;
mod archives;
#[cfg_attr(not(feature = "aws"), path = "wire/without_aws.rs")]
mod aws;
pub(crate) mod backups;
pub(crate) mod certificates;
mod containers;
#[cfg(feature = "http")]
mod destinations;
mod firewall;
mod managed_machines;
mod move_to_etcd;
mod outbound;
mod queue;
#[cfg(feature = "http")]
mod remotes;
#[cfg(not(feature = "http"))]
mod without_http;

pub(crate) use aws::{AwsClient, Messages, Sqs, aws_client};
pub(crate) use containers::check_container_runtime;
#[cfg(feature = "http")]
pub(crate) use destinations::destinations;
pub(crate) use firewall::blocked_destinations;
pub(crate) use managed_machines::ManagedMachines;
pub(crate) use move_to_etcd::{check_move, move_to_etcd};
pub(crate) use outbound::{OutboundPolicy, outbound};
pub(crate) use queue::{QueueParts, queue, queue_limits};
#[cfg(not(feature = "http"))]
pub(crate) use without_http::destinations;

/// The share of the machine's memory for instances, unless `executor.memory_max` is set.
const MEMORY_SHARE: (u64, u64) = (3, 4);

/// The dependencies that must exist before the control plane starts.
pub(crate) struct Backends<'a> {
    pub(crate) settings: &'a Arc<Settings>,
    pub(crate) identity: &'a Identity,
    pub(crate) base: LocalState,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) vault: Vault,
    pub(crate) client: Arc<dyn PeerClient>,
    pub(crate) membership: &'a Arc<Membership>,
    pub(crate) heartbeats: store::clock::Heartbeats,
    pub(crate) callers: Callers,
    /// The limits of callers, functions and spaces.
    pub(crate) quotas: Quotas,
    /// Restricts the addresses of webhooks and registries. `None` allows all.
    pub(crate) outbound: Option<Arc<OutboundPolicy>>,
    /// Endpoints on other machines that containers must not reach.
    pub(crate) blocked: providers_local::BlockedDestinations,
    /// Receives the bridges whose firewall rules could not be set.
    pub(crate) firewall_failures: watch::Sender<BTreeMap<String, String>>,
    /// Receives whether the native runtime creates user namespaces, or why not.
    pub(crate) user_namespaces: &'a OnceLock<Result<(), String>>,
    /// Receives the probe of the runtime that the settings select.
    pub(crate) container_probe: &'a OnceLock<Arc<dyn doctor::ContainerProbe>>,
    /// Calls AWS with the node's credentials.
    pub(crate) aws: AwsClient,
    /// Replaces the runtime that the settings select.
    pub(crate) container_runtime: Option<Arc<dyn Launch>>,
    /// The URL of the engine if `docker.host` is not set.
    pub(crate) default_engine: Option<String>,
    /// If false, the node starts without any provider.
    pub(crate) runs_functions: bool,
}

/// Identifies which local instance sent a request to the inner listener.
#[derive(Debug)]
pub(crate) struct Instances(pub(crate) Callers);

#[boxed_async]
impl gateway::Callers for Instances {
    async fn identify(
        &self,
        token: &[u8],
        from: IpAddr,
        traceparent: Option<&str>,
    ) -> Result<gateway::CallingInstance, UnknownCaller> {
        let instance = self.0.find(token).ok_or(UnknownCaller::UnknownToken)?;
        if instance.has_address(from).await {
            Ok(gateway::CallingInstance {
                space: instance.space.clone(),
                function_id: instance.function_id.clone(),
                version: instance.version,
                chain: instance.chain_of_request(traceparent).await,
            })
        } else {
            Err(UnknownCaller::OtherAddress)
        }
    }

    fn is_container(&self, address: IpAddr) -> bool {
        self.0.is_container(address)
    }

    fn divert(&self, stream: TcpStream, from: IpAddr) -> Option<TcpStream> {
        self.0.divert(stream, from)
    }

    async fn identify_endpoint(
        &self,
        key: &str,
        from: IpAddr,
    ) -> Result<(protocol::Space, protocol::FunctionId), UnknownCaller> {
        let instance = self
            .0
            .find_by_endpoint(key)
            .ok_or(UnknownCaller::UnknownToken)?;
        let is_own = instance.has_address(from).await;
        is_own
            .then(|| (instance.space.clone(), instance.function_id.clone()))
            .ok_or(UnknownCaller::OtherAddress)
    }
}

pub(crate) fn identity(settings: &Settings) -> Result<Identity, StartError> {
    let path = &settings.node.data_dir;
    let failed = |why: String| StartError::DataDir {
        path: path.clone(),
        why,
    };
    support::data_dir::prepare(path).map_err(|error| failed(error.to_string()))?;
    Identity::load(path).map_err(|error| failed(error_chain(&error)))
}

pub(crate) async fn store(settings: &Settings) -> Result<Arc<dyn Store>, StartError> {
    let history = History::open(&settings.node.data_dir).await;
    if !settings.store.etcd.is_used() {
        let path = settings.node.data_dir.join("store.redb");
        let opened = tokio::task::spawn_blocking(move || EmbeddedStore::open(path)).await;
        let store = opened.map_err(|error| StartError::Cluster(error.to_string()))??;
        tracing::info!("using the embedded config store: this node shares no records with others");
        return Ok(Arc::new(store.with_history(history).await?));
    }
    let store =
        EtcdStore::connect_with_history(&settings.store.etcd, &settings.cluster.id, history)
            .await?;
    store.check_access().await?;
    let compact_after = settings.queue.compact_after_for(&settings.store);
    if compact_after.is_zero() {
        store.start_growth_warnings(settings.queue.storage_max.as_u64());
    } else if settings.queue.backend_for(&settings.store) != QueueBackend::Etcd {
        store.start_compaction(compact_after);
    }
    Ok(Arc::new(store))
}

/// The plugins of this node; `None` if it has none.
#[cfg(feature = "plugins")]
#[derive(Debug)]
pub(crate) struct Plugins(Option<Arc<plugins_wasm::Plugins>>);

#[cfg(feature = "plugins")]
impl Plugins {
    /// Loads the configured plugins.
    pub(crate) async fn start(settings: &PluginsSettings) -> Result<Self, StartError> {
        if settings.load.is_empty() {
            return Ok(Self(None));
        }
        let loaded = plugins_wasm::Plugins::start(settings).await;
        let loaded = loaded.map_err(|error| StartError::Plugin(error.to_string()))?;
        Ok(Self(Some(Arc::new(loaded))))
    }

    pub(crate) fn hooks(&self) -> Option<Arc<dyn Hooks>> {
        let plugins = self.0.as_ref()?;
        Some(Arc::clone(plugins) as Arc<dyn Hooks>)
    }

    /// Delivers the queued notifications of async plugins.
    pub(crate) async fn drain(&self, deadline: Instant) {
        if let Some(plugins) = &self.0 {
            plugins.drain(deadline).await;
        }
    }
}

/// A no-op replacement for builds without the `plugins` feature.
#[cfg(not(feature = "plugins"))]
#[derive(Debug)]
pub(crate) struct Plugins;

#[cfg(not(feature = "plugins"))]
impl Plugins {
    pub(crate) async fn start(settings: &PluginsSettings) -> Result<Self, StartError> {
        if settings.load.is_empty() {
            Ok(Self)
        } else {
            Err(StartError::Plugin(
                "setting plugins.load is set, expected none: this hearth was built without the feature plugins".to_owned(),
            ))
        }
    }

    pub(crate) fn hooks(&self) -> Option<Arc<dyn Hooks>> {
        None
    }

    pub(crate) async fn drain(&self, _deadline: Instant) {}
}

/// Returns the state that the node gossips until its actors publish their own.
///
/// A memory maximum of 0 means "not known yet". Callers with no other node for a function wait for the update, whereas
/// they would skip a node that reports itself as full.
pub(crate) fn local_state(settings: &Settings, addresses: gateway::Addresses) -> LocalState {
    let listeners = [addresses.functions, addresses.events, addresses.config];
    LocalState {
        name: settings.node.name.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        commit: Some(env!("SOURCE_COMMIT").to_owned()).filter(|commit| !commit.is_empty()),
        protocol_version: PROTOCOL_VERSION,
        cluster_version: protocol::ClusterVersion::CURRENT,
        functions_address: addresses.functions,
        config_address: addresses.config,
        urls: Some(Arc::new(crate::addresses::advertised(settings, listeners))),
        zone: settings.node.zone.clone(),
        labels: settings.node.labels.clone(),
        is_draining: false,
        is_leaving: false,
        drain: None,
        problem: None,
        processors: cluster::membership::Processors::default(),
        has_engine: false,
        allows_processes: false,
        delivery_problem: None,
        secrets: Vec::new(),
        load: cluster::membership::Load::default(),
        hints: Vec::new(),
        images: Vec::new(),
    }
}

pub(crate) async fn advertise(
    settings: &Settings,
    port: u16,
) -> Result<std::net::SocketAddr, StartError> {
    let host = settings
        .node
        .advertise
        .clone()
        .unwrap_or_else(|| settings.listen.peer.ip().to_string());
    cluster::membership::resolve_advertise(&host, port)
        .await
        .map_err(cluster_error)
}

/// Starts enforcing the limits for callers, functions and spaces, which all live nodes share.
pub(crate) fn quotas(
    settings: &Settings,
    store: &Arc<dyn Store>,
    accounts: &Accounts,
    membership: &Membership,
    (tracker, stop): (&TaskTracker, &CancellationToken),
) -> Quotas {
    let members = membership.members();
    let nodes = move || {
        let members = Arc::clone(&members.borrow());
        let others = members.values().filter(|member| member.is_alive).count();
        u32::try_from(others).unwrap_or(u32::MAX).saturating_add(1)
    };
    let limits = Limits::start(limits::Args {
        store: Arc::clone(store),
        settings: settings.quotas.clone(),
        nodes: Arc::new(nodes),
        tracker: tracker.clone(),
        stop: stop.clone(),
    });
    Quotas::new(limits, accounts.clone(), settings.quotas.clone())
}

pub(crate) fn bytes(size: ByteSize) -> usize {
    usize::try_from(size.as_u64()).unwrap_or(usize::MAX)
}

pub(crate) fn cluster_error(error: impl std::error::Error) -> StartError {
    StartError::Cluster(error_chain(&error))
}

impl Backends<'_> {
    /// Opens the providers and builds the supervisor's arguments.
    pub(crate) async fn parts(
        self,
        metrics: &Metrics,
        tracker: &TaskTracker,
        stop: &CancellationToken,
    ) -> Result<SupervisorArgs, StartError> {
        let settings = self.settings;
        let data_dir = settings.node.data_dir.clone();
        let journal_path = data_dir.join("busy");
        let journal = Journal::open_file(&journal_path).map_err(|error| StartError::DataDir {
            path: journal_path,
            why: error.to_string(),
        })?;
        let logs_path = data_dir.join("logs.redb");
        let disk = LogStore::start(log_store::Args {
            path: logs_path.clone(),
            node: settings.node.name.clone(),
            age_max: settings.logs.disk_age_max,
            bytes_max: settings.logs.disk_max.as_u64(),
            disk_reserve_bytes: settings.containers.disk_reserve.map(|size| size.as_u64()),
        });
        let disk = disk.map_err(|error| StartError::DataDir {
            path: logs_path,
            why: error.to_string(),
        })?;
        metrics.export_logs(&disk);
        let outputs = Outputs::with_disk(&settings.logs, &settings.node.name, disk);
        let secrets = SecretDirs::open(&settings.secrets.dir, self.identity.node_id());
        let answer_limits = AnswerLimits::new(&settings.limits);
        let packages = self.packages(tracker, stop)?;
        let setup = providers_local::Setup {
            packages: Some(packages.clone()),
            settings: settings.docker.clone(),
            containers: settings.containers.clone(),
            blocked: self.blocked.clone(),
            outbound: self.outbound.clone(),
            firewall_failures: self.firewall_failures.clone(),
            stop_grace: settings.executor.stop_grace,
            answer_limits,
            cluster: settings.cluster.id.clone(),
            node: self.identity.node_id().clone(),
            generation: self.identity.generation(),
            data_dir: data_dir.clone(),
            outputs: outputs.clone(),
            callers: self.callers.clone(),
            secrets: secrets.clone(),
            lambda: Lambda::new(&settings.lambda),
            tasks: tracker.clone(),
            stop: stop.clone(),
        };
        let mut container = None;
        let mut process = None;
        if self.runs_functions {
            container = match &self.container_runtime {
                Some(runtime) => Some(Arc::clone(runtime)),
                None => {
                    let engine = self.default_engine.clone();
                    let runtime = containers::open(setup, engine, self.user_namespaces).await?;
                    self.container_probe
                        .get_or_init(|| Arc::new(runtime.clone()));
                    runtime.into_launcher()
                }
            };
            process = self.processes(&outputs, secrets, tracker, stop)?;
        }
        let launchers = Launchers { container, process };
        #[cfg(feature = "http")]
        let remotes = Some(self.remotes(answer_limits, tracker, stop)?);
        #[cfg(not(feature = "http"))]
        let remotes: Option<actors::RemoteProviders> = None;
        let remotes = remotes.filter(|_| self.runs_functions).unwrap_or_default();
        Ok(SupervisorArgs {
            settings: Arc::clone(settings),
            node_id: self.identity.node_id().clone(),
            generation: self.identity.generation(),
            peer_address: self.membership.advertised(),
            base: self.base,
            cluster_version: Some(self.membership.version()),
            store: self.store,
            vault: self.vault,
            launchers,
            remotes,
            outputs,
            members: self.membership.members(),
            heartbeats: settings.store.etcd.is_used().then_some(self.heartbeats),
            announce: Arc::clone(self.membership)
                as Arc<dyn actors::router::announce::StateAnnouncer>,
            client: self.client,
            journal,
            memory_max_mb: settings
                .executor
                .memory_max
                .map_or_else(machine_share_mb, |size| size.as_u64() / (1024 * 1024)),
            processors: Arc::new(KernelMeter::new(settings.node.processors)),
            snapshot_path: data_dir.join("functions.snapshot"),
            quotas: Some(self.quotas),
            packages: Some(packages),
            propagate: metrics.propagate(),
            tracker: tracker.clone(),
        })
    }

    fn processes(
        &self,
        outputs: &Outputs,
        secrets: SecretDirs,
        tracker: &TaskTracker,
        stop: &CancellationToken,
    ) -> Result<Option<Arc<dyn Launch>>, StartError> {
        if !self.settings.process.allow {
            return Ok(None);
        }
        if !cfg!(feature = "process") {
            tracing::warn!(
                "this node runs no processes: process.allow is set, but this hearth was built without the feature process"
            );
            return Ok(None);
        }
        let program = std::env::current_exe().map_err(|error| {
            StartError::Cluster(format!(
                "cannot find the path of the hearth binary, which is needed to run processes: {error}"
            ))
        })?;
        #[cfg(test)]
        let program = crate::system::hearth_beside(&program);
        Ok(Some(Arc::new(Process::new(process::Setup {
            guard: crate::open_files::guard_command(program),
            stop_grace: self.settings.executor.stop_grace,
            answer_limits: AnswerLimits::new(&self.settings.limits),
            generation: self.identity.generation(),
            outputs: outputs.clone(),
            callers: self.callers.clone(),
            secrets,
            lambda: Lambda::new(&self.settings.lambda),
            tasks: tracker.clone(),
            stop: stop.clone(),
        }))))
    }
}

/// Returns three quarters of the machine's memory or of the cgroup's memory limit, whichever is lower.
fn machine_share_mb() -> u64 {
    let line_kb = |line: &str| {
        line.strip_prefix("MemTotal:")?
            .trim()
            .strip_suffix("kB")?
            .trim()
            .parse::<u64>()
            .ok()
    };
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let machine_mb = read("/proc/meminfo")
        .lines()
        .find_map(line_kb)
        .map_or(1024, |kb| kb / 1024);
    let group_bytes = [
        "/sys/fs/cgroup/memory.max",
        "/sys/fs/cgroup/memory/memory.limit_in_bytes",
    ]
    .into_iter()
    .filter_map(|path| read(path).trim().parse::<u64>().ok())
    .min();
    let limit_mb = group_bytes.map_or(machine_mb, |bytes| machine_mb.min(bytes / (1024 * 1024)));
    limit_mb * MEMORY_SHARE.0 / MEMORY_SHARE.1
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A caller with no alternative skips a full node, but waits for a node whose capacity is not known yet.
    #[test]
    fn new_node_advertises_no_capacity() {
        let mut settings = Settings::default();
        settings.process.allow = true;
        let address = std::net::SocketAddr::from(([127, 0, 0, 1], 1));
        let addresses = gateway::Addresses {
            functions: address,
            events: address,
            config: address,
            http: None,
            https: None,
        };
        let state = local_state(&settings, addresses);
        assert_eq!(state.load.memory_max_mb, 0);
        assert!(!state.allows_processes && !state.has_engine);
    }
}
