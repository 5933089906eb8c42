//! Serves the calls of peers over mutual TLS.
//!
//! Each HTTP connection is one task, which includes the handler's future: it is dropped when the caller disconnects.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use config::settings::ClusterSettings;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::frame::Refusal;
use super::{PeerHandler, tls};
use crate::identity::Identity;
use crate::membership::Members;

mod answer;
mod callers;
mod connection;
mod held;
mod link;

use callers::Callers;
use connection::ConnectionState;
use held::HeldReplies;

/// The shortest drain, in which callers learn that they should send no more calls. If the node closed a connection with
/// a request in transit, the caller would have to assume that the function may have run.
const DRAIN_LINGER: Duration = Duration::from_millis(300);
/// A caller probes while it has calls in flight here. After this many probe intervals without a probe, it has none.
const QUIET_PROBE_INTERVALS: u32 = 4;
/// The connections that are accepted beyond `cluster.peer_connections_max`. They serve probes and queries, and reject
/// invocations. Closing them instead would make a full node look dead.
const RESERVE_CONNECTIONS_MAX: usize = 1024;
/// How long to wait when the process has no file descriptor left for another connection.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Arguments of [`PeerServer::start`].
#[derive(Debug)]
pub struct Args<'a> {
    /// The bound listener.
    pub listener: std::net::TcpListener,
    /// This node; its certificate authenticates it to callers.
    pub identity: &'a Identity,
    /// Connection limits.
    pub settings: &'a ClusterSettings,
    /// The nodes that may call.
    pub members: watch::Receiver<Arc<Members>>,
    /// Handles the calls.
    pub handler: Arc<dyn PeerHandler>,
    /// Maximum payload size.
    pub body_bytes_max: usize,
    /// Stops the server at once when cancelled, and cancels calls in flight.
    pub shutdown: CancellationToken,
}

