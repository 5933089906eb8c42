//! Starts a node step by step. If a step fails, the components created so far are dropped in reverse order.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use accounts::Accounts;
use actors::Control;
use actors::supervisor::RunningControlPlane;
use background::executions::BlobStorage;
use background::{Destinations, EventSources, Executions, Scheduler, scheduler, sources};
use cluster::identity::Identity;
use cluster::listen::PeerSockets;
use cluster::membership::list::MemberSource;
use cluster::peer::client::{self, HttpPeerClient};
use cluster::peer::server::{self, PeerServer};
use cluster::{LocalState, MemberList, Membership, PeerClient};
use config::settings::{QueueBackend, Secret};
use config::{Keyring, Settings};
use doctor::{Doctor, DoctorArgs};
use gateway::{Access, Edge, EdgeArgs, InnerListener, Listeners, Services};
use monitor::Monitor;
use providers::Launch;
use providers_local::Callers;
use store::Store;
use store::clock::Heartbeats;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use vault::Vault;
use workflows::Workflows;

use super::drainer::{self, Drainer};
use super::migrations::Migrator;
use super::secret_check::{SecretCheck, SecretConflict};
use super::{Node, NodeHandle, StartError};
use crate::events::{Events, Queues};
use crate::telemetry::Metrics;
use crate::{open_files, wire};

mod reports;

use reports::{
    report_delivery_problems, report_processors, warn_about_etcd_ports, warn_about_settings,
};

/// The maximum size of a peer message, excluding its payload.
const HEAD_BYTES: usize = 128 * 1024;

/// In debug builds, this variable lets superseded workflow invocations write. Tests use it to prove that the chaos
/// checker detects the bug.
const NO_FENCING: &str = "WORKFLOW_FAULT_NO_FENCING";

/// How long clients that wait at inherited sockets are left there while the node loads its records.
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);
const LOAD_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The bound ports of a node.
struct Ports {
    peer: PeerSockets,
    inner: InnerListener,
    clients: Listeners,
    /// Whether clients may have been waiting since the previous process stopped.
    are_inherited: bool,
}

/// State shared by the startup steps, once the ports are bound and the store is open.
struct Startup<'a> {
    settings: &'a Arc<Settings>,
    identity: &'a Identity,
    metrics: &'a Metrics,
    aws: wire::AwsClient,
    container_runtime: Option<Arc<dyn Launch>>,
    default_engine: Option<String>,
    settings_file: Option<PathBuf>,
    agent: Option<Arc<machines::Agent>>,
    /// Whether this is a recovery drill, in which the node serves a backup's records but runs no functions and sends no
    /// requests.
    is_drill: bool,
    base: LocalState,
    store: Arc<dyn Store>,
    firewall_failures: watch::Sender<BTreeMap<String, String>>,
    user_namespaces: OnceLock<Result<(), String>>,
    container_probe: OnceLock<Arc<dyn doctor::ContainerProbe>>,
    stop: CancellationToken,
    tracker: TaskTracker,
}

impl Node {
    /// Starts the node. The listeners are open on return, and `/v1/ready` reports when the node is ready.
    ///
    /// # Errors
    /// Fails if a component cannot start, leaving nothing running.
    pub async fn start(self, metrics: &Metrics) -> Result<NodeHandle, StartError> {
        let settings = &self.settings;
        let admin_token = settings.auth.read_admin_token()?;
        let client_secret = settings.oidc.read_client_secret()?;
        let identity = wire::identity(settings)?;
        let keyring = Keyring::read(&settings.cluster, &settings.node.data_dir)?;
        let aws = wire::aws_client(settings)?;
        let plugins = wire::Plugins::start(&settings.plugins).await?;
        warn_about_settings(settings);
        // All ports are bound first, so that nothing has to be undone if one is taken.
        let ports = Ports::bind(settings, &identity, self.inherited_sockets)
            .map_err(StartError::classify_bind_failure)?;
        let store = match self.store {
            Some(store) => store,
            None => wire::store(settings).await?,
        };
        Box::pin(wire::move_to_etcd(settings, &identity, &*store)).await?;
        let stop = CancellationToken::new();
        let tracker = TaskTracker::new();
        let keyring = watch::Sender::new(keyring);
        let heartbeats = store::clock::start(
            settings,
            identity.node_id(),
            keyring.subscribe(),
            &store,
            (&tracker, &stop),
        )
        .await;
        let startup = Startup {
            settings,
            identity: &identity,
            metrics,
            aws,
            container_runtime: self.container_runtime,
            default_engine: self.default_engine,
            settings_file: self.settings_file,
            is_drill: match &self.agent {
                Some(agent) => agent.is_drill(),
                None => machines::setup::is_single_node_drill(&settings.node.data_dir),
            },
            agent: self.agent,
            base: wire::local_state(settings, ports.clients.addresses()),
            store,
            firewall_failures: watch::Sender::default(),
            user_namespaces: OnceLock::new(),
            container_probe: OnceLock::new(),
            stop,
            tracker,
        };
        startup
            .run(
                admin_token,
                client_secret,
                keyring,
                heartbeats,
                plugins,
                ports,
            )
            .await
    }
}

