//! The pool of idle connections per peer, and which peers are lost.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use foldhash::HashMap;
use parking_lot::Mutex;
use rustls::ClientConfig;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::connection::Connection;
use crate::identity::Credentials;
use crate::membership::Members;
use crate::peer::{Error, Fingerprint, Peer, tls};

/// How long a connection may be idle: shorter than the idle timeout of common firewalls.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Boxed, since a connection is large and is moved several times for each call.
type Connections = Vec<Box<Connection>>;

/// The connections to one incarnation of a peer.
#[derive(Debug)]
pub(super) struct PeerConnections {
    /// The peer.
    pub(super) peer: Peer,
    pub(super) tls: Arc<ClientConfig>,
    idle_max: usize,
    pub(super) connect_timeout: Duration,
    idle: Mutex<Connections>,
    /// The idle connection for probes.
    probe: Mutex<Option<Box<Connection>>>,
    /// Cancelled when this incarnation of the peer is dead, removed or replaced.
    pub(super) gone: CancellationToken,
    /// The peer's heartbeats are missing, so it is being probed.
    is_suspect: AtomicBool,
}

/// The state of a peer according to gossip.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Liveness {
    Alive,
    /// Its heartbeats are missing.
    Suspect,
    /// Removed, or restarted with another certificate.
    Gone,
}

impl PeerConnections {
    /// Whether the peer's heartbeats are missing.
    pub(super) fn is_suspect(&self) -> bool {
        self.is_suspect.load(Ordering::Relaxed)
    }

    /// Takes the most recently used idle connection: it is the most likely to be open, and the others can expire.
    pub(super) fn take(&self) -> Option<Box<Connection>> {
        let mut idle = self.idle.lock();
        idle.pop()
            .filter(|connection| connection.idle_since.elapsed() < IDLE_TIMEOUT)
    }

    /// Returns a connection to the pool if it is reusable.
    pub(super) fn put(&self, mut connection: Box<Connection>) {
        connection.idle_since = Instant::now();
        let mut idle = self.idle.lock();
        if connection.is_reusable() && idle.len() < self.idle_max && !self.gone.is_cancelled() {
            idle.push(connection);
        }
    }

    /// Opens another connection.
    pub(super) async fn open(&self) -> Result<Box<Connection>, Error> {
        let address = self.peer.address;
        let refused = |why: String| Error::Refused {
            peer: self.peer.name.clone(),
            why,
            is_answer: false,
        };
        match timeout(
            self.connect_timeout,
            Connection::open(address, Arc::clone(&self.tls)),
        )
        .await
        {
            Ok(Ok(connection)) => Ok(connection),
            Ok(Err(error)) => Err(refused(format!("connecting to {address} failed: {error}"))),
            Err(_) => Err(refused(format!(
                "connecting to {address} took over {:?}",
                self.connect_timeout
            ))),
        }
    }

    /// Takes the idle connection for probes.
    pub(super) fn take_probe(&self) -> Option<Box<Connection>> {
        self.probe.lock().take()
    }

    /// Keeps a connection for probes.
    pub(super) fn put_probe(&self, connection: Box<Connection>) {
        if connection.is_reusable() && !self.gone.is_cancelled() {
            *self.probe.lock() = Some(connection);
        }
    }

    fn end(&self) {
        self.gone.cancel();
        self.idle.lock().clear();
        self.probe.lock().take();
    }

    fn close_expired(&self) {
        let mut idle = self.idle.lock();
        idle.retain(|connection| connection.idle_since.elapsed() < IDLE_TIMEOUT);
    }
}

/// The connections to all peers.
#[derive(Debug)]
pub(super) struct ConnectionPool {
    credentials: Arc<Credentials>,
    idle_max: usize,
    connect_timeout: Duration,
    peers: Mutex<HashMap<(SocketAddr, Fingerprint), Arc<PeerConnections>>>,
}

impl ConnectionPool {
    pub(super) fn new(
        credentials: Arc<Credentials>,
        idle_max: usize,
        connect_timeout: Duration,
    ) -> Self {
        Self {
            credentials,
            idle_max,
            connect_timeout,
            peers: Mutex::default(),
        }
    }

    /// The connections to a peer, created at its first call.
    pub(super) fn connections_to(&self, peer: &Peer) -> Result<Arc<PeerConnections>, Error> {
        let mut peers = self.peers.lock();
        let key = (peer.address, peer.fingerprint);
        if let Some(connections) = peers.get(&key) {
            return Ok(Arc::clone(connections));
        }
        let tls = tls::client_config(&self.credentials, peer.fingerprint).map_err(|error| {
            Error::Refused {
                peer: peer.name.clone(),
                why: format!("invalid TLS configuration: {error}"),
                is_answer: false,
            }
        })?;
        let connections = Arc::new(PeerConnections {
            peer: peer.clone(),
            tls: Arc::new(tls),
            idle_max: self.idle_max,
            connect_timeout: self.connect_timeout,
            idle: Mutex::default(),
            probe: Mutex::default(),
            gone: CancellationToken::new(),
            is_suspect: AtomicBool::new(false),
        });
        peers.insert(key, Arc::clone(&connections));
        Ok(connections)
    }

    /// Closes the connections to peers that were removed or restarted; returns those of peers whose heartbeats are newly missing.
    pub(super) fn update(&self, members: &Members) -> Vec<Arc<PeerConnections>> {
        let mut peers = self.peers.lock();
        peers
            .extract_if(|_, connections| liveness(&connections.peer, members) == Liveness::Gone)
            .for_each(|(_, connections)| connections.end());
        let suspects = peers.values().filter(|connections| {
            let is_now_suspect = liveness(&connections.peer, members) == Liveness::Suspect;
            !connections
                .is_suspect
                .swap(is_now_suspect, Ordering::Relaxed)
                && is_now_suspect
        });
        suspects.cloned().collect()
    }

    /// Closes the connections to an unresponsive peer.
    pub(super) fn close_peer(&self, connections: &PeerConnections) {
        self.peers
            .lock()
            .remove(&(connections.peer.address, connections.peer.fingerprint));
        connections.end();
    }

    /// Closes all connections.
    pub(super) fn end(&self) {
        self.peers
            .lock()
            .drain()
            .for_each(|(_, connections)| connections.end());
    }

    /// Closes expired idle connections.
    pub(super) fn close_expired(&self) {
        self.peers
            .lock()
            .values()
            .for_each(|connections| connections.close_expired());
    }
}

fn liveness(peer: &Peer, members: &Members) -> Liveness {
    match members.get(&peer.id) {
        Some(member)
            if member.peer.address != peer.address
                || member.peer.fingerprint != peer.fingerprint =>
        {
            Liveness::Gone
        }
        Some(member) if member.is_alive => Liveness::Alive,
        Some(_) => Liveness::Suspect,
        None => Liveness::Gone,
    }
}
