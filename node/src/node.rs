//! The [`Node`] builder, and the [`NodeHandle`] that shuts a running node down in order.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use background::{EventSources, Scheduler};
use cluster::Membership;
use cluster::identity::Identity;
use cluster::peer::server::PeerServer;
use config::{Settings, Store};
use providers::Launch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::secret_check::{SecretCheck, SecretConflict};
use crate::events::Events;
use crate::wire;

mod drainer;
mod jobs;
mod secret_check;
mod start;
#[cfg(test)]
mod tests;

/// Time reserved at the end of a drain for stopping instances. Event delivery stops this long before the deadline.
const EVENTS_MARGIN: Duration = Duration::from_secs(5);
/// How long to wait for peers to start replacements for this node's instances.
const HANDOFF_MAX: Duration = Duration::from_secs(10);

/// The reason a node failed to start. The message tells the operator what to change.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A setting is invalid.
    #[error(transparent)]
    Settings(#[from] config::settings::Error),
    /// The data directory cannot be used.
    #[error("node.data_dir {path}: {why}")]
    DataDir {
        path: PathBuf,
        /// The operation and its error.
        why: String,
    },
    /// A plugin cannot be loaded.
    #[error("{0}")]
    Plugin(String),
    /// A listener's port is already in use.
    #[error(
        "{key} {address}: address already in use; stop the program that listens there, or choose another port with {} or in the settings file",
        port_option(key)
    )]
    PortInUse {
        /// The setting that names the address.
        key: &'static str,
        address: SocketAddr,
    },
    /// A client listener cannot be bound, or its certificate cannot be used.
    #[error(transparent)]
    Listen(#[from] gateway::ListenError),
    /// The peer listener cannot be bound.
    #[error("listen.peer {address}: {source}")]
    BindPeer {
        address: SocketAddr,
        source: std::io::Error,
    },
    /// Identity, gossip or peers cannot start.
    #[error("{0}")]
    Cluster(String),
    /// Another node on the same etcd uses a different cluster secret.
    #[error(transparent)]
    SecretConflict(#[from] SecretConflict),
    /// The config store cannot be opened.
    #[error(transparent)]
    Store(#[from] config::store::Error),
    /// The event queue cannot be opened.
    #[error("{0}")]
    Queue(String),
    /// The records or the queue of a single node cannot be moved to etcd.
    #[error("moving this node's data to etcd failed, and the next start tries again: {0}")]
    MoveToEtcd(String),
    /// The native runtime is required and cannot be used.
    #[error(
        "containers.runtime is \"native\", which cannot be used: {0}. Set it to \"engine\" to run containers with Docker or Podman"
    )]
    NativeRuntime(String),
    /// An actor cannot start.
    #[error(transparent)]
    Actors(#[from] actors::supervisor::StartError),
}

impl StartError {
    /// Whether the settings are invalid, as opposed to an unavailable resource.
    pub fn is_settings_error(&self) -> bool {
        matches!(
            self,
            Self::Settings(_)
                | Self::SecretConflict(_)
                | Self::Plugin(_)
                | Self::Listen(gateway::ListenError::Certificate(_))
        )
    }

    /// Converts an "address in use" error to [`StartError::PortInUse`], and returns other errors unchanged.
    fn classify_bind_failure(self) -> Self {
        let (key, address, kind) = match &self {
            Self::Listen(gateway::ListenError::Bind(error)) => {
                (error.key, error.address, error.source.kind())
            }
            Self::BindPeer { address, source } => ("listen.peer", *address, source.kind()),
            _ => return self,
        };
        if kind == std::io::ErrorKind::AddrInUse {
            Self::PortInUse { key, address }
        } else {
            self
        }
    }
}

/// The option of `hearth node` and `hearth dev` that sets the port of a listener.
fn port_option(key: &str) -> String {
    match key.trim_start_matches("listen.") {
        "inner_port" => format!("--set {key}=PORT"),
        listener => format!("--{listener}-listen HOST:PORT"),
    }
}

/// Builder for a node.
#[derive(Debug)]
pub struct Node {
    settings: Arc<Settings>,
    store: Option<Arc<dyn Store>>,
    /// Replaces the runtime that the settings select. Only tests set this.
    container_runtime: Option<Arc<dyn Launch>>,
    default_engine: Option<String>,
    settings_file: Option<PathBuf>,
    agent: Option<Arc<machines::Agent>>,
}

/// A running node. Dropping this does not stop it: use [`NodeHandle::stop`].
#[derive(Debug)]
pub struct NodeHandle {
    settings: Arc<Settings>,
    addresses: gateway::Addresses,
    peer_address: SocketAddr,
    running: actors::supervisor::RunningControlPlane,
    scheduler: Scheduler,
    event_sources: EventSources,
    events: Events,
    plugins: wire::Plugins,
    edge: gateway::RunningEdge,
    edge_shutdown: CancellationToken,
    peer_server: PeerServer,
    membership: Arc<Membership>,
    secret_check: SecretCheck,
    stop: CancellationToken,
    tracker: TaskTracker,
    /// Keeps the data directory locked.
    identity: Identity,
}

impl Node {
    /// Creates a node with these settings, which also select its store.
    pub fn new(settings: Settings) -> Self {
        Self {
            settings: Arc::new(settings),
            store: None,
            container_runtime: None,
            default_engine: None,
            settings_file: None,
            agent: None,
        }
    }

    /// Uses an open store, which other nodes in this process share.
    #[must_use]
    pub fn with_store(mut self, store: Arc<dyn Store>) -> Self {
        self.store = Some(store);
        self
    }

    /// Sets the path of the settings file, which single-node backups include.
    #[must_use]
    pub fn with_settings_file(mut self, file: Option<PathBuf>) -> Self {
        self.settings_file = file;
        self
    }

    /// Attaches a managed machine's agent, which enables the machine management API.
    #[must_use]
    pub fn with_agent(mut self, agent: Arc<machines::Agent>) -> Self {
        self.agent = Some(agent);
        self
    }

    /// Uses the engine at this URL unless `docker.host` is set. Unlike that setting, it does not rule out the native runtime.
    #[must_use]
    pub fn with_default_engine(mut self, url: String) -> Self {
        self.default_engine = Some(url);
        self
    }
}

impl NodeHandle {
    /// The bound addresses of the client listeners.
    pub fn addresses(&self) -> gateway::Addresses {
        self.addresses
    }

    /// The bound address of the peer listener.
    pub fn peer_address(&self) -> SocketAddr {
        self.peer_address
    }

    pub(crate) fn has_loaded_records(&self) -> bool {
        self.running.control.registry.load().is_loaded
    }

    pub(crate) fn live_peers(&self) -> usize {
        let members = Arc::clone(&self.membership.members().borrow());
        members.values().filter(|member| member.is_alive).count()
    }

    /// Resolves when the node cannot continue: an actor failed permanently, gossip ended, or there is a
    /// [`NodeHandle::late_start_error`].
    pub async fn failed(&self) {
        tokio::select! {
            () = self.running.handle.broken() => {}
            () = self.membership.failed() => tracing::error!("gossip failed, stopping the node"),
            Some(_) = self.secret_check.wait() => {}
        }
    }

    /// The error that would have failed the start if etcd and the other nodes had responded in time.
    pub fn late_start_error(&self) -> Option<StartError> {
        self.secret_check.conflict().map(StartError::from)
    }

    /// Makes [`NodeHandle::stop`] leave instances with volumes running, so that the restarted node can adopt them.
    pub fn keep_volumes_running(&self) {
        self.running.control.volumes.keep_running();
    }

    /// The longest stop timeout among functions with volumes on this node. Shutdown may take this long in addition to
    /// `node.drain_timeout`.
    pub fn volumes_stop_timeout(&self) -> Option<Duration> {
        let control = &self.running.control;
        let registry = control.registry.load();
        let records = registry.iter().chain(registry.published());
        let local = records.filter(|registered| {
            registered
                .placed_volume()
                .is_some_and(|volume| volume.node_id == *self.identity.node_id())
        });
        let timeouts = local.map(|registered| {
            registered
                .function
                .stop_timeout()
                .unwrap_or(self.settings.executor.stop_grace)
        });
        timeouts
            .max()
            .filter(|_| !control.volumes.is_kept_running())
    }

    /// Drains and stops the node. Work that is unfinished after `node.drain_timeout` is cancelled.
    ///
    /// 1. Gossip `leaving`, and wait for peers to start replacements for this node's instances.
    /// 2. Report not ready and gossip `draining`. Other nodes take over schedules and SQS polling.
    /// 3. After `node.drain_delay`, which lets load balancers notice, stop accepting connections.
    /// 4. Finish running calls, and deliver events that are queued only in memory.
    /// 5. Close the inner listener, stop the instances and actors, and leave the cluster.
    pub async fn stop(self) {
        let deadline = Instant::now() + self.settings.node.drain_timeout();
        let volumes_timeout = self.volumes_stop_timeout().unwrap_or_default();
        tracing::info!(node = %self.settings.node.name, "draining");
        let handoff = HANDOFF_MAX.min(self.settings.node.drain_timeout() / 3);
        self.running.handoff.run(Instant::now() + handoff).await;
        self.running.handle.begin_drain();
        // From now on the other nodes fire the schedules and poll the event sources.
        self.event_sources.begin_drain();
        let delayed = Instant::now() + self.settings.node.drain_delay;
        tokio::join!(
            self.scheduler.stop(deadline),
            tokio::time::sleep_until(deadline.min(delayed)),
        );
        self.edge_shutdown.cancel();
        // Delivery continues for now. The queues are drained only once no request can emit more events.
        let events_until = deadline - EVENTS_MARGIN.min(self.settings.node.drain_timeout() / 4);
        let invoker = &self.running.control.invoker;
        let client_work = async {
            let batches = self.event_sources.stop(events_until);
            let (is_drained, ()) = tokio::join!(self.edge.finish(deadline), batches);
            invoker.finish_detached(events_until).await;
            self.events.drain(events_until).await;
            self.plugins.drain(events_until).await;
            is_drained
        };
        let (is_drained, ()) = tokio::join!(client_work, self.peer_server.drain(deadline));
        if !is_drained {
            tracing::warn!("drain deadline passed (node.drain_timeout), requests interrupted");
        }
        invoker.finish_detached(events_until).await;
        // The inner listener closes last, because running functions use it to call other functions.
        self.edge.end(deadline).await;
        let deadline = deadline + volumes_timeout;
        self.running.handle.stop(deadline).await;
        self.membership.shutdown().await;
        self.stop.cancel();
        self.tracker.close();
        let _ = tokio::time::timeout_at(deadline, self.tracker.wait()).await;
        self.running.control.output.disk().close().await;
        tracing::info!(node = %self.settings.node.name, "stopped");
    }
}
