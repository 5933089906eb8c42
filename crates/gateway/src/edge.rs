//! A node's listeners. The client listeners are bound, served and drained together. The inner listener, for instances,
//! is drained last.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use background::Emitter;
use config::Settings;
use config::settings::{AuthMode, CertificateFiles};
use gateway_admin::config_api::send_alerts;
use gateway_admin::{deletion, join_tokens};
use gateway_core::body::EdgeLimits;
use gateway_core::buffer::Buffers;
use gateway_core::meters::{EventMeters, InvocationMeters};
use gateway_core::shares::Shares;
use gateway_core::{
    CallBudgets, GatewayState, Node, ReleaseNode, RenderMetrics, Services, TracePropagator, headers,
};
use releases::Releases;
use tokio::net::{TcpListener, TcpSocket};
use tokio::time::{self, Instant};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::auth::{Access, Callers, Guard};
use crate::listener::Listener;
use crate::open_files::{OpenFiles, RunningRequests};
use crate::routers;
use crate::surface::Surface;
use crate::tls::{Acceptor, Certificate, CertificateError, DomainCertificates};

mod accept;
mod connection;
mod http2;
mod inner;
mod progress;

pub use inner::InnerListener;

/// Connections that the kernel queues while a listener does not accept, at most `net.core.somaxconn`. It holds a burst
/// of `limits.connections_max`: a client whose attempt is dropped repeats it only after a second.
const BACKLOG: u32 = 4096;

/// How often a stopping node checks whether requests have finished.
const FINISH_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The bound client listeners. Clients can already connect, and wait until the edge starts serving.
#[derive(Debug)]
pub struct Listeners {
    functions: TcpListener,
    events: TcpListener,
    config: TcpListener,
    http: Option<TcpListener>,
    https: Option<TcpListener>,
    addresses: Addresses,
    certificates: Certificates,
    files_max: usize,
}

/// The certificates of those listeners that speak TLS.
#[derive(Debug, Clone, Default)]
struct Certificates {
    functions: Option<Acceptor>,
    events: Option<Acceptor>,
    config: Option<Acceptor>,
    https: Option<Acceptor>,
    domains: DomainCertificates,
}

/// Why the listeners cannot be bound.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// A listener could not be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// A certificate cannot be used.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// TLS cannot be set up.
    #[error("listen.https: {0}")]
    Tls(String),
}

/// What an [`Edge`] serves.
pub struct EdgeArgs {
    pub node: Arc<dyn Node>,
    pub emitter: Arc<Emitter>,
    /// `None` only in tests that script the node.
    pub services: Option<Services>,
    /// The certificates of domains.
    pub certificates: certificates::Certificates,
    pub access: Access,
    pub render_metrics: RenderMetrics,
    /// Without it, a request's trace context is passed on unchanged and no span is created.
    pub propagate: Option<TracePropagator>,
}

/// The HTTP edge, ready to be served.
pub struct Edge {
    listeners: Vec<(TcpListener, Surface)>,
    inner: Option<(InnerListener, Surface)>,
    addresses: Addresses,
    shared: Arc<GatewayState>,
    open_files: OpenFiles,
    reload_interval: Duration,
    deletion_interval: Duration,
}

/// Where the edge listens, with the ports that the system chose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Addresses {
    /// The functions API.
    pub functions: SocketAddr,
    /// The events API.
    pub events: SocketAddr,
    /// The config API.
    pub config: SocketAddr,
    /// Domains without TLS.
    pub http: Option<SocketAddr>,
    /// Domains with TLS.
    pub https: Option<SocketAddr>,
}

/// A listener that could not be bound.
#[derive(Debug, thiserror::Error)]
#[error("{key} {address}: {}", os_text(source))]
pub struct BindError {
    /// The setting that names the address, such as `listen.functions`.
    pub key: &'static str,
    /// The address.
    pub address: SocketAddr,
    /// The system's error.
    pub source: io::Error,
}

