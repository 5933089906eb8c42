//! Builds and starts a node's control plane.

use std::path::PathBuf;
use std::sync::Arc;

use catalog::access::AccessRules;
use catalog::registry::follow::Source;
use catalog::snapshot::Publisher;
use catalog::{Backup, Catalog, Quotas, Registry};
use cluster::{LocalState, Members, PeerClient};
use config::Settings;
use config::settings::QueueBackend;
use peer_requests::{Handlers, Peers};
use protocol::NodeId;
use providers::Outputs;
use ractor::Actor;
use store::Store;
use store::clock::Heartbeats;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use vault::Vault;

use super::handoff::Handoff;
use super::{Args, Handle, Supervisor};
use crate::actor_table::{ActorTable, Depths, Name};
use crate::availability::Availability;
use crate::builds::{Builds, StepRunner};
use crate::calls::{CallMeters, RegisteredFunctions};
use crate::condition::Condition;
use crate::control::Control;
use crate::executor;
use crate::executor::joining::{JOIN_TIMEOUT, Joining};
use crate::images::Images;
use crate::instances::pool_checks::PoolChecks;
use crate::instances::wait_queue::WaitLimit;
use crate::instances::{Budget, Journal, Launchers, Pools};
use crate::invoker::{self, InFlight, Invoker, TracePropagator};
use crate::log_sweep::LogSweep;
use crate::output::ClusterOutput;
use crate::private_names::{Relay, Tunnels};
use crate::processors::CpuMeter;
use crate::registry_cache;
use crate::remotes::RemoteProviders;
use crate::replacement::Replacements;
use crate::restart::Restarts;
use crate::router::announce::{Announcer, StateAnnouncer};
use crate::router::site_reader::{SiteReader, zone_hash};
use crate::router::{self, RouteTable};
use crate::scaling_report::ScalingReports;
use crate::secrets::SecretResolver;
use crate::serving::Serving;
use crate::view::{self, NodeView};
use crate::volumes::{self, LocalVolumes};

/// The dependencies of a node's control plane; the caller chooses the backends.
#[derive(Debug)]
pub struct SupervisorArgs {
    pub settings: Arc<Settings>,
    /// The node's permanent id.
    pub node_id: NodeId,
    /// Changes each time the node restarts.
    pub generation: protocol::Generation,
    /// The address at which peers reach this node.
    pub peer_address: std::net::SocketAddr,
    /// The constant part of the node's gossiped state.
    pub base: LocalState,
    /// `None` assumes the current version.
    pub cluster_version: Option<watch::Receiver<Option<protocol::ClusterVersion>>>,
    pub store: Arc<dyn Store>,
    /// Encrypts and decrypts secrets.
    pub vault: Vault,
    pub launchers: Launchers,
    pub remotes: RemoteProviders,
    /// The output of functions.
    pub outputs: Outputs,
    /// The members that gossip reports.
    pub members: watch::Receiver<Arc<Members>>,
    /// The peers that the store reports as running; `None` if the store is not shared.
    pub heartbeats: Option<Heartbeats>,
    /// Publishes this node's state to gossip.
    pub announce: Arc<dyn StateAnnouncer>,
    /// Calls peers.
    pub client: Arc<dyn PeerClient>,
    /// Records which instances are running calls.
    pub journal: Journal,
    /// The memory for all instances together, in MiB.
    pub memory_max_mb: u64,
    /// Measures the node's CPU load.
    pub processors: Arc<dyn CpuMeter>,
    /// Where the snapshot of the functions is kept.
    pub snapshot_path: PathBuf,
    /// Rate and concurrency limits; `None` for no limits.
    pub quotas: Option<Quotas>,
    /// The zip archives of functions and layers; `None` to store none.
    pub packages: Option<blob_store::Packages>,
    /// Connects spans with trace context.
    pub propagate: Option<Arc<dyn TracePropagator>>,
    /// Tracks every task.
    pub tracker: TaskTracker,
}

/// A running control plane.
#[derive(Debug, Clone)]
pub struct RunningControlPlane {
    /// The services that the gateway uses.
    pub control: Control,
    /// Handles requests from peers.
    pub serving: Arc<Serving>,
    /// Drains and stops the actors.
    pub handle: Handle,
    /// Moves instances to peers before a drain.
    pub handoff: Handoff,
}

/// An actor did not start, so the node cannot start.
#[derive(Debug, thiserror::Error)]
#[error("the node's actors cannot start: {0}")]
pub struct StartError(String);

