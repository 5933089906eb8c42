//! Serves one incoming peer connection.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use http1::WhenWoken;
use http1::server::{Activity, Options};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::answer::answer;
use super::{Shared, link};
use crate::peer::frame::Refusal;
use crate::peer::{Fingerprint, keepalive, relay, tls};

/// How long the handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the refusal of a non-member may take.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// A caller cancels its call by closing the connection.
const OPTIONS: Options = Options {
    head_bytes_max: 64 * 1024,
    allows_half_close: false,
    sends_date: false,
};

/// The state that the requests of one connection share.
pub(super) struct ConnectionState {
    /// Whether the connection is beyond `cluster.peer_connections_max`.
    pub(super) is_reserve: bool,
    /// Counts the connection in `Shared::long_responses` until its next request.
    pub(super) long_response: Mutex<Option<TaskTrackerToken>>,
}

impl ConnectionState {
    pub(super) fn new(is_reserve: bool) -> Self {
        Self {
            is_reserve,
            long_response: Mutex::default(),
        }
    }
}

pub(super) async fn serve(
    stream: TcpStream,
    shared: Arc<Shared>,
    state: ConnectionState,
    permit: OwnedSemaphorePermit,
) {
    let admitted = tokio::select! {
        () = shared.stop.cancelled() => return,
        admitted = admit(stream, &shared) => admitted,
    };
    match admitted {
        Some((stream, Some(_)))
            if stream.get_ref().1.alpn_protocol() == Some(tls::RELAY_PROTOCOL) =>
        {
            spawn_relay(stream, &shared);
        }
        Some((stream, Some(gone)))
            if stream.get_ref().1.alpn_protocol() == Some(tls::LINK_PROTOCOL) =>
        {
            // Each call on a link takes a permit of its own.
            drop(permit);
            if let Some(caller) = fingerprint(&stream) {
                let serving = Box::pin(link::serve(stream, &shared));
                until_caller_gone(&shared, caller, &gone, serving).await;
            }
        }
        Some((stream, Some(gone))) => serve_member(stream, &shared, &state, gone).await,
        Some((stream, None)) => {
            metrics::counter!("hearth_peer_strangers_total").increment(1);
            let _ = timeout(REFUSAL_TIMEOUT, refuse_non_member(stream)).await;
        }
        None => {}
    }
}

/// Performs the TLS handshake, and checks that the caller is a member.
async fn admit(
    stream: TcpStream,
    shared: &Shared,
) -> Option<(TlsStream<TcpStream>, Option<CancellationToken>)> {
    let handshake = async {
        keepalive::configure(&stream)?;
        shared.acceptor.accept(stream).await
    };
    let stream = match timeout(HANDSHAKE_TIMEOUT, handshake).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => {
            tracing::debug!(%error, "peer TLS handshake failed");
            return None;
        }
        Err(_) => return None,
    };
    let gone = shared.callers.admit(fingerprint(&stream)?).await;
    Some((stream, gone))
}

/// Moves a relay to its own task to release the call permit. Relays count against their space's limit instead.
fn spawn_relay(stream: TlsStream<TcpStream>, shared: &Arc<Shared>) {
    let Some(caller) = fingerprint(&stream) else {
        return;
    };
    let relays = &shared.relays;
    let shared = Arc::clone(shared);
    relays.spawn(async move {
        let relaying = pin!(relay::serve(stream, &*shared.handler));
        let closed = pin!(
            shared
                .shutdown
                .run_until_cancelled(shared.callers.wait_until_dead(caller))
        );
        if let Either::Left((ended, _)) = select(relaying, WhenWoken::new(closed)).await {
            log_end(ended);
        }
    });
}

fn fingerprint(stream: &TlsStream<TcpStream>) -> Option<Fingerprint> {
    Some(Fingerprint::of(
        stream.get_ref().1.peer_certificates()?.first()?,
    ))
}

async fn serve_member(
    mut stream: TlsStream<TcpStream>,
    shared: &Shared,
    state: &ConnectionState,
    gone: CancellationToken,
) {
    let Some(caller) = fingerprint(&stream) else {
        return;
    };
    let activity = Activity::default();
    let handler = |request| answer(shared, state, request);
    let serving = pin!(async {
        http1::server::serve(&mut stream, OPTIONS, &activity, handler).await?;
        // The caller reads only as fast as its own client. Keepalive ends this wait if the caller vanishes.
        Box::pin(http1::server::wait_for_close(&mut stream)).await;
        Ok(())
    });
    until_caller_gone(shared, caller, &gone, serving).await;
}

/// Serves a connection until it ends, or no one waits for its responses any more.
async fn until_caller_gone(
    shared: &Shared,
    caller: Fingerprint,
    gone: &CancellationToken,
    serving: impl Future<Output = io::Result<()>> + Unpin,
) {
    // A response that a dead caller no longer reads must not delay a drain.
    let closed = pin!(gone.run_until_cancelled(async {
        shared.draining.cancelled().await;
        Box::pin(shared.callers.wait_until_dead(caller)).await;
    }));
    if let Either::Left((ended, _)) = select(serving, WhenWoken::new(closed)).await {
        log_end(ended);
    }
}

/// Rejects a non-member with an explicit response. The caller may be a new node that gossip has not reported yet, and
/// needs to know that nothing ran.
async fn refuse_non_member(stream: TlsStream<TcpStream>) {
    let handler = |_| async { Refusal::NotMember.response() };
    log_end(http1::server::serve(stream, OPTIONS, &Activity::default(), handler).await);
}

fn log_end(ended: io::Result<()>) {
    if let Err(error) = ended {
        tracing::debug!(%error, "peer connection failed");
    }
}
