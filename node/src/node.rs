//! The [`Node`] builder, and the [`NodeHandle`] of a running node.

use std::net::{SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use background::{EventSources, Scheduler};
use cluster::identity::Identity;
use cluster::membership::list::VersionConflict;
use cluster::peer::server::PeerServer;
use cluster::{MemberList, Membership};
use config::Settings;
use providers::Launch;
use store::Store;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::secret_check::{SecretCheck, SecretConflict};
use crate::events::Events;
use crate::wire;

mod drainer;
mod jobs;
mod migrations;
mod secret_check;
mod start;
mod stop;
#[cfg(test)]
mod tests;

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
    /// This node's version does not fit the cluster's.
    #[error(transparent)]
    VersionConflict(#[from] VersionConflict),
    /// The config store cannot be opened.
    #[error(transparent)]
    Store(#[from] store::Error),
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
                | Self::VersionConflict(_)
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
    inherited_sockets: Vec<TcpListener>,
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
    /// Duplicates of the client listeners' sockets.
    sockets: Vec<OwnedFd>,
    is_fit_to_serve: bool,
    peer_server: PeerServer,
    membership: Arc<Membership>,
    member_list: Arc<MemberList>,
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
            inherited_sockets: Vec::new(),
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

    /// Reuses the listening sockets of the node's previous process, at which clients may be waiting.
    #[must_use]
    pub fn with_inherited_sockets(mut self, sockets: Vec<TcpListener>) -> Self {
        self.inherited_sockets = sockets;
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
            _ = self.member_list.refused() => {}
        }
    }

    /// The error that would have failed the start if etcd and the other nodes had responded in time.
    pub fn late_start_error(&self) -> Option<StartError> {
        let secret_conflict = self.secret_check.conflict().map(StartError::from);
        secret_conflict.or_else(|| self.member_list.refusal().map(StartError::from))
    }

    /// Makes [`NodeHandle::stop`] leave instances with volumes running, so that the restarted node can adopt them.
    pub fn keep_volumes_running(&self) {
        self.running.control.volumes.keep_running();
    }

    /// Makes [`NodeHandle::stop`] close the listeners early even if no peer can serve the clients, because the node has
    /// failed or no longer belongs to its cluster.
    pub fn mark_unfit_to_serve(&mut self) {
        self.is_fit_to_serve = false;
    }

    /// The sockets at which clients should wait during a restart. Empty if the node has a peer, because a refused client
    /// or load balancer can then try that one at once.
    pub fn sockets_to_keep(&self) -> &[OwnedFd] {
        if self.live_peers() == 0 {
            &self.sockets
        } else {
            &[]
        }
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
}