/// Starts the actors: registry cache, executor, router.
///
/// # Errors
/// When an actor cannot start.
pub async fn start(parts: SupervisorArgs) -> Result<RunningControlPlane, StartError> {
    let startup = Startup::new(parts);
    let announcer = startup.announcer();
    let relay = startup.relay();
    let handle = startup.spawn_supervisor(&announcer).await?;
    Ok(startup.connect(announcer, handle, relay))
}

/// The dependencies, and the state that the actors share with their readers.
struct Startup {
    parts: SupervisorArgs,
    node_name: Arc<str>,
    registry: Publisher<Registry>,
    pools: Publisher<Pools>,
    routes: Publisher<RouteTable>,
    budget: Budget,
    site_reader: SiteReader,
    secrets: SecretResolver,
    volumes: LocalVolumes,
    peers: Peers,
    actor_table: ActorTable,
    depths: Depths,
    in_flight: InFlight,
    calls: Arc<CallMeters>,
}

impl Startup {
    fn new(parts: SupervisorArgs) -> Self {
        let settings = &parts.settings;
        let instances_max = u32::try_from(settings.executor.instances_max).unwrap_or(u32::MAX);
        let budget = Budget::new(parts.memory_max_mb, instances_max);
        let registry = Publisher::new(Registry::default());
        let pools = Publisher::new(Pools::default());
        let routes = Publisher::new(RouteTable::default());
        let condition = Condition::new(Arc::clone(&parts.processors));
        let peers = cluster::peers(parts.members.clone(), Arc::clone(&parts.client));
        Self {
            volumes: LocalVolumes::new(volumes::Parts {
                node_id: parts.node_id.clone(),
                node_name: settings.node.name.as_str().into(),
                labels: parts.base.labels.clone(),
                condition: condition.clone(),
                disks: parts
                    .launchers
                    .container
                    .as_ref()
                    .and_then(|launcher| launcher.disks()),
                store: Arc::clone(&parts.store),
                confirmations_dir: parts.snapshot_path.with_file_name("confirmed-disks"),
                pools: pools.reader(),
                peers: peers.clone(),
            }),
            peers,
            site_reader: SiteReader {
                node_id: parts.node_id.clone(),
                launchers: parts.launchers.clone(),
                budget: budget.clone(),
                condition,
                labels: Arc::new(parts.base.labels.clone()),
                zone: zone_hash(&parts.base),
                pack_until: settings.executor.pack_until,
            },
            node_name: settings.node.name.as_str().into(),
            calls: Arc::new(CallMeters::new(registry.reader())),
            registry,
            pools,
            routes,
            budget,
            secrets: SecretResolver::new(parts.vault.clone(), Arc::clone(&parts.store)),
            actor_table: ActorTable::default(),
            depths: Depths::default(),
            in_flight: InFlight::default(),
            parts,
        }
    }

    /// Creates the relay through which containers reach private names on any node.
    fn relay(&self) -> Arc<Relay> {
        let parts = &self.parts;
        let relay = Arc::new(Relay {
            node_id: parts.node_id.clone(),
            node_name: Arc::clone(&self.node_name),
            registry: self.registry.reader(),
            pools: self.pools.reader(),
            routes: self.routes.reader(),
            client: Arc::clone(&parts.client),
            start_timeout: parts.settings.node.start_timeout,
            connections_max: parts.settings.containers.private_connections_max,
            connections: Arc::default(),
            index: Default::default(),
            waker: Default::default(),
        });
        if let Some(runtime) = &parts.launchers.container {
            runtime.set_private_names(Arc::clone(&relay) as _);
        }
        relay
    }

    fn announcer(&self) -> Announcer {
        let parts = &self.parts;
        let settings = &self.parts.settings;
        Announcer {
            base: parts.base.clone(),
            hints_max: settings.cluster.hints_max,
            images_max: settings.cluster.images_max,
            pools: self.pools.reader(),
            budget: self.budget.clone(),
            launchers: parts.launchers.clone(),
            in_flight: self.in_flight.clone(),
            is_draining: Arc::clone(self.actor_table.draining()),
            condition: self.site_reader.condition.clone(),
            announce: Arc::clone(&parts.announce),
        }
    }