/// A handle to the running listeners.
#[derive(Debug)]
#[must_use = "dropping it abandons the connections; finish() and end() wait for them"]
pub struct RunningEdge {
    clients: Connections,
    instances: Connections,
    instances_closing: CancellationToken,
    /// See [`GatewayState::ends_waits`].
    ends_waits: CancellationToken,
    /// The tokens of the same names in the client listeners' surfaces.
    ends_keep_alive: Vec<CancellationToken>,
    stops_accepting: Vec<CancellationToken>,
    open_files: OpenFiles,
}

/// Connections that are drained together.
#[derive(Debug, Clone, Default)]
struct Connections {
    tasks: TaskTracker,
    cut: CancellationToken,
}

impl Listeners {
    /// Binds the listeners and loads their certificates.
    ///
    /// # Errors
    /// Returns [`ListenError`] for the first unusable certificate or address. A managed machine skips a domain listener
    /// that it cannot bind.
    ///
    /// # Panics
    /// Panics outside a tokio runtime.
    pub fn bind(settings: &Settings) -> Result<Self, ListenError> {
        Self::bind_or_reuse(settings, Vec::new())
    }

    /// Like [`Listeners::bind`], but reuses the `inherited` sockets that listen at a configured address, with the
    /// clients that wait there.
    ///
    /// # Errors
    /// Fails like [`Listeners::bind`].
    pub fn bind_or_reuse(
        settings: &Settings,
        mut inherited: Vec<std::net::TcpListener>,
    ) -> Result<Self, ListenError> {
        let certificates = Certificates::load(settings)?;
        let mut listen = |listener, address| match take_inherited(&mut inherited, address) {
            Some(socket) => Ok((socket, address)),
            None => listen(listener, address),
        };
        let (functions, functions_address) =
            listen(Listener::Functions, settings.listen.functions)?;
        let (events, events_address) = listen(Listener::Events, settings.listen.events)?;
        let (config, config_address) = listen(Listener::Config, settings.listen.config)?;
        let mut optional = |listener, address: Option<SocketAddr>| {
            let bound = address.map(|address| listen(listener, address));
            match bound.transpose() {
                // `hearth cluster` chose these ports when they were free. The APIs and the machine's etcd must not depend on them.
                Err(error) if settings.machine.managed => {
                    tracing::error!(%error, "listener for domains not bound; the node starts without it");
                    Ok((None, None))
                }
                bound => bound.map(Option::unzip),
            }
        };
        let (http, http_address) = optional(Listener::Http, settings.listen.http)?;
        let (https, https_address) = optional(Listener::Https, settings.listen.https)?;
        let addresses = Addresses {
            functions: functions_address,
            events: events_address,
            config: config_address,
            http: http_address,
            https: https_address,
        };
        Ok(Self {
            functions,
            events,
            config,
            http,
            https,
            addresses,
            certificates,
            files_max: usize::MAX,
        })
    }

    /// Sets how many files the process may open. Up to half of them are reserved for other uses than client connections.
    #[must_use]
    pub fn with_files_max(self, files_max: usize) -> Self {
        Self { files_max, ..self }
    }

    /// The bound addresses.
    pub fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// Duplicates the sockets. A port stays open, and its clients wait, for as long as a duplicate exists.
    ///
    /// # Errors
    /// Fails if the process may open no more files.
    pub fn duplicate(&self) -> io::Result<Vec<OwnedFd>> {
        let apis = [&self.functions, &self.events, &self.config];
        let all = apis.into_iter().chain(&self.http).chain(&self.https);
        all.map(|socket| socket.as_fd().try_clone_to_owned())
            .collect()
    }
}

impl Certificates {
    fn load(settings: &Settings) -> Result<Self, ListenError> {
        let tls = &settings.tls;
        let domains = DomainCertificates::default();
        let load = |listener, files: Option<CertificateFiles<'_>>| {
            let domains = match listener {
                Listener::Events => Arc::clone(&domains),
                _ => DomainCertificates::default(),
            };
            let load = |files| Certificate::load(listener, files, tls.handshake_timeout, domains);
            files
                .map(load)
                .transpose()
                .map(|own| own.map(Acceptor::Own))
        };
        let functions = load(Listener::Functions, tls.functions())?;
        let events = load(Listener::Events, tls.events())?;
        let config = load(Listener::Config, tls.config())?;
        let https = match (settings.listen.https, &events) {
            (None, _) => None,
            (Some(_), Some(events)) => Some(events.clone()),
            (Some(_), None) => {
                let acceptor = Acceptor::domains_only(Arc::clone(&domains), tls.handshake_timeout);
                Some(acceptor.map_err(|error| ListenError::Tls(error.to_string()))?)
            }
        };
        Ok(Self {
            functions,
            events,
            config,
            https,
            domains,
        })
    }
}

