//! Accepts connections, up to the limits and the number of files that the process may open.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use gateway_core::Error;
use support::failure_log::{FailureLog, FailureSummary};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{self, Instant};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::connection::{AcceptedConnection, Permits, RequestPolicy, serve_plain, serve_secure};
use crate::addresses::AddressLimiter;
use crate::listener::Listener;
use crate::open_files::Admission;
use crate::sender::Sender;
use crate::surface::Surface;

/// How long accepting pauses after an error, such as no free descriptor or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How often a full listener looks for an idle connection while a client waits.
const REPLACE_INTERVAL: Duration = Duration::from_millis(100);

/// The state of a listener's accept loop.
struct AcceptLoop {
    surface: Arc<Surface>,
    addresses: AddressLimiter,
    cut: CancellationToken,
    tracker: TaskTracker,
    connections: TaskTracker,
    /// Throttles for the warnings about the per-address and open file limits.
    address_log: FailureLog,
    few_files_log: FailureLog,
}

/// Accepts until the edge closes. At `limits.connections_max` a client replaces an idle connection, or waits until one
/// ends; further clients wait in the kernel's queue.
pub(super) async fn accept(
    listener: TcpListener,
    surface: Arc<Surface>,
    cut: CancellationToken,
    tracker: TaskTracker,
    connections: TaskTracker,
) {
    let limits = &surface.shared.limits;
    let connections_max = limits.connections_max.min(Semaphore::MAX_PERMITS);
    let permits = Arc::new(Semaphore::new(connections_max));
    let addresses = AddressLimiter::new(match surface.listener {
        // All process instances of this node have the same address.
        Listener::Inner => connections_max,
        _ => limits.connections_per_address_max,
    });
    let key = surface.listener.key();
    let mut accepting = AcceptLoop {
        surface: Arc::clone(&surface),
        addresses,
        cut,
        tracker,
        connections,
        address_log: FailureLog::default(),
        few_files_log: FailureLog::default(),
    };
    let mut full_log = FailureLog::default();
    let mut error_log = FailureLog::default();
    loop {
        if permits.available_permits() == 0
            && let Some(FailureSummary { times, .. }) = full_log.record(Instant::now())
        {
            tracing::warn!(
                listener = key,
                times,
                "connection limit reached (limits.connections_max), further clients wait"
            );
        }
        let next = async {
            let (stream, from) = listener.accept().await?;
            io::Result::Ok((
                stream,
                from,
                acquire_connection_permit(&surface, &permits).await,
            ))
        };
        let accepted = tokio::select! {
            biased;
            () = surface.stops_accepting.cancelled() => break,
            next = next => next,
        };
        match accepted {
            Ok((stream, from, permit)) => accepting.admit(stream, from, permit).await,
            // The client disconnected before it was accepted.
            Err(error) if is_client_abort(&error) => {}
            Err(error) => {
                if let Some(FailureSummary { times, .. }) = error_log.record(Instant::now()) {
                    tracing::error!(listener = key, times, %error, "accepting a connection failed");
                }
                surface.open_files.close_idle();
                time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    // Closing the listener resets the connections in the kernel's queue, so these are accepted first. The socket is used
    // directly, because the runtime may not know of them yet.
    let Ok(listener) = listener.into_std() else {
        return;
    };
    while let Ok(permit) = Arc::clone(&permits).try_acquire_owned()
        && let Ok((stream, from)) = listener.accept()
    {
        if let Ok(stream) = stream
            .set_nonblocking(true)
            .and_then(|()| TcpStream::from_std(stream))
        {
            accepting.admit(stream, from, permit).await;
        }
    }
}

/// Acquires a connection permit, closing idle connections until one is free.
async fn acquire_connection_permit(
    surface: &Surface,
    permits: &Arc<Semaphore>,
) -> OwnedSemaphorePermit {
    loop {
        if let Ok(permit) = Arc::clone(permits).try_acquire_owned() {
            return permit;
        }
        surface.open_files.replace_idle(surface.listener, None);
        let freed = time::timeout(REPLACE_INTERVAL, Arc::clone(permits).acquire_owned());
        if let Ok(Ok(permit)) = freed.await {
            return permit;
        }
    }
}

impl AcceptLoop {
    /// Serves a client, rejects its requests, or closes its connection, as the limits require.
    async fn admit(&mut self, stream: TcpStream, peer: SocketAddr, permit: OwnedSemaphorePermit) {
        let from = peer.ip();
        let surface = Arc::clone(&self.surface);
        let key = surface.listener.key();
        let files = &surface.open_files;
        let replace = || files.replace_idle(surface.listener, Some(from));
        let Some(address_permit) = self.addresses.admit(from, replace) else {
            surface.meters.connections_refused.increment(1);
            if let Some(FailureSummary { times, .. }) = self.address_log.record(Instant::now()) {
                tracing::warn!(
                    listener = key, %from, times,
                    "connection limit of an address reached (limits.connections_per_address_max), further ones are closed"
                );
            }
            return;
        };
        let websockets = surface
            .shared
            .shares
            .open_websockets
            .load(Ordering::Relaxed);
        let admission = files.admit(surface.listener, stream, websockets).await;
        let (stream, policy, refused) = match admission {
            Admission::Served(stream) => (stream, RequestPolicy::Served, None),
            Admission::ServedAfterEviction(stream) => {
                self.note_few_files(true);
                (stream, RequestPolicy::Served, None)
            }
            Admission::Refused(stream, permit) => {
                self.note_few_files(false);
                (
                    stream,
                    RequestPolicy::Refused(Error::few_files),
                    Some(permit),
                )
            }
            Admission::Closed => return self.note_few_files(false),
        };
        let stream = match &surface.callers {
            Some(callers) => callers.divert(stream, from),
            None => Some(stream),
        };
        let Some(stream) = stream else {
            return;
        };
        let sender = match surface.listener {
            Listener::Inner => Sender::instance(from),
            _ => Sender::new(from, &surface.trusted_proxies).with_port(peer.port()),
        };
        let client = AcceptedConnection {
            sender,
            policy,
            _permits: Permits {
                _connection: permit,
                _address: address_permit,
                _refusal: refused,
            },
        };
        let cut = self.cut.clone();
        match surface.tls.clone() {
            None => {
                let serving = serve_plain(stream, client, surface, cut);
                let serving = self.connections.track_future(Box::pin(serving));
                self.tracker.spawn(serving);
            }
            Some(tls) => {
                let serving =
                    serve_secure(stream, client, tls, surface, cut, self.connections.clone());
                let serving = self.connections.track_future(Box::pin(serving));
                self.tracker.spawn(serving);
            }
        }
    }

    fn note_few_files(&mut self, is_served: bool) {
        let meters = &self.surface.meters;
        let (counter, outcome) = if is_served {
            (&meters.files_short_served, "idle connections are closed")
        } else {
            (&meters.files_short_refused, "further clients are refused")
        };
        counter.increment(1);
        if let Some(FailureSummary { times, .. }) = self.few_files_log.record(Instant::now()) {
            let listener = self.surface.listener.key();
            let files_max = self.surface.open_files.files_max();
            tracing::warn!(
                listener,
                files_max,
                times,
                outcome,
                "open files limit reached for clients (ulimit -n); the rest is reserved for calls"
            );
        }
    }
}

fn is_client_abort(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionRefused
            | io::ErrorKind::ConnectionReset
    )
}