    fn supervisor_args(&self, announcer: &Announcer) -> Args {
        let parts = &self.parts;
        let settings = &self.parts.settings;
        Args {
            registry_cache: registry_cache::Args {
                source: Source {
                    store: Arc::clone(&parts.store),
                    snapshot_path: parts.snapshot_path.clone(),
                    cluster_id: settings.cluster.id.clone(),
                },
                publisher: self.registry.clone(),
                tracker: parts.tracker.clone(),
                depth: self.depths.registry_cache.clone(),
            },
            executor: executor::Args {
                site_reader: self.site_reader.clone(),
                generation: parts.generation,
                settings: settings.executor.clone(),
                wait_limit: WaitLimit::of(settings),
                start_timeout: settings.node.start_timeout,
                joined_by: self.joined_by(),
                joining: Joining::new(parts.heartbeats.clone()),
                launchers: parts.launchers.clone(),
                budget: self.budget.clone(),
                pool_checks: PoolChecks::default(),
                journal: parts.journal.clone(),
                outputs: parts.outputs.clone(),
                log_sweep: LogSweep {
                    disk: parts.outputs.disk().clone(),
                    functions: RegisteredFunctions(self.registry.reader()),
                    store: Arc::clone(&parts.store),
                    age_max: settings.logs.disk_age_max,
                },
                remotes: parts.remotes.clone(),
                volumes: self.volumes.clone(),
                secrets: self.secrets.clone(),
                client: Arc::clone(&parts.client),
                registry: self.registry.reader(),
                routes: self.routes.reader(),
                publisher: self.pools.clone(),
                tracker: parts.tracker.clone(),
                depth: self.depths.executor.clone(),
            },
            router: router::Args {
                probe_interval: settings.cluster.probe_interval,
                gossip_interval: settings.cluster.gossip_interval,
                misses_max: settings.cluster.probe_misses_max,
                members: parts.members.clone(),
                client: Arc::clone(&parts.client),
                announcer: announcer.clone(),
                publisher: self.routes.clone(),
                tracker: parts.tracker.clone(),
                depth: self.depths.router.clone(),
            },
            actor_table: self.actor_table.clone(),
            broken: CancellationToken::new(),
        }
    }

    /// Starts the supervisor, which starts the other actors.
    async fn spawn_supervisor(&self, announcer: &Announcer) -> Result<Handle, StartError> {
        let args = self.supervisor_args(announcer);
        let actor_table = self.actor_table.clone();
        let broken = args.broken.clone();
        let (supervisor, supervised) = Actor::spawn(None, Supervisor, args)
            .await
            .map_err(|error| StartError(error.to_string()))?;
        actor_table.set(Name::Supervisor, supervisor.get_cell());
        // Nothing restarts the supervisor, so the node ends with it.
        let actors = actor_table.clone();
        let node_failure = broken.clone();
        self.parts.tracker.spawn(async move {
            if let Err(error) = supervised.await {
                tracing::error!(%error, "supervisor task failed");
            }
            if !actors.is_draining() {
                tracing::error!("supervisor ended, stopping the node");
                node_failure.cancel();
            }
        });
        Ok(Handle::new(supervisor, actor_table, broken))
    }

    /// Builds the services that clients and peers call.
    fn connect(
        self,
        announcer: Announcer,
        handle: Handle,
        relay: Arc<Relay>,
    ) -> RunningControlPlane {
        let parts = &self.parts;
        let settings = &self.parts.settings;
        let routes = &self.routes;
        let client = &parts.client;
        let invoker = self.invoker();
        let images = Images::new(
            parts.launchers.clone(),
            self.volumes.clone(),
            routes.reader(),
            (Arc::clone(client), &self.peers),
            settings.docker.resolve_timeout,
            settings.process.allow,
            settings.queue.backend != Some(QueueBackend::Memory),
        )
        .with_capacity(catalog::NodeCapacity {
            id: parts.node_id.clone(),
            memory_mb: self.budget.memory_max_mb(),
            instances: self.budget.instances_max(),
        })
        .with_blobs(parts.packages.as_ref(), self.registry.reader());
        let output = ClusterOutput::new(parts.outputs.clone(), routes.reader(), Arc::clone(client));
        let functions = RegisteredFunctions(self.registry.reader());
        output.disk().set_functions(Box::new(functions));
        let catalog = self.catalog(&images);
        let backup = Backup::new(Arc::clone(&parts.store), parts.vault.clone());
        let handoff = Handoff {
            site_reader: self.site_reader.clone(),
            start_timeout: settings.node.start_timeout,
            pools: self.pools.reader(),
            routes: routes.reader(),
        };
        let view = self.view(&invoker, announcer);
        let handlers = Handlers::default();
        if let Some(packages) = &parts.packages {
            packages.add_handlers(&handlers);
        }
        let scaling = ScalingReports {
            node_name: Arc::clone(&self.node_name),
            pools: self.pools.reader(),
            routes: routes.reader(),
            client: Arc::clone(client),
        };
        let control = Control {
            tunnels: Tunnels(Arc::clone(&relay)),
            availability: self.availability(),
            replacements: self.replacements(),
            builds: self.builds(&handlers),
            restarts: Restarts {
                node_name: Arc::clone(&self.node_name),
                peers: self.peers.clone(),
                routes: routes.reader(),
                actor_table: self.actor_table.clone(),
            },
            node_name: self.node_name,
            invoker,
            registry: self.registry.reader(),
            catalog,
            backup,
            output,
            scaling,
            calls: self.calls,
            peers: self.peers,
            handlers,
            exposes_sign_up: settings.exposes_sign_up(),
            volumes: self.volumes,
            quotas: parts.quotas.clone(),
            view,
        };
        RunningControlPlane {
            serving: Serving::new(relay, images, control.clone()),
            control,
            handle,
            handoff,
        }
    }