impl Edge {
    /// Builds the edge. The metrics recorder must be installed before, since metric handles are looked up once.
    pub fn new(listeners: Listeners, settings: &Settings, args: EdgeArgs) -> Self {
        let EdgeArgs { node, access, .. } = args;
        let Listeners {
            functions,
            events,
            config,
            http,
            https,
            addresses,
            certificates,
            files_max,
        } = listeners;
        let [functions_scheme, events_scheme, config_scheme] = settings.tls.schemes();
        let page_addresses = [
            (functions_scheme, addresses.functions),
            (config_scheme, addresses.config),
        ];
        let tasks = TaskTracker::new();
        let closing = CancellationToken::new();
        let release_node = Arc::new(ReleaseNode {
            node: Arc::clone(&node),
            emitter: Arc::clone(&args.emitter),
            monitor: (args.services.as_ref()).map(|services| Arc::clone(&services.monitor)),
        });
        let changes = releases::ChangeService::new(
            Releases::new(node.catalog().clone()).with_counter(Arc::clone(&release_node) as _),
            release_node,
            access.accounts.clone(),
            tasks.clone(),
            closing.clone(),
        );
        let buffers = Buffers::new(settings);
        let shared = Arc::new(GatewayState {
            places: [
                (functions_scheme, addresses.functions.port()),
                (events_scheme, addresses.events.port()),
                (config_scheme, addresses.config.port()),
            ],
            http_port: addresses.http.map(|address| address.port()),
            https_port: addresses.https.map(|address| address.port()),
            reserved_hosts: reserved_hosts(settings),
            node_name: headers::text(node.name()),
            node,
            changes,
            requires_token: settings.auth.mode != AuthMode::Off,
            accounts: access.accounts,
            verifier: access.verifier,
            sign_in: access.sign_in,
            in_flight: CallBudgets::new(&settings.limits, buffers.clone()),
            limits: EdgeLimits::new(settings.limits.clone()),
            buffers,
            shares: Shares::new(&settings.limits),
            webhook_origins: settings.listen.webhook_origins.clone(),
            lambda: settings.lambda.clone(),
            propagate: args.propagate,
            render_metrics: args.render_metrics,
            invocations: InvocationMeters::register(),
            events: EventMeters::register(),
            emitter: args.emitter,
            services: args.services,
            certificates: args.certificates,
            queued_age_max: settings.queue.max_age,
            start_timeout: settings.node.start_timeout,
            tasks,
            ends_waits: closing.child_token(),
            closing,
        });
        certificates.domains.get_or_init(|| Arc::clone(&shared));
        let guard = Guard::new(&shared, &settings.auth, access.admin_token, page_addresses);
        let guard = Arc::new(guard);
        let open_files = OpenFiles::new(files_max);
        let surface = |listener, router, tls| {
            let surface = Surface::new(listener, &shared, &guard, &open_files, settings, router);
            surface.with_tls(tls, settings.tls.hsts())
        };
        let config_router = routers::config(settings.node.debug_kill);
        let mut listeners = vec![
            (
                functions,
                surface(
                    Listener::Functions,
                    routers::functions(),
                    certificates.functions,
                ),
            ),
            (
                events,
                surface(Listener::Events, Router::new(), certificates.events),
            ),
            (
                config,
                surface(Listener::Config, config_router, certificates.config),
            ),
        ];
        if let Some(http) = http {
            listeners.push((http, surface(Listener::Http, Router::new(), None)));
        }
        if let Some(https) = https {
            listeners.push((
                https,
                surface(Listener::Https, Router::new(), certificates.https),
            ));
        }
        Self {
            listeners,
            inner: None,
            addresses,
            shared,
            open_files,
            reload_interval: settings.tls.reload_interval,
            deletion_interval: settings.auth.deletion_interval,
        }
    }