impl Ports {
    fn bind(
        settings: &Settings,
        identity: &Identity,
        inherited: Vec<TcpListener>,
    ) -> Result<Self, StartError> {
        let are_inherited = !inherited.is_empty();
        let clients =
            Listeners::bind_or_reuse(settings, inherited)?.with_files_max(open_files::limit());
        let data_dir = &settings.node.data_dir;
        let inner = InnerListener::bind(settings.listen.inner_port, identity.node_id(), data_dir)
            .map_err(gateway::ListenError::from)?;
        let address = settings.listen.peer;
        let peer = PeerSockets::bind(address)
            .map_err(|source| StartError::BindPeer { address, source })?;
        Ok(Self {
            peer,
            inner,
            clients,
            are_inherited,
        })
    }
}

impl Startup<'_> {
    async fn run(
        &self,
        admin_token: Option<Secret>,
        client_secret: Option<Secret>,
        keyring: watch::Sender<Keyring>,
        heartbeats: Heartbeats,
        plugins: wire::Plugins,
        ports: Ports,
    ) -> Result<NodeHandle, StartError> {
        let addresses = ports.clients.addresses();
        let peer_address = ports.peer.address;
        let inner_address = ports.inner.address();
        let (vault, secret_check) = self.follow_store(&keyring, heartbeats.clone()).await?;
        let membership = self.join(ports.peer.gossip, peer_address, keyring).await?;
        let is_store_available = self.store.etcd().is_none() || heartbeats.borrow().is_some();
        let member_list = self
            .open_member_list(&membership, is_store_available)
            .await?;
        let migrator = Migrator {
            store: Arc::clone(&self.store),
            version: member_list.version(),
        };
        let may_have_peers = self.store.etcd().is_some() || !self.settings.cluster.seeds.is_empty();
        Box::pin(migrator.run_at_start(may_have_peers)).await;
        let queues = Queues::open(self.settings, self.identity, &membership).await?;
        let callers = Callers::new(inner_address, ports.inner.more());
        let actors = self.start_actors(
            vault.clone(),
            &membership,
            heartbeats,
            &queues,
            &callers,
            addresses,
        );
        let (running, accounts, destinations) = actors.await?;
        let peer_server = self.serve_peers(ports.peer.calls, &membership, &running)?;
        let control = &running.control;
        self.spawn(Box::pin(migrator.run(control.clone())));
        let certificates = self.start_certificates(control, vault.clone());
        let queue = Arc::clone(queues.custom());
        self.spawn(report_delivery_problems(queue, Arc::clone(&membership)));
        self.spawn(report_processors(control.view.clone()));
        let paused = watch::Sender::new(self.is_drill || drainer::was_drained(self.settings));
        let workflows = self.start_workflows(control, &queues, paused.subscribe());
        let events = self.start_events(
            queues,
            (control, workflows),
            &member_list,
            &plugins,
            destinations,
            paused.subscribe(),
        );
        let scheduler = self.start_scheduler(control, &membership, &events, paused.subscribe());
        let sqs: Arc<dyn sources::SqsApi> = Arc::new(wire::Sqs(self.aws.clone()));
        let event_sources =
            self.start_event_sources(control, &membership, &sqs, paused.subscribe());
        let drainer = Drainer {
            settings: Arc::clone(self.settings),
            store: Arc::clone(&self.store),
            running: running.clone(),
            members: membership.members(),
            emitter: Arc::clone(&events.emitter),
            event_sources: event_sources.clone(),
            paused,
        };
        if !self.is_drill {
            drainer.restore();
            self.spawn(Box::pin(drainer.run()));
        }
        let alerts = wire::alerts::open(
            self.settings,
            (self.identity.node_id(), self.is_drill),
            (&self.store, &vault),
            control,
        );
        let monitor = self.start_monitor(control, &membership, &events);
        let doctor = self.start_doctor(
            control,
            (&membership, &member_list),
            &events,
            &monitor,
            certificates.clone(),
            vault,
        );
        self.spawn(self.metrics.clone().run_upkeep());
        let store = &self.store;
        let tracker = &self.tracker;
        let access = Access {
            admin_token,
            accounts: Some(accounts),
            verifier: oidc::Verifier::new(
                wire::outbound(self.settings, &membership),
                Arc::clone(store),
                tracker.clone(),
            )
            .with_sign_in_issuer(self.settings.oidc.issuer.clone()),
            sign_in: oidc::SignIn::new(
                &self.settings.oidc,
                client_secret.as_ref(),
                Arc::clone(store),
                tracker.clone(),
            ),
        };
        if ports.are_inherited && !self.is_drill {
            wait_until_loaded(control, &certificates).await;
        }
        let sockets = ports.clients.duplicate().unwrap_or_else(|error| {
            tracing::warn!(%error, "the listening sockets cannot be kept across a restart");
            Vec::new()
        });
        let backups = self.start_backups(control, &member_list);
        let services = Services {
            member_list: Arc::clone(&member_list),
            monitor,
            doctor,
            alerts,
            volumes: self.start_volumes(control, &membership, backups.clone()),
            sqs,
            backups,
            machines: self.managed_machines().map(|machines| machines as _),
        };
        let args = EdgeArgs {
            node: Arc::new(control.clone()),
            emitter: Arc::clone(&events.emitter),
            services: Some(services),
            certificates: certificates::Certificates::new(certificates),
            access,
            render_metrics: self.metrics.render(),
            propagate: self.metrics.request_context(),
        };
        let edge = Edge::new(ports.clients, self.settings, args)
            .with_inner(ports.inner, Arc::new(wire::Instances(callers)));
        let edge_shutdown = CancellationToken::new();
        let edge = edge.serve(edge_shutdown.clone(), &self.tracker);
        self.log_start(addresses, peer_address, inner_address);
        Ok(NodeHandle {
            settings: Arc::clone(self.settings),
            addresses,
            peer_address,
            running,
            scheduler,
            event_sources,
            events,
            plugins,
            edge,
            edge_shutdown,
            sockets,
            is_fit_to_serve: true,
            peer_server,
            membership,
            member_list,
            secret_check,
            stop: self.stop.clone(),
            tracker: self.tracker.clone(),
            identity: self.identity.clone(),
        })
    }

    /// Follows the store's history and the data key, and checks that this node has the cluster's secret.
    async fn follow_store(
        &self,
        keyring: &watch::Sender<Keyring>,
        heartbeats: Heartbeats,
    ) -> Result<(Vault, SecretCheck), StartError> {
        self.spawn(warn_about_etcd_ports(Arc::clone(&self.store)));
        let vault = Vault::with_copy(
            Arc::clone(&self.store),
            &self.settings.cluster.id,
            keyring.subscribe(),
            &self.settings.node.data_dir,
        );
        let is_etcd_available = heartbeats.borrow().is_some();
        let check = self.check_secret_then_follow_history(vault.clone(), heartbeats);
        if is_etcd_available && let Some(conflict) = check.wait_at_start().await {
            self.stop.cancel();
            return Err(conflict.into());
        }
        self.tracker.spawn(vault.clone().follow(self.stop.clone()));
        Ok((vault, check))
    }

    /// The order matters: a rejected node that had saved the history would be mistaken for a former member at its next
    /// start.
    fn check_secret_then_follow_history(
        &self,
        vault: Vault,
        heartbeats: Heartbeats,
    ) -> SecretCheck {
        // A managed machine receives the secret from its agent.
        let needs_check = self.store.etcd().is_some() && self.agent.is_none();
        let heartbeats = needs_check.then_some(heartbeats);
        let settings = Arc::clone(self.settings);
        let store = Arc::clone(&self.store);
        let stop = self.stop.clone();
        let (result, receiver) = watch::channel(None);
        self.tracker.spawn(async move {
            if let Some(heartbeats) = heartbeats {
                let check = Box::pin(vault::find_secret_conflict(&vault, heartbeats));
                let Some(conflict) = stop.run_until_cancelled(check).await else {
                    return;
                };
                if let Some(peer) = conflict {
                    result.send_replace(Some(SecretConflict::new(peer, &settings)));
                    return;
                }
            }
            drop(result);
            store.history().run(store, stop).await;
        });
        SecretCheck(receiver)
    }

    /// Starts gossip and peer discovery, and watches the cluster secret file.
    async fn join(
        &self,
        socket: UdpSocket,
        address: SocketAddr,
        keyring: watch::Sender<Keyring>,
    ) -> Result<Arc<Membership>, StartError> {
        let settings = &self.settings.cluster;
        let advertise = wire::advertise(self.settings, address.port()).await?;
        let membership = Membership::start(cluster::membership::Args {
            settings,
            identity: self.identity,
            keyring: keyring.subscribe(),
            local: self.base.clone(),
            socket,
            advertise,
            shutdown: self.stop.clone(),
        });
        let membership = membership.await.map_err(wire::cluster_error)?;
        // Discover peers even without a secret file, because another node may be started with a copy of the generated
        // secret.
        if self.settings.store.etcd.is_used() && !self.is_drill {
            let store = Arc::clone(&self.store);
            let node_id = self.identity.node_id().clone();
            membership.discover_peers(store, node_id, &self.settings.node.data_dir);
        }
        let watch = Keyring::watch_secret_file(settings.clone(), keyring, self.stop.clone());
        self.tracker.spawn(watch);
        Ok(Arc::new(membership))
    }

    /// Follows the cluster version, and checks that this node may join. Stored data must not be migrated before this.
    async fn open_member_list(
        &self,
        membership: &Membership,
        is_store_available: bool,
    ) -> Result<Arc<MemberList>, StartError> {
        let source = match self.agent.clone() {
            Some(agent) => MemberSource::Machines(Box::new(move || {
                agent.peers().into_iter().map(|(name, _)| name).collect()
            })),
            None if self.store.etcd().is_some() && !self.is_drill => MemberSource::Stored,
            None => MemberSource::Running,
        };
        let store = Arc::clone(&self.store);
        let list = MemberList::new(self.settings, self.identity, membership, store, source);
        let list = Arc::new(list);
        self.spawn(Arc::clone(&list).run());
        // A node serves from its snapshot while etcd is down. It is checked once etcd responds.
        if is_store_available && let Some(conflict) = list.wait_at_start().await {
            self.stop.cancel();
            return Err(conflict.into());
        }
        Ok(list)
    }

    /// Starts the accounts, the limits, the providers and then the actors.
    async fn start_actors(
        &self,
        vault: Vault,
        membership: &Arc<Membership>,
        heartbeats: Heartbeats,
        queues: &Queues,
        callers: &Callers,
        addresses: gateway::Addresses,
    ) -> Result<(RunningControlPlane, Accounts, Destinations), StartError> {
        let settings = self.settings;
        let tracker = &self.tracker;
        let stop = &self.stop;
        let outbound = wire::outbound(settings, membership);
        let blocked =
            wire::blocked_destinations(settings, membership, queues.custom(), addresses).await?;
        let messages = Arc::new(wire::Messages(self.aws.clone()));
        let destinations = wire::destinations(settings, outbound.clone(), messages)?;
        let client: Arc<dyn PeerClient> = Arc::new(HttpPeerClient::new(client::Args {
            identity: self.identity,
            settings: &settings.cluster,
            members: membership.members(),
            body_bytes_max: wire::bytes(settings.limits.answer_max) + HEAD_BYTES,
        }));
        let accounts = Accounts::start(accounts::Args {
            store: Arc::clone(&self.store),
            vault: vault.clone(),
            settings: settings.auth.clone(),
            cluster_id: settings.cluster.id.as_str().into(),
            node: settings.node.name.as_str().into(),
            data_dir: settings.node.data_dir.clone(),
            tracker: tracker.clone(),
            stop: stop.clone(),
        })
        .await;
        let quotas = wire::quotas(
            settings,
            &self.store,
            &accounts,
            membership,
            (tracker, stop),
        );
        let backends = wire::Backends {
            settings,
            identity: self.identity,
            base: self.base.clone(),
            store: Arc::clone(&self.store),
            vault,
            client,
            membership,
            heartbeats,
            callers: callers.clone(),
            quotas,
            outbound,
            blocked,
            firewall_failures: self.firewall_failures.clone(),
            user_namespaces: &self.user_namespaces,
            container_probe: &self.container_probe,
            aws: self.aws.clone(),
            container_runtime: self.container_runtime.clone(),
            default_engine: self.default_engine.clone(),
            runs_functions: !self.is_drill,
        };
        let parts = Box::pin(backends.parts(self.metrics, tracker, stop)).await?;
        let running = actors::supervisor::start(parts).await?;
        Ok((running, accounts, destinations))
    }

    fn serve_peers(
        &self,
        listener: TcpListener,
        membership: &Membership,
        running: &RunningControlPlane,
    ) -> Result<PeerServer, StartError> {
        PeerServer::start(server::Args {
            listener,
            identity: self.identity,
            settings: &self.settings.cluster,
            members: membership.members(),
            handler: Arc::clone(&running.serving) as _,
            body_bytes_max: wire::bytes(self.settings.limits.body_max) + HEAD_BYTES,
            shutdown: self.stop.clone(),
        })
        .map_err(wire::cluster_error)
    }

    /// Starts the queue audit, event delivery and execution maintenance.
    fn start_events(
        &self,
        queues: Queues,
        (control, workflows): (&Control, Arc<Workflows>),
        member_list: &MemberList,
        plugins: &wire::Plugins,
        destinations: Destinations,
        paused: watch::Receiver<bool>,
    ) -> Events {
        let settings = self.settings;
        self.spawn(queues.audit(settings));
        let mut executions = Executions::new(
            Arc::clone(&self.store),
            settings.executions.clone(),
            settings.node.name.as_str().into(),
        );
        if let Some(packages) = control.catalog.packages() {
            let storage = BlobStorage::new(packages.job_blobs(), member_list.version(), settings);
            executions = executions.with_blobs(storage);
        }
        let events = queues.start(
            settings,
            (control, executions, workflows),
            plugins,
            destinations,
        );
        if self.is_drill {
            events.pause_all();
            return events;
        }
        let executions = events.emitter.executions().clone();
        self.spawn(Box::pin(
            executions.run_maintenance(Arc::clone(&events.emitter) as _),
        ));
        self.spawn(Box::pin(Arc::clone(&events.emitter).run_timers(paused)));
        self.spawn(Arc::clone(&events.emitter).sweep_event_keys());
        events
    }

    fn start_workflows(
        &self,
        control: &Control,
        queues: &Queues,
        paused: watch::Receiver<bool>,
    ) -> Arc<Workflows> {
        let settings = self.settings.workflows.clone();
        let bytes_max = settings.bytes_max_for(&self.settings.store, &self.settings.queue);
        let workflows = Arc::new(Workflows::new(workflows::Args {
            settings,
            bytes_max: bytes_max.as_u64(),
            lambda: self.settings.lambda.clone(),
            node_name: Arc::clone(&control.node_name),
            store: Arc::clone(&self.store),
            queue: Arc::clone(queues.custom()),
            registry: control.registry.clone(),
            catalog: control.catalog.clone(),
            packages: control.catalog.packages().cloned(),
            is_fenced: !cfg!(debug_assertions) || std::env::var_os(NO_FENCING).is_none(),
        }));
        control
            .invoker
            .set_workflows(Arc::downgrade(&workflows) as _);
        let maintained = Arc::clone(&workflows);
        let invoker = control.invoker.clone();
        self.spawn(Box::pin(async move {
            tokio::join!(
                maintained.run_maintenance(paused),
                maintained.run_checks(&invoker)
            );
        }));
        workflows
    }

    fn start_scheduler(
        &self,
        control: &Control,
        membership: &Membership,
        events: &Events,
        paused: watch::Receiver<bool>,
    ) -> Scheduler {
        Scheduler::start(scheduler::Args {
            settings: self.settings.schedules.clone(),
            node_id: self.identity.node_id().clone(),
            node_name: self.settings.node.name.as_str().into(),
            generation: self.identity.generation(),
            store: Arc::clone(&self.store),
            registry: control.registry.clone(),
            members: membership.members(),
            paused,
            fire: Arc::clone(&events.emitter) as _,
            clock: support::clock::now_ms,
        })
    }

    fn start_event_sources(
        &self,
        control: &Control,
        membership: &Membership,
        sqs: &Arc<dyn sources::SqsApi>,
        paused: watch::Receiver<bool>,
    ) -> EventSources {
        EventSources::start(sources::Args {
            settings: Arc::clone(self.settings),
            node_id: self.identity.node_id().clone(),
            generation: self.identity.generation(),
            store: Arc::clone(&self.store),
            registry: control.registry.clone(),
            members: membership.members(),
            paused,
            node: Arc::new(control.clone()),
            sqs: Arc::clone(sqs),
        })
    }

    fn start_backups(
        &self,
        control: &Control,
        member_list: &MemberList,
    ) -> Option<backups::Backups> {
        if self.is_drill {
            return None;
        }
        let node_id = self.identity.node_id();
        let (sender, machines) = watch::channel(backups::Machines::default());
        let backups = wire::backups::open(
            (self.settings, self.settings_file.as_deref()),
            node_id,
            &self.store,
            control,
            &self.aws,
            machines,
            member_list.version(),
        )?;
        if let Some(agent) = &self.agent {
            self.spawn(wire::backups::report_machines(Arc::clone(agent), sender));
        }
        self.spawn(backups.clone().run());
        Some(backups)
    }

    fn start_volumes(
        &self,
        control: &Control,
        membership: &Membership,
        backups: Option<backups::Backups>,
    ) -> Arc<volumes::Volumes> {
        let volumes = volumes::Volumes::new(volumes::Args {
            settings: Arc::clone(self.settings),
            node_id: self.identity.node_id().clone(),
            store: Arc::clone(&self.store),
            control: control.clone(),
            members: membership.members(),
            backups,
            agent: self.agent.clone(),
            tasks: self.tracker.clone(),
            stop: self.stop.clone(),
        });
        if !self.is_drill {
            self.spawn(Arc::clone(&volumes).run());
        }
        volumes
    }

    fn start_certificates(&self, control: &Control, vault: Vault) -> certificates::Service {
        let registry = control.registry.clone();
        let service = wire::certificates::open(self.settings, &self.store, vault, registry);
        if !self.is_drill {
            self.spawn(service.clone().run());
        }
        service
    }

    fn start_monitor(
        &self,
        control: &Control,
        membership: &Membership,
        events: &Events,
    ) -> Arc<Monitor> {
        let backend = self.settings.queue.backend_for(&self.settings.store);
        let shares_dead_letters = matches!(backend, QueueBackend::Etcd | QueueBackend::JetStream);
        let monitor = Monitor::new(
            control.clone(),
            Arc::clone(&events.emitter),
            shares_dead_letters,
            self.identity.node_id().clone(),
            membership.members(),
        );
        self.spawn(Arc::clone(&monitor).run_sampler());
        monitor
    }

    fn start_doctor(
        &self,
        control: &Control,
        (membership, member_list): (&Membership, &Arc<MemberList>),
        events: &Events,
        monitor: &Arc<Monitor>,
        certificates: certificates::Service,
        vault: Vault,
    ) -> Arc<Doctor> {
        let doctor = Doctor::new(DoctorArgs {
            control: control.clone(),
            emitter: Arc::clone(&events.emitter),
            monitor: Arc::clone(monitor),
            settings: Arc::clone(self.settings),
            node_id: self.identity.node_id().clone(),
            member_list: Arc::clone(member_list),
            address: membership.advertised(),
            store: Arc::clone(&self.store),
            vault,
            members: membership.members(),
            machines: self.managed_machines().map(|machines| machines as _),
            firewall_failures: self.firewall_failures.subscribe(),
            user_namespaces: self.user_namespaces.get().cloned(),
            container_probe: self.container_probe.get().cloned(),
            certificates,
            is_drill: self.is_drill,
        });
        self.spawn(Arc::clone(&doctor).run_checks());
        self.spawn(Arc::clone(&doctor).run_container_probe());
        doctor
    }

    fn managed_machines(&self) -> Option<Arc<wire::ManagedMachines>> {
        let agent = self.agent.clone()?;
        Some(Arc::new(wire::ManagedMachines(agent)))
    }

    fn log_start(&self, addresses: gateway::Addresses, peer: SocketAddr, inner: SocketAddr) {
        let node = &self.settings.node;
        let identity = self.identity;
        tracing::info!(
            node = %node.name, id = %identity.node_id(), generation = %identity.generation(),
            functions = %addresses.functions, events = %addresses.events, config = %addresses.config, %peer, %inner,
            http = addresses.http.map(tracing::field::display), https = addresses.https.map(tracing::field::display),
            data_dir = %node.data_dir.display(),
            "node started"
        );
    }

    /// Runs a task until the node stops.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task = self.stop.clone().run_until_cancelled_owned(task);
        self.tracker.spawn(task);
    }
}

/// Waits for the functions and certificates, without which the first requests would fail.
async fn wait_until_loaded(control: &Control, certificates: &certificates::Service) {
    let deadline = Instant::now() + LOAD_TIMEOUT;
    let is_loaded = || control.registry.load().is_loaded && certificates.is_loaded();
    while !is_loaded() && Instant::now() < deadline {
        tokio::time::sleep(LOAD_CHECK_INTERVAL).await;
    }
}
