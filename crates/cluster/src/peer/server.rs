//! Serves the calls of peers over HTTP/1.1 and mutual TLS.
//!
//! Each connection is one task, which includes the handler's future: it is dropped when the caller disconnects.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use config::settings::ClusterSettings;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::{PeerHandler, tls};
use crate::identity::Identity;
use crate::membership::Members;

mod answer;
mod callers;
mod connection;

use callers::Callers;

/// How long a draining node still responds "draining" on open connections. If it closed one with a request in transit, the caller
/// would have to assume that the function may have run.
const DRAIN_LINGER: Duration = Duration::from_millis(300);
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
    connections: Arc<Semaphore>,
    /// Limits WebSocket connections, to reserve capacity for short calls and probes.
    websockets: Arc<Semaphore>,
    body_bytes_max: usize,
    /// Relayed connections. A drain neither waits for them nor ends them: `shutdown` does.
    relays: TaskTracker,
    shutdown: CancellationToken,
    is_draining: AtomicBool,
    /// Cancelled when no more connections are accepted.
    closed: CancellationToken,
    /// Cancelled when connections close after their current request.
    finishing: CancellationToken,
    /// Cancelled when connections close at once.
    stop: CancellationToken,
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shared")
            .field("is_draining", &self.is_draining)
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
            connections: Arc::new(Semaphore::new(settings.peer_connections_max)),
            websockets: Arc::new(Semaphore::new(settings.peer_connections_max / 4 * 3)),
            body_bytes_max,
            relays: TaskTracker::new(),
            shutdown,
            is_draining: AtomicBool::new(false),
            closed: stop.child_token(),
            finishing: stop.child_token(),
            stop,
        });
        let tasks = TaskTracker::new();
        tasks.spawn(accept(listener, Arc::clone(&shared), tasks.clone()));
        tasks.spawn(callers::watch_members(Arc::clone(&shared)));
        Ok(Self { shared, tasks })
    }

    /// Whether the server rejects new invocations.
    pub fn is_draining(&self) -> bool {
        self.shared.is_draining.load(Ordering::Acquire)
    }

    /// Drains: accepts no connection, refuses new invocations, closes idle connections, and lets calls in flight finish until the
    /// deadline. The server has stopped when this returns.
    pub async fn drain(&self, deadline: Instant) {
        self.shared.is_draining.store(true, Ordering::Release);
        self.shared.closed.cancel();
        self.tasks.close();
        sleep_until(deadline.min(Instant::now() + DRAIN_LINGER)).await;
        self.shared.finishing.cancel();
        tokio::select! {
            () = self.tasks.wait() => {}
            () = sleep_until(deadline) => tracing::info!("drain deadline passed, calls of peers are interrupted"),
        }
        self.shared.stop.cancel();
        self.tasks.wait().await;
    }
}

impl Drop for PeerServer {
    fn drop(&mut self) {
        self.shared.stop.cancel();
    }
}

async fn accept(listener: TcpListener, shared: Arc<Shared>, tasks: TaskTracker) {
    loop {
        let accepted = tokio::select! {
            () = shared.closed.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, _)) => admit(stream, &shared, &tasks),
            Err(error) => {
                tracing::debug!(%error, "accepting a peer connection failed");
                sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// Serves a connection, or closes it when there are too many.
fn admit(stream: TcpStream, shared: &Arc<Shared>, tasks: &TaskTracker) {
    let Ok(permit) = Arc::clone(&shared.connections).try_acquire_owned() else {
        metrics::counter!("hearth_peer_connections_shed_total").increment(1);
        return;
    };
    let shared = Arc::clone(shared);
    tasks.spawn(async move {
        connection::serve(stream, shared).await;
        drop(permit);
    });
}