    /// Adds a separate listener for instances of the node's functions.
    #[must_use]
    pub fn with_inner(mut self, listener: InnerListener, callers: Arc<dyn Callers>) -> Self {
        for (_, surface) in &mut self.listeners {
            surface
                .trusted_proxies
                .exclude_containers(Arc::clone(&callers));
        }
        let (_, functions) = &self.listeners[0];
        self.inner = Some((listener, functions.inner(callers)));
        self
    }

    /// The bound addresses.
    pub fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// Starts accepting connections, in tasks of `tracker`. When `shutdown` is cancelled, the edge stops accepting
    /// clients, closes idle connections shortly after, and closes busy ones after their current response.
    /// [`RunningEdge::finish`] waits for this, up to a deadline. Instances are served until [`RunningEdge::end`].
    pub fn serve(self, shutdown: CancellationToken, tracker: &TaskTracker) -> RunningEdge {
        let clients = Connections {
            tasks: self.shared.tasks.clone(),
            ..Connections::default()
        };
        let instances = Connections::default();
        let surfaces = self.listeners.iter().map(|(_, surface)| surface);
        let (ends_keep_alive, stops_accepting) = surfaces
            .map(|surface| {
                (
                    surface.ends_keep_alive.clone(),
                    surface.stops_accepting.clone(),
                )
            })
            .unzip();
        for (listener, surface) in self.listeners {
            // `listen.https` shares the certificate of the events listener.
            if let Some(Acceptor::Own(certificate)) = &surface.tls
                && surface.listener != Listener::Https
            {
                let certificate = Arc::clone(certificate);
                let shutdown = shutdown.clone();
                let reload = certificate.reload_periodically(self.reload_interval, shutdown);
                tracker.spawn(clients.tasks.track_future(reload));
            }
            clients.accept(listener, Arc::new(surface), tracker);
        }
        if let Ok(accounts) = self.shared.accounts() {
            let shared = Arc::clone(&self.shared);
            let accounts = accounts.clone();
            let interval = self.deletion_interval;
            let sweep = async move { deletion::sweep(&shared, &accounts, interval).await };
            tracker.spawn(shutdown.clone().run_until_cancelled_owned(sweep));
        }
        let alerts = send_alerts(Arc::clone(&self.shared));
        tracker.spawn(shutdown.clone().run_until_cancelled_owned(alerts));
        let completions = Arc::clone(self.shared.emitter.jobs().completions());
        tracker.spawn(
            shutdown
                .clone()
                .run_until_cancelled_owned(completions.run()),
        );
        let sweep = join_tokens::sweep(Arc::clone(&self.shared));
        tracker.spawn(shutdown.clone().run_until_cancelled_owned(sweep));
        let sweep = Box::pin(releases::sweep(self.shared.changes.clone()));
        tracker.spawn(shutdown.clone().run_until_cancelled_owned(sweep));
        let closing = self.shared.closing.clone();
        tracker.spawn(clients.tasks.track_future(async move {
            shutdown.cancelled().await;
            closing.cancel();
        }));
        let instances_closing = match self.inner {
            Some((listener, surface)) => {
                instances.accept_inner(listener, Arc::new(surface), tracker)
            }
            None => CancellationToken::new(),
        };
        RunningEdge {
            clients,
            instances,
            instances_closing,
            ends_waits: self.shared.ends_waits.clone(),
            ends_keep_alive,
            stops_accepting,
            open_files: self.open_files,
        }
    }
}

impl fmt::Debug for EdgeArgs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EdgeArgs").finish_non_exhaustive()
    }
}

impl fmt::Debug for Edge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Edge")
            .field("addresses", &self.addresses)
            .finish_non_exhaustive()
    }
}

impl RunningEdge {
    /// Waits until the client requests that are running now have finished, or the deadline passes. New requests are still
    /// served, but not awaited, and neither are WebSockets and other endless responses.
    pub async fn finish_running_requests(&self, deadline: Instant) {
        self.ends_waits.cancel();
        // Otherwise a connection that is in constant use would never be seen without a request.
        self.ends_keep_alive
            .iter()
            .for_each(CancellationToken::cancel);
        let mut requests = RunningRequests::now(&self.open_files);
        while !requests.have_finished() && Instant::now() < deadline {
            time::sleep_until(deadline.min(Instant::now() + FINISH_CHECK_INTERVAL)).await;
        }
    }

