//! Opens and replaces the link to one peer, and decides which calls use it.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::net::sockopt;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::link::Link;
use super::pool::PeerConnections;
use crate::peer::link::{Kind, Wire};
use crate::peer::tls;

/// How long opening a link may take. Calls use their own connections meanwhile.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause after a link could not be opened, as happens with a draining peer.
const REOPEN_PAUSE: Duration = Duration::from_secs(5);

/// How long sent bytes may stay unacknowledged. The kernel's default would send calls into a dead link for 15 minutes.
const UNACKNOWLEDGED_TIMEOUT_MS: u32 = 10_000;

/// The link to one peer, if there is one.
#[derive(Debug, Default)]
pub(super) struct LinkSlot {
    state: Mutex<State>,
    small_calls: AtomicUsize,
}

#[derive(Debug, Default)]
enum State {
    #[default]
    Closed,
    /// The token is cancelled once the link is open.
    Opening(CancellationToken),
    Open(Arc<Link>),
    PausedUntil(Instant),
}

/// What a call can do with a peer's link.
#[derive(Debug)]
pub(super) enum Availability {
    Open(Arc<Link>),
    /// The token is cancelled once the link is open, which may never happen.
    Opening(CancellationToken),
    Unavailable,
}

/// Counts a call that is small enough for a link, for as long as it is in flight.
#[derive(Debug)]
pub(super) struct SmallCall<'a> {
    slot: &'a LinkSlot,
    /// Whether no other one was in flight. Such a call has nothing to share a write with, so its own connection is faster.
    pub(super) is_alone: bool,
}

impl Drop for SmallCall<'_> {
    fn drop(&mut self) {
        self.slot.small_calls.fetch_sub(1, Ordering::Relaxed);
    }
}

impl LinkSlot {
    pub(super) fn count_small_call(&self) -> SmallCall<'_> {
        SmallCall {
            slot: self,
            is_alone: self.small_calls.fetch_add(1, Ordering::Relaxed) == 0,
        }
    }

    /// Returns the link, unless it is retired.
    pub(super) fn current(&self) -> Option<Arc<Link>> {
        match &*self.state.lock() {
            State::Open(link) if !link.is_retired() => Some(Arc::clone(link)),
            _ => None,
        }
    }

    /// Returns the link to a peer, or begins to open one.
    pub(super) fn request(connections: &Arc<PeerConnections>, tasks: &TaskTracker) -> Availability {
        let mut state = connections.link.state.lock();
        match &*state {
            State::Open(link) if !link.is_retired() => return Availability::Open(Arc::clone(link)),
            State::Opening(opened) => return Availability::Opening(opened.clone()),
            State::PausedUntil(end) if Instant::now() < *end => return Availability::Unavailable,
            State::Closed | State::Open(_) | State::PausedUntil(_) => {}
        }
        let opened = CancellationToken::new();
        *state = State::Opening(opened.clone());
        drop(state);
        tasks.spawn(run_link(Arc::clone(connections), opened.clone()));
        Availability::Opening(opened)
    }

    /// Stops using the link for a while. After a network outage, its retransmissions would delay new calls too.
    pub(super) fn pause(&self) {
        let mut state = self.state.lock();
        if let State::Open(link) = &*state {
            link.retire();
        }
        if !matches!(*state, State::Opening(_)) {
            *state = State::PausedUntil(Instant::now() + REOPEN_PAUSE);
        }
    }
}

async fn run_link(connections: Arc<PeerConnections>, opened: CancellationToken) {
    let peer = &connections.peer.name;
    let gone = &connections.gone;
    let opening = timeout(OPEN_TIMEOUT, Box::pin(open(&connections)));
    let Some(wire) = gone.run_until_cancelled(opening).await else {
        return;
    };
    let wire = match wire.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(wire) => wire,
        Err(error) => {
            tracing::debug!(peer, %error, "peer link not opened");
            *connections.link.state.lock() = State::PausedUntil(Instant::now() + REOPEN_PAUSE);
            return;
        }
    };
    let link = Link::new();
    *connections.link.state.lock() = State::Open(Arc::clone(&link));
    opened.cancel();
    let running = link.run(wire, || connections.count_response());
    match gone.run_until_cancelled(running).await {
        Some(Ok(())) => {}
        Some(Err(error)) => {
            tracing::debug!(peer, %error, "peer link failed");
            connections.stop_reuse();
            link.close(&error.to_string());
        }
        None => link.close("it is dead or restarted, or does not answer"),
    }
}

/// Connects, and waits until the peer accepts calls.
pub(super) async fn open(connections: &PeerConnections) -> io::Result<Wire<TlsStream<TcpStream>>> {
    let stream = TcpStream::connect(connections.peer.address).await?;
    stream.set_nodelay(true)?;
    sockopt::set_tcp_user_timeout(&stream, UNACKNOWLEDGED_TIMEOUT_MS)?;
    let mut config = (*connections.tls).clone();
    config.alpn_protocols = vec![tls::LINK_PROTOCOL.into()];
    let connector = TlsConnector::from(Arc::new(config));
    let stream = connector.connect(tls::server_name(), stream).await?;
    if stream.get_ref().1.alpn_protocol().is_none() {
        return Err(io::Error::other("its version of Hearth has no links"));
    }
    let mut wire = Wire::new(stream);
    match poll_fn(|cx| wire.poll_receive(cx)).await? {
        Some(frame) if frame.kind == Kind::Ready => Ok(wire),
        _ => Err(io::Error::other("it does not accept calls on a link now")),
    }
}