    fn invoker(&self) -> Invoker {
        let parts = &self.parts;
        let settings = &self.parts.settings;
        Invoker::new(invoker::InvokerArgs {
            node_id: parts.node_id.clone(),
            node_name: Arc::clone(&self.node_name),
            registry: self.registry.reader(),
            pools: self.pools.reader(),
            routes: self.routes.reader(),
            launchers: parts.launchers.clone(),
            secrets: self.secrets.clone(),
            site_reader: self.site_reader.clone(),
            remotes: parts
                .remotes
                .clone()
                .with_secrets(self.secrets.clone(), self.registry.reader()),
            client: Arc::clone(&parts.client),
            peers: self.peers.clone(),
            start_timeout: settings.node.start_timeout,
            volumes: self.volumes.clone(),
            stream_grace: settings.limits.websocket_grace,
            refusals_max: settings.limits.refusals_max,
            quotas: parts.quotas.clone(),
            in_flight: self.in_flight.clone(),
            forwarded_calls: limits::FairBudget::new(settings.cluster.peer_connections_max as u64),
            outputs: parts.outputs.clone(),
            is_draining: Arc::clone(self.actor_table.draining()),
            calls: Arc::clone(&self.calls),
            joined_by: self.joined_by(),
            propagate: parts.propagate.clone(),
            tasks: TaskTracker::new(),
        })
    }

    /// The time by which gossip should have reported all peers; `None` if the node expects no peers.
    fn joined_by(&self) -> Option<Instant> {
        let settings = &self.parts.settings;
        (settings.expects_peers() || !settings.cluster.seeds.is_empty())
            .then(|| Instant::now() + JOIN_TIMEOUT)
    }

    fn catalog(&self, images: &Images) -> Catalog {
        let parts = &self.parts;
        let settings = &self.parts.settings;
        Catalog::new(
            (Arc::clone(&parts.store), parts.vault.clone()),
            self.registry.reader(),
            Arc::new(images.clone()),
            settings.limits.apply_timeout,
            (settings.schedules.clone(), settings.secrets.clone()),
        )
        .with_access(AccessRules::new(settings))
        .with_cluster_version(parts.cluster_version.clone())
        .with_versions(settings.versions.clone())
        .with_packages(parts.packages.clone())
        .with_quotas(parts.quotas.clone())
    }

    fn builds(&self, handlers: &Handlers) -> Arc<Builds> {
        let runner = StepRunner::new(
            &self.parts.settings,
            self.site_reader.clone(),
            Arc::clone(self.actor_table.draining()),
            self.parts.packages.clone(),
        );
        let peers = (self.peers.clone(), handlers);
        Builds::new(
            runner,
            self.routes.reader(),
            peers,
            self.parts.tracker.clone(),
        )
    }

    fn replacements(&self) -> Replacements {
        Replacements {
            node_id: self.parts.node_id.clone(),
            registry: self.registry.reader(),
            pools: self.pools.reader(),
            routes: self.routes.reader(),
            peers: self.peers.clone(),
            actor_table: self.actor_table.clone(),
            start_timeout: self.parts.settings.node.start_timeout,
        }
    }

    fn availability(&self) -> Availability {
        Availability {
            registry: self.registry.reader(),
            pools: self.pools.reader(),
            routes: self.routes.reader(),
            site_reader: self.site_reader.clone(),
            volumes: self.volumes.clone(),
            outputs: self.parts.outputs.clone(),
            shortfalls: Arc::default(),
        }
    }

    fn view(&self, invoker: &Invoker, announcer: Announcer) -> NodeView {
        let parts = &self.parts;
        let settings = &self.parts.settings;
        NodeView::new(view::Parts {
            cluster_id: settings.cluster.id.clone(),
            node_name: Arc::clone(&self.node_name),
            node_id: parts.node_id.clone(),
            generation: parts.generation,
            peer_address: parts.peer_address,
            invoker: invoker.clone(),
            store: Arc::clone(&parts.store),
            members: parts.members.clone(),
            registry: self.registry.reader(),
            pools: self.pools.reader(),
            routes: self.routes.reader(),
            announcer,
            depths: self.depths.clone(),
            actor_table: self.actor_table.clone(),
        })
    }
}