/// Why a server did not start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The listener is not usable.
    #[error("the peer listener is not usable")]
    Listener(#[source] std::io::Error),
    /// The certificate is not usable.
    #[error("this node's certificate is not usable")]
    Certificate(#[source] rustls::Error),
}

/// A running server. Dropping it stops it at once.
#[derive(Debug)]
pub struct PeerServer {
    shared: Arc<Shared>,
    tasks: TaskTracker,
}

/// The state that all connections share.
struct Shared {
    acceptor: TlsAcceptor,
    handler: Arc<dyn PeerHandler>,
    callers: Callers,
    connections_max: usize,
    /// One permit for each HTTP connection, and for each call that runs on a link.
    connections: Arc<Semaphore>,
    /// Limits WebSocket connections, to reserve capacity for short calls and probes.
    websockets: Arc<Semaphore>,
    body_bytes_max: usize,
    /// The invocations in progress. Closed when the server drains.
    calls: TaskTracker,
    /// The links, and the connections whose last response was long or streamed. Their last bytes may wait in socket
    /// buffers.
    long_responses: TaskTracker,
    held: Arc<HeldReplies>,
    probe_interval: Duration,
    probed_at: Mutex<Option<Instant>>,
    /// Relayed connections. A drain neither waits for them nor ends them: `shutdown` does.
    relays: TaskTracker,
    shutdown: CancellationToken,
    /// Cancelled when the drain begins.
    draining: CancellationToken,
    /// Cancelled when the drain has finished.
    drained: CancellationToken,
    /// Cancelled when the listener and the connections close.
    stop: CancellationToken,
}

impl Shared {
    /// Admits an invocation unless the server drains. A drain waits until the token is dropped.
    fn admit_call(&self) -> Result<TaskTrackerToken, Refusal> {
        // The token is taken first, so that a drain that begins now either sees it or is seen.
        let call = self.calls.token();
        if self.calls.is_closed() {
            return Err(Refusal::Draining);
        }
        Ok(call)
    }

    /// Whether connections without a call take more than half of `cluster.peer_connections_max`.
    fn has_many_idle_connections(&self) -> bool {
        let open = self.connections_max - self.connections.available_permits();
        open.saturating_sub(self.calls.len()) > self.connections_max / 2
    }

    /// Waits until callers have read their long responses. A caller that has read one keeps its connection for up to
    /// 90 s without saying so, but it stops probing.
    async fn wait_for_readers(&self) {
        let quiet = self.probe_interval * QUIET_PROBE_INTERVALS;
        let is_probed = || self.probed_at.lock().is_some_and(|at| at.elapsed() < quiet);
        self.long_responses.close();
        loop {
            let closed = timeout(self.probe_interval, self.long_responses.wait()).await;
            if closed.is_ok() || !is_probed() {
                return;
            }
        }
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared")
            .field("is_draining", &self.calls.is_closed())
            .finish_non_exhaustive()
    }
}

impl PeerServer {
    /// Starts the server. Must be called within a runtime.
    ///
    /// # Errors
    /// When the listener or the certificate is not usable.
    pub fn start(args: Args<'_>) -> Result<Self, Error> {
        let Args {
            listener,
            identity,
            settings,
            members,
            handler,
            body_bytes_max,
            shutdown,
        } = args;
        listener.set_nonblocking(true).map_err(Error::Listener)?;
        let listener = TcpListener::from_std(listener).map_err(Error::Listener)?;
        let tls = tls::server_config(&identity.credentials()).map_err(Error::Certificate)?;
        let stop = shutdown.child_token();
        let shared = Arc::new(Shared {
            acceptor: TlsAcceptor::from(Arc::new(tls)),
            handler,
            callers: Callers::new(members, stop.clone()),
            connections_max: settings.peer_connections_max,
            connections: Arc::new(Semaphore::new(settings.peer_connections_max)),
            websockets: Arc::new(Semaphore::new(settings.peer_connections_max / 4 * 3)),
            body_bytes_max,
            calls: TaskTracker::new(),
            long_responses: TaskTracker::new(),
            held: Arc::default(),
            probe_interval: settings.probe_interval,
            probed_at: Mutex::default(),
            relays: TaskTracker::new(),
            shutdown,
            draining: stop.child_token(),
            drained: stop.child_token(),
            stop,
        });
        let tasks = TaskTracker::new();
        tasks.spawn(accept(listener, Arc::clone(&shared), tasks.clone()));
        tasks.spawn(callers::watch_members(Arc::clone(&shared)));
        Ok(Self { shared, tasks })
    }

    /// Whether the server rejects new invocations.
    pub fn is_draining(&self) -> bool {
        self.shared.calls.is_closed()
    }

    /// Rejects new invocations, and waits until the running ones have finished and their callers have read the responses.
    ///
    /// The server keeps accepting connections, because callers interrupt their calls when probes fail. It also keeps
    /// serving queries and relays afterwards, for the work that the node has not stopped yet. Only if the deadline
    /// passes does it [stop](Self::stop).
    pub async fn drain(&self, deadline: Instant) {
        let shared = &self.shared;
        shared.calls.close();
        shared.draining.cancel();
        let finished = async {
            sleep(DRAIN_LINGER).await;
            shared.calls.wait().await;
            shared.wait_for_readers().await;
        };
        if timeout_at(deadline, finished).await.is_err() {
            if !shared.calls.is_empty() {
                tracing::info!("drain deadline passed, calls of peers are interrupted");
            }
            self.stop().await;
        }
        shared.drained.cancel();
    }

    /// Closes the listener and all connections except relays, which interrupts the calls in flight.
    pub async fn stop(&self) {
        self.shared.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

impl Drop for PeerServer {
    fn drop(&mut self) {
        self.shared.stop.cancel();
    }
}

/// Accepts connections until the server stops. When the reserve is full too, further ones wait in the kernel's queue.
async fn accept(listener: TcpListener, shared: Arc<Shared>, tasks: TaskTracker) {
    let reserve = Arc::new(Semaphore::new(RESERVE_CONNECTIONS_MAX));
    let accepting = async {
        loop {
            let stream = match listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::debug!(%error, "accepting a peer connection failed");
                    sleep(ACCEPT_BACKOFF).await;
                    continue;
                }
            };
            let (permit, is_reserve) = match Arc::clone(&shared.connections).try_acquire_owned() {
                Ok(permit) => (Ok(permit), false),
                Err(_) => tokio::select! {
                    permit = Arc::clone(&shared.connections).acquire_owned() => (permit, false),
                    permit = Arc::clone(&reserve).acquire_owned() => (permit, true),
                },
            };
            let shared = Arc::clone(&shared);
            let state = ConnectionState::new(is_reserve);
            let permit = permit.expect("the semaphores are never closed");
            tasks.spawn(connection::serve(stream, shared, state, permit));
        }
    };
    shared.stop.run_until_cancelled(accepting).await;
}