    /// Stops accepting clients, ahead of `shutdown`. Those that were accepted are still served without restriction.
    pub async fn stop_accepting(&self) {
        self.stops_accepting
            .iter()
            .for_each(CancellationToken::cancel);
        // The listeners first accept the clients that wait in the kernel's queue.
        time::sleep(connection::CLOSE_DELAY).await;
    }

    /// After `shutdown` is cancelled, waits for client connections to close, and aborts the rest at the deadline.
    /// Returns whether all closed in time. Instances are still served.
    pub async fn finish(&self, deadline: Instant) -> bool {
        self.clients.finish(deadline).await
    }

    /// Stops serving instances, and waits for their connections like [`RunningEdge::finish`].
    pub async fn end(self, deadline: Instant) -> bool {
        self.instances_closing.cancel();
        self.instances.finish(deadline).await
    }
}

impl Connections {
    fn accept(&self, listener: TcpListener, surface: Arc<Surface>, tracker: &TaskTracker) {
        let accepting = accept::accept(
            listener,
            surface,
            self.cut.clone(),
            tracker.clone(),
            self.tasks.clone(),
        );
        tracker.spawn(self.tasks.track_future(accepting));
    }

    /// Accepts on the inner listener and on those that are added later. Returns the token that stops this.
    fn accept_inner(
        &self,
        listener: InnerListener,
        surface: Arc<Surface>,
        tracker: &TaskTracker,
    ) -> CancellationToken {
        let InnerListener {
            local, mut more, ..
        } = listener;
        let closing = surface.closing.clone();
        self.accept(local, Arc::clone(&surface), tracker);
        let connections = self.clone();
        let tasks = tracker.clone();
        tracker.spawn(self.tasks.track_future(async move {
            while let Some(Some(listener)) = surface.closing.run_until_cancelled(more.recv()).await
            {
                connections.accept(listener, Arc::clone(&surface), &tasks);
            }
        }));
        closing
    }

    async fn finish(&self, deadline: Instant) -> bool {
        self.tasks.close();
        let ended = time::timeout_at(deadline, self.tasks.wait()).await;
        self.cut.cancel();
        self.tasks.wait().await;
        ended.is_ok()
    }
}

/// The hosts reserved for the APIs. An advertised IP address cannot be a domain, so it is omitted, which leaves most
/// nodes with nothing to compare per request.
fn reserved_hosts(settings: &Settings) -> Vec<String> {
    let own = settings.node.advertise.iter();
    let own = own.filter(|host| host.parse::<IpAddr>().is_err());
    own.chain(&settings.domains.reserved).cloned().collect()
}

/// Takes the socket that listens at an address. One that cannot be used is closed.
fn take_inherited(
    inherited: &mut Vec<std::net::TcpListener>,
    address: SocketAddr,
) -> Option<TcpListener> {
    let is_there = |socket: &std::net::TcpListener| socket.local_addr().ok() == Some(address);
    let socket = inherited.swap_remove(inherited.iter().position(is_there)?);
    // systemd passes sockets in blocking mode.
    socket.set_nonblocking(true).ok()?;
    TcpListener::from_std(socket).ok()
}

fn listen(listener: Listener, address: SocketAddr) -> Result<(TcpListener, SocketAddr), BindError> {
    let bind = || {
        let socket = if address.is_ipv4() {
            TcpSocket::new_v4()
        } else {
            TcpSocket::new_v6()
        }?;
        // Lets a restarted node bind while the kernel still keeps connections of the previous process.
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        let listener = socket.listen(BACKLOG)?;
        let address = listener.local_addr()?;
        Ok((listener, address))
    };
    bind().map_err(|source| BindError {
        key: listener.key(),
        address,
        source,
    })
}

/// The system's error text without its number, beginning in lower case.
fn os_text(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or(&text);
    let mut letters = text.chars();
    letters
        .next()
        .map(|first| first.to_lowercase().chain(letters).collect())
        .unwrap_or_default()
}
