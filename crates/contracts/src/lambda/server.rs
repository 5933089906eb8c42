//! The server of one instance's Runtime API.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use protocol::{Function, Reason};
use providers::output::{InstanceLog, RunningInvocations};
use providers::{AnswerLimits, Error};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::extensions::EXTENSIONS_MAX;
use super::shared::Shared;
use super::telemetry::Source;
use super::{Instance, InstanceAccess, Lambda, connection};
use crate::InstanceExit;

/// The Runtime API of one instance. It stops when this is dropped, or the result of [`Server::into_instance`].
#[derive(Debug)]
pub struct Server {
    shared: Arc<Shared>,
    address: SocketAddr,
    listener: Option<TcpListener>,
    closes: DropGuard,
    has_timed_out: AtomicBool,
}

/// How long to read the last requests of an instance that has exited.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(250);
/// The pause after a connection that could not be accepted, for example because too many files are open.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// An extension has connections for its output, its events, and other requests.
const EXTENSION_CONNECTIONS_MAX: usize = 3 * EXTENSIONS_MAX;

impl Server {
    /// Listens at a free port, until `stop` is cancelled at the latest.
    ///
    /// # Errors
    /// When the address is not one of this machine, or no port is free.
    pub async fn bind(
        ip: IpAddr,
        function: &Function,
        lambda: &Lambda,
        limits: AnswerLimits,
        stop: &CancellationToken,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind((ip, 0)).await?;
        Self::new(listener, function, lambda, limits, stop)
    }

    /// Like [`Server::bind`], with a socket that listens already.
    pub fn new(
        listener: TcpListener,
        function: &Function,
        lambda: &Lambda,
        limits: AnswerLimits,
        stop: &CancellationToken,
    ) -> io::Result<Self> {
        let shared = Shared::new(function, lambda.clone(), limits, stop.child_token());
        shared.report_init_start();
        Ok(Self {
            address: listener.local_addr()?,
            listener: Some(listener),
            closes: shared.closed.clone().drop_guard(),
            shared: Arc::new(shared),
            has_timed_out: AtomicBool::new(false),
        })
    }

    /// The address of the API.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The variables that AWS sets for an instance.
    pub fn variables(&self, function: &Function) -> Vec<(&'static str, String)> {
        self.shared.lambda.variables(function, self.address)
    }

    /// Sets the instance's address. Requests wait for it, and those from other addresses are refused.
    pub fn set_instance_address(&self, address: IpAddr) {
        let _ = self.shared.caller.set(address);
    }

    /// Passes the instance's output to the Telemetry API from now on.
    pub fn observe(&self, log: &InstanceLog) {
        log.observe(self.shared.telemetry.observer(Source::Function));
    }

    /// Connects the API to its instance, before any extension starts.
    pub fn attach(&self, access: InstanceAccess) {
        self.observe(&access.log);
        let _ = self.shared.access.set(access);
    }

    /// Announces an extension that is about to start; the instance is not ready without it.
    pub fn expect_extension(&self, name: &str) -> Result<super::ExtensionProcess, String> {
        super::ExtensionProcess::new(&self.shared, name).map_err(|error| error.to_string())
    }

    /// Records that the initialisation timed out. Returns a message that names the extension or the runtime.
    pub fn record_init_timeout(&self) -> String {
        self.has_timed_out.store(true, Ordering::Relaxed);
        match self.shared.extensions.working() {
            Some(name) => {
                format!("its extension {name} did not register and ask for an event in time")
            }
            None => "the runtime did not ask for an invocation in time".to_owned(),
        }
    }

    /// Cancelled when the runtime broke the protocol, so that its instance is to be replaced.
    pub fn broken(&self) -> CancellationToken {
        self.shared.broken.clone()
    }

    /// Starts to serve, in tasks of the tracker, until the instance exits.
    pub fn serve(&mut self, function: &Function, end: Arc<InstanceExit>, tasks: &TaskTracker) {
        let Some(listener) = self.listener.take() else {
            return;
        };
        let slots = usize::try_from(function.limits().concurrency).unwrap_or(usize::MAX);
        let connections_max = slots
            .saturating_mul(2)
            .saturating_add(self.shared.lambda.spare_connections)
            .saturating_add(EXTENSION_CONNECTIONS_MAX)
            .min(Semaphore::MAX_PERMITS);
        let accepting = Accepting {
            listener,
            shared: Arc::clone(&self.shared),
            permits: Arc::new(Semaphore::new(connections_max)),
            connections_max,
            tasks: tasks.clone(),
        };
        let shared = Arc::clone(&self.shared);
        tasks.spawn(async move {
            let closed = shared.closed.clone();
            tokio::select! {
                // First, so that it is polled at least once and a notice of a stop is always handled.
                biased;
                () = shared.supervise(&end) => {}
                () = closed.cancelled() => {}
                () = end.wait() => accepting.drain_connections().await,
                () = accepting.run() => {}
            }
            shared.end();
        });
    }

    /// Waits until the runtime asks for its first invocation, and all extensions for their first event.
    ///
    /// # Errors
    /// The reason, if the runtime reports that it cannot start, or breaks the protocol, or if an extension fails.
    pub async fn ready(&self) -> Result<(), String> {
        self.shared.wait_for_init().await
    }

    /// Attributes the error of an instance that ran and did not become ready to its function.
    pub fn classify_failed_start(&self, error: Error) -> Error {
        match error {
            Error::NotReady { why, cause } => Error::InitFailed {
                reason: if self.has_timed_out.load(Ordering::Relaxed) {
                    Some(Reason::InitTimeout)
                } else {
                    let is_of_extension = self.shared.extension_failure.get() == Some(&cause);
                    is_of_extension.then_some(Reason::ExtensionInitFailed)
                },
                why,
                cause,
                object: self.shared.init_error.get().cloned(),
            },
            other => other,
        }
    }

    /// Converts the server into the instance that it serves.
    pub fn into_instance(
        self,
        function: &Function,
        running: Arc<RunningInvocations>,
        end: Arc<InstanceExit>,
    ) -> super::LambdaInstance {
        super::LambdaInstance::new(
            Arc::new(Instance::new(self.shared, function, running, end)),
            self.closes,
            self.address,
        )
    }
}

/// Accepts connections.
struct Accepting {
    listener: TcpListener,
    shared: Arc<Shared>,
    permits: Arc<Semaphore>,
    connections_max: usize,
    tasks: TaskTracker,
}

impl Accepting {
    async fn run(&self) {
        loop {
            let (stream, from) = match self.listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::debug!(%error, "a connection to a Runtime API could not be accepted");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
                self.shared.log_too_many_connections(self.connections_max);
                continue;
            };
            let shared = Arc::clone(&self.shared);
            let closed = self.shared.closed.clone();
            let tasks = self.tasks.clone();
            self.tasks.spawn(async move {
                let served = connection::serve(shared, stream, from.ip(), tasks);
                closed.run_until_cancelled(served).await;
                drop(permit);
            });
        }
    }

    /// Reads what an exited instance sent before it closed its connections.
    async fn drain_connections(&self) {
        let all = u32::try_from(self.connections_max).unwrap_or(u32::MAX);
        let read = self.permits.acquire_many(all);
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, read).await;
    }
}
