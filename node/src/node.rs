//! Starts one node from its settings, and stops it in order.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use accounts::Accounts;
use cluster::listen::PeerSockets;
use cluster::peer::client::{self, HttpPeerClient};
use cluster::peer::server::{self, PeerServer};
use cluster::{Membership, PeerClient, PeerHandler};
use config::settings::QueueBackend;
use config::{Keyring, Settings, Store};
use events::{EventSources, Executions, Scheduler, scheduler, sources};
use gateway::{Access, Edge, InnerListener, Listeners};
use monitor::Monitor;
use providers_local::Callers;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use vault::Vault;

use crate::events::{Events, Queues};
use crate::open_files;
use crate::telemetry::Metrics;
use crate::wire;

/// The most bytes of a peer's message besides its payload.
const HEAD_BYTES: usize = 128 * 1024;

/// The end of the drain time that is reserved for stopping instances: queued events are given up before.
const EVENTS_MARGIN: Duration = Duration::from_secs(5);

/// Why a node did not start. The text says what to change.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A setting is invalid.
    #[error(transparent)]
    Settings(#[from] config::settings::Error),
    /// The data directory cannot be used.
    #[error("node.data_dir {path}: {why}")]
    DataDir {
        /// The directory.
        path: PathBuf,
        /// The operation and its error.
        why: String,
    },
    /// A plugin cannot be loaded.
    #[error("{0}")]
    Plugin(String),
    /// A client listener cannot be bound, or its certificate cannot be used.
    #[error(transparent)]
    Listen(#[from] gateway::ListenError),
    /// The peer listener cannot be bound.
    #[error("listen.peer {address}: {source}")]
    BindPeer {
        /// The address.
        address: SocketAddr,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// Identity, gossip or peers cannot start.
    #[error("{0}")]
    Cluster(String),
    /// The config store cannot be opened.
    #[error(transparent)]
    Store(#[from] config::store::Error),
    /// The queue of events cannot be opened.
    #[error("{0}")]
    Queue(String),
    /// The native runtime is required and cannot be used.
    #[error(
        "containers.runtime is \"native\", which cannot be used: {0}. With \"engine\", Docker or Podman runs the containers"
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
                | Self::Plugin(_)
                | Self::Listen(gateway::ListenError::Certificate(_))
        )
    }
}

/// Starts nodes.
#[derive(Debug)]
pub struct Node {
    settings: Arc<Settings>,
    store: Option<Arc<dyn Store>>,
    default_engine: Option<String>,
}

/// A running node. Dropping this does not stop it: use [`NodeHandle::stop`].
#[derive(Debug)]
pub struct NodeHandle {
    settings: Arc<Settings>,
    addresses: gateway::Addresses,
    peer_address: SocketAddr,
    running: actors::supervisor::Running,
    scheduler: Scheduler,
    event_sources: EventSources,
    events: Events,
    plugins: wire::Plugins,
    edge: gateway::Serving,
    edge_shutdown: CancellationToken,
    peer_server: PeerServer,
    membership: Arc<Membership>,
    stop: CancellationToken,
    tracker: TaskTracker,
}

impl Node {
    /// Creates a node with these settings, which also select its store.
    pub fn new(settings: Settings) -> Self {
        Self {
            settings: Arc::new(settings),
            store: None,
            default_engine: None,
        }
    }

    /// Uses an open store, which other nodes in this process share.
    #[must_use]
    pub fn with_store(mut self, store: Arc<dyn Store>) -> Self {
        self.store = Some(store);
        self
    }

    /// Uses the engine at this URL unless `docker.host` is set. Unlike that setting, it does not rule out the native runtime.
    #[must_use]
    pub fn with_default_engine(mut self, url: String) -> Self {
        self.default_engine = Some(url);
        self
    }

    /// Starts the node. It listens when this returns; `/v1/ready` tells whether it is ready.
    ///
    /// # Errors
    /// [`StartError`]; then no part of the node is left running.
    pub async fn start(self, metrics: &Metrics) -> Result<NodeHandle, StartError> {
        let Self {
            settings,
            store,
            default_engine,
        } = self;
        let admin_token = settings.auth.read_admin_token()?;
        let identity = wire::identity(&settings)?;
        let keyring =
            watch::Sender::new(Keyring::read(&settings.cluster, &settings.node.data_dir)?);
        let aws = wire::aws_client(&settings)?;
        let plugins = wire::Plugins::start(&settings.plugins).await?;
        let unused = Settings::unused_variables();
        if !unused.is_empty() {
            tracing::warn!(
                variables = unused.join(", "),
                "ignoring environment variables that are not settings; Kubernetes sets such variables for each service, unless \
                 enableServiceLinks is false"
            );
        }
        let unencrypted = settings.unencrypted_listeners();
        if !unencrypted.is_empty() {
            tracing::warn!(
                listeners = unencrypted.join(", "),
                "these listeners are reachable from other hosts without TLS, so requests and tokens can be read in transit: \
                 set tls.cert_file and tls.key_file, unless a proxy with TLS is in front"
            );
        }
        if settings.exposes_sign_up() {
            tracing::warn!(
                listener = %settings.listen.functions,
                "sign-up is open: anyone who reaches this listener can create an account and run containers; set auth.sign_up to \
                 \"admin\", unless that is intended"
            );
        }
        // All ports are bound first, so that nothing has to be undone if one is taken.
        let listeners = Listeners::bind(&settings)?.with_files_max(open_files::limit());
        let inner = InnerListener::bind(settings.listen.inner_port, identity.node_id())
            .map_err(gateway::ListenError::from)?;
        let sockets =
            PeerSockets::bind(settings.listen.peer).map_err(|source| StartError::BindPeer {
                address: settings.listen.peer,
                source,
            })?;
        let store = match store {
            Some(store) => store,
            None => wire::store(&settings).await?,
        };
        let (stop, tracker) = (CancellationToken::new(), TaskTracker::new());
        tracker.spawn(store.history().run(Arc::clone(&store), stop.clone()));
        let vault = Vault::with_copy(
            Arc::clone(&store),
            &settings.cluster.id,
            keyring.subscribe(),
            &settings.node.data_dir,
        );
        tracker.spawn(vault.clone().follow(stop.clone()));
        let base = wire::local_state(&settings, listeners.addresses());
        let advertise = wire::advertise(&settings, sockets.address.port()).await?;
        let membership = Membership::start(cluster::membership::Args {
            settings: &settings.cluster,
            identity: &identity,
            keyring: keyring.subscribe(),
            local: base.clone(),
            socket: sockets.gossip,
            advertise,
            shutdown: stop.clone(),
        })
        .await
        .map_err(wire::cluster_error)?;
        let membership = Arc::new(membership);
        tracker.spawn(Keyring::watch_secret_file(
            settings.cluster.clone(),
            keyring,
            stop.clone(),
        ));
        let queues = Queues::open(&settings, &identity, &membership).await?;
        let outbound = wire::outbound(&settings, &membership);
        let blocked = wire::blocked_destinations(&settings, &membership, queues.custom()).await?;
        let destinations = wire::destinations(&settings, outbound.clone())?;
        let body_bytes_max = wire::bytes(settings.limits.body_max) + HEAD_BYTES;
        let client: Arc<dyn PeerClient> = Arc::new(HttpPeerClient::new(client::Args {
            identity: &identity,
            settings: &settings.cluster,
            members: membership.members(),
            body_bytes_max: wire::bytes(settings.limits.answer_max) + HEAD_BYTES,
        }));
        let callers = Callers::new(inner.address(), inner.more());
        let inner_address = inner.address();
        let accounts = Accounts::start(accounts::Args {
            store: Arc::clone(&store),
            vault: vault.clone(),
            settings: settings.auth.clone(),
            cluster_id: settings.cluster.id.as_str().into(),
            node: settings.node.name.as_str().into(),
            data_dir: settings.node.data_dir.clone(),
            tracker: tracker.clone(),
            stop: stop.clone(),
        })
        .await;
        let quotas = wire::quotas(&settings, &store, &accounts, &membership, (&tracker, &stop));
        let parts = wire::Backends {
            settings: &settings,
            identity: &identity,
            base,
            store: Arc::clone(&store),
            vault,
            client,
            membership: &membership,
            callers: callers.clone(),
            quotas,
            outbound,
            blocked,
            aws: aws.clone(),
            default_engine,
        };
        let parts = Box::pin(parts.parts(metrics, &tracker, &stop)).await?;
        let running = actors::supervisor::start(parts).await?;
        let handler: Arc<dyn PeerHandler> = Arc::clone(&running.serving) as Arc<dyn PeerHandler>;
        let peer_server = PeerServer::start(server::Args {
            listener: sockets.calls,
            identity: &identity,
            settings: &settings.cluster,
            members: membership.members(),
            handler,
            body_bytes_max,
            shutdown: stop.clone(),
        })
        .map_err(wire::cluster_error)?;
        let addresses = listeners.addresses();
        let audit = queues.audit(&settings);
        tracker.spawn(stop.clone().run_until_cancelled_owned(audit));
        let executions = Executions::new(
            Arc::clone(&store),
            settings.executions.clone(),
            settings.node.name.as_str().into(),
        );
        let events = queues.start(
            &settings,
            (&running.control, executions.clone()),
            &plugins,
            destinations,
        );
        let run_maintenance = executions.run_maintenance(Arc::clone(&events.emitter) as _);
        tracker.spawn(stop.clone().run_until_cancelled_owned(run_maintenance));
        let scheduler = Scheduler::start(scheduler::Args {
            settings: settings.schedules.clone(),
            node_id: identity.node_id().clone(),
            node_name: settings.node.name.as_str().into(),
            generation: identity.generation(),
            store: Arc::clone(&store),
            registry: running.control.registry.clone(),
            members: membership.members(),
            fire: Arc::clone(&events.emitter) as _,
            clock: support::clock::now_ms,
        });
        let sqs: Arc<dyn sources::SqsApi> = Arc::new(wire::Sqs(aws));
        let event_sources = EventSources::start(sources::Args {
            settings: Arc::clone(&settings),
            node_id: identity.node_id().clone(),
            generation: identity.generation(),
            store: Arc::clone(&store),
            registry: running.control.registry.clone(),
            members: membership.members(),
            node: Arc::new(running.control.clone()),
            sqs: Arc::clone(&sqs),
        });
        let shares_dead_letters = matches!(
            settings.queue.backend_for(&settings.store),
            QueueBackend::Etcd | QueueBackend::JetStream
        );
        let monitor = Monitor::new(
            running.control.clone(),
            Arc::clone(&events.emitter),
            shares_dead_letters,
        );
        let sampler = Arc::clone(&monitor).run_sampler();
        tracker.spawn(stop.clone().run_until_cancelled_owned(sampler));
        let upkeep = metrics.clone().run_upkeep();
        tracker.spawn(stop.clone().run_until_cancelled_owned(upkeep));
        let edge = Edge::new(
            listeners,
            &settings,
            running.control.clone(),
            Arc::clone(&events.emitter),
            Access {
                admin_token,
                accounts: Some(accounts),
            },
            metrics.render(),
            metrics.request_context(),
        )
        .with_monitor(monitor)
        .with_sqs(sqs)
        .with_inner(inner, Arc::new(wire::Instances(callers)));
        let edge_shutdown = CancellationToken::new();
        let edge = edge.serve(edge_shutdown.clone(), &tracker);
        tracing::info!(
            node = %settings.node.name, id = %identity.node_id(), generation = %identity.generation(),
            functions = %addresses.functions, events = %addresses.events, config = %addresses.config, peer = %sockets.address,
            inner = %inner_address, data_dir = %settings.node.data_dir.display(),
            "node started"
        );
        let peer_address = sockets.address;
        Ok(NodeHandle {
            settings,
            addresses,
            peer_address,
            running,
            scheduler,
            event_sources,
            events,
            plugins,
            edge,
            edge_shutdown,
            peer_server,
            membership,
            stop,
            tracker,
        })
    }
}

impl NodeHandle {
    /// The addresses for clients.
    pub fn addresses(&self) -> gateway::Addresses {
        self.addresses
    }

    /// The address for peers.
    pub fn peer_address(&self) -> SocketAddr {
        self.peer_address
    }

    /// Resolves when the node cannot continue: an actor failed permanently, or gossip ended.
    pub async fn failed(&self) {
        tokio::select! {
            () = self.running.handle.broken() => {}
            () = self.membership.failed() => tracing::error!("gossip failed, stopping the node"),
        }
    }

    /// Drains and stops the node. In order: it reports itself as draining to load balancers and peers, leaves schedules to the
    /// other nodes, stops accepting connections, finishes requests in flight, delivers queued events, and stops the instances and
    /// actors. Work that is unfinished after `node.drain_timeout` is cancelled.
    pub async fn stop(self) {
        let deadline = Instant::now() + self.settings.node.drain_timeout;
        tracing::info!(node = %self.settings.node.name, "draining");
        self.running.handle.begin_drain();
        // From now on the other nodes fire the schedules and poll the event sources.
        self.event_sources.begin_drain();
        let delayed = Instant::now() + self.settings.node.drain_delay;
        tokio::join!(
            self.scheduler.stop(deadline),
            tokio::time::sleep_until(deadline.min(delayed)),
        );
        self.edge_shutdown.cancel();
        // Queued events are still delivered meanwhile. Their delivery is drained only when no request can emit more.
        let events_until = deadline - EVENTS_MARGIN.min(self.settings.node.drain_timeout / 4);
        let client_work = async {
            let batches = self.event_sources.stop(events_until);
            let (is_drained, ()) = tokio::join!(self.edge.finish(deadline), batches);
            self.events.drain(events_until).await;
            self.plugins.drain(events_until).await;
            is_drained
        };
        let (is_drained, ()) = tokio::join!(client_work, self.peer_server.drain(deadline));
        if !is_drained {
            tracing::warn!("drain deadline passed (node.drain_timeout), requests interrupted");
        }
        // Only now, as functions in flight may have called others through this listener.
        self.edge.end(deadline).await;
        self.running.handle.stop(deadline).await;
        self.membership.shutdown().await;
        self.stop.cancel();
        self.tracker.close();
        let _ = tokio::time::timeout_at(deadline, self.tracker.wait()).await;
        tracing::info!(node = %self.settings.node.name, "stopped");
    }
}
