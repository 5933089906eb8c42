//! The pool of idle connections per peer, and which peers are lost.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use foldhash::HashMap;
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use rustls::ClientConfig;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::connection::Connection;
use super::link_slot::LinkSlot;
use crate::identity::Credentials;
use crate::membership::Members;
use crate::peer::{Error, Fingerprint, Peer, tls};

/// How long a connection may be idle: shorter than the idle timeout of common firewalls.
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);

/// How many connections to one peer are opened at once. More handshakes would delay probes on both nodes.
const HANDSHAKES_MAX: usize = 64;

/// How often a connecting call checks the peer within `cluster.connect_timeout`. It counts checks instead of elapsed
/// time, because this node may itself be paused or short of CPU.
const CHECKS_PER_TIMEOUT: u32 = 4;

/// After this many connect timeouts without a new connection, a peer that responds on its other connections counts as
/// overloaded.
const BUSY_TIMEOUTS_MAX: u32 = 5;

/// The idle connections to each peer that need no permit from the budget that all peers share.
const IDLE_UNBUDGETED_MAX: usize = 64;

/// The budget of idle connections takes at most one in this many of the files that the process may open.
const IDLE_FILES_SHARE: u64 = 8;

#[derive(Debug)]
struct IdleConnection {
    /// Boxed, since a connection is large and is moved several times for each call.
    connection: Box<Connection>,
    _permit: Option<OwnedSemaphorePermit>,
}

/// The connections to one incarnation of a peer.
#[derive(Debug)]
pub(super) struct PeerConnections {
    /// The peer.
    pub(super) peer: Peer,
    pub(super) tls: Arc<ClientConfig>,
    idle_max: usize,
    pub(super) connect_timeout: Duration,
    idle: Mutex<Vec<IdleConnection>>,
    idle_budget: Arc<Semaphore>,
    handshakes: Semaphore,
    /// Counts the completed handshakes.
    opened: AtomicU64,
    /// Counts the completed handshakes and responses, which prove that the peer is alive.
    responses: AtomicU64,
    /// The idle connection for probes.
    probe: Mutex<Option<Box<Connection>>>,
    pub(super) link: LinkSlot,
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
            .map(|idle| idle.connection)
            .filter(|connection| connection.idle_since.elapsed() < IDLE_TIMEOUT)
    }

    /// Returns a connection to the pool after a response, if it is reusable.
    pub(super) fn put(&self, mut connection: Box<Connection>) {
        self.count_response();
        connection.idle_since = Instant::now();
        let mut idle = self.idle.lock();
        if !connection.is_reusable() || idle.len() >= self.idle_max || self.gone.is_cancelled() {
            return;
        }
        let permit = (idle.len() >= IDLE_UNBUDGETED_MAX)
            .then(|| Arc::clone(&self.idle_budget).try_acquire_owned());
        if let Ok(permit) = permit.transpose() {
            idle.push(IdleConnection {
                connection,
                _permit: permit,
            });
        }
    }

    /// A number that changes whenever the peer completes a handshake or a response.
    pub(super) fn responses(&self) -> u64 {
        self.responses.load(Ordering::Relaxed)
    }

    /// Records that the peer has just responded.
    pub(super) fn count_response(&self) {
        self.responses.fetch_add(1, Ordering::Relaxed);
    }

    /// Opens a connection for a call, or takes one that became idle while the call waited for its turn. Returns whether
    /// the connection is reused.
    pub(super) async fn acquire(&self) -> Result<(Box<Connection>, bool), Error> {
        self.while_responsive(async {
            let _permit = self.handshakes.acquire().await;
            match self.take() {
                Some(connection) => Ok((connection, true)),
                None => Ok((self.connect().await?, false)),
            }
        })
        .await
    }

    /// Opens a connection for probes, ahead of the calls that wait for one.
    pub(super) async fn open_probe(&self) -> Result<Box<Connection>, Error> {
        self.while_responsive(self.connect()).await
    }

    async fn connect(&self) -> Result<Box<Connection>, Error> {
        let address = self.peer.address;
        match Box::pin(Connection::open(address, Arc::clone(&self.tls))).await {
            Ok(connection) => {
                self.opened.fetch_add(1, Ordering::Relaxed);
                self.count_response();
                Ok(connection)
            }
            Err(error) if http1::is_out_of_sockets(&error) => {
                Err(self.overloaded(format!("this node cannot open a connection: {error}")))
            }
            Err(error) => Err(self.unreachable(format!("connecting to {address} failed: {error}"))),
        }
    }

    /// Waits for a connection as long as the peer makes progress. A fixed timeout would fail the end of a burst, while
    /// this way all calls that wait for a dead peer still fail after one `connect_timeout`.
    async fn while_responsive<T>(
        &self,
        connecting: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let address = self.peer.address;
        let interval = self.connect_timeout / CHECKS_PER_TIMEOUT;
        let mut connecting = pin!(connecting);
        let mut responses = Progress::new(&self.responses);
        let mut opened = Progress::new(&self.opened);
        loop {
            if let Ok(connected) = timeout(interval, &mut connecting).await {
                return connected;
            }
            if responses.check() >= CHECKS_PER_TIMEOUT {
                let limit = self.connect_timeout;
                return Err(
                    self.unreachable(format!("connecting to {address} took over {limit:?}"))
                );
            }
            if opened.check() >= CHECKS_PER_TIMEOUT * BUSY_TIMEOUTS_MAX {
                let limit = self.connect_timeout * BUSY_TIMEOUTS_MAX;
                return Err(self.overloaded(format!("it accepted no connection for {limit:?}")));
            }
        }
    }

    pub(super) fn unreachable(&self, why: String) -> Error {
        Error::Refused {
            peer: self.peer.name.clone(),
            why,
        }
    }

    pub(super) fn overloaded(&self, why: String) -> Error {
        Error::Overloaded {
            peer: self.peer.name.clone(),
            why,
        }
    }

    /// Takes the idle connection for probes.
    pub(super) fn take_probe(&self) -> Option<Box<Connection>> {
        self.probe.lock().take()
    }

    /// Keeps a connection for probes.
    pub(super) fn put_probe(&self, connection: Box<Connection>) {
        self.count_response();
        if connection.is_reusable() && !self.gone.is_cancelled() {
            *self.probe.lock() = Some(connection);
        }
    }

    /// Stops reusing the idle connections and the link, after one connection broke. If the peer is dying, or a firewall
    /// has forgotten them all, each would interrupt another call. A failure to open a new one is safe to retry.
    pub(super) fn stop_reuse(&self) {
        self.idle.lock().clear();
        if let Some(link) = self.link.current() {
            link.retire();
        }
    }

    fn end(&self) {
        self.gone.cancel();
        self.idle.lock().clear();
        self.probe.lock().take();
    }

    fn close_expired(&self) {
        if let Some(link) = self.link.current()
            && link.has_been_idle_for(IDLE_TIMEOUT)
        {
            link.retire();
        }
        let mut idle = self.idle.lock();
        idle.retain(|idle| idle.connection.idle_since.elapsed() < IDLE_TIMEOUT);
    }
}

/// Watches a counter for changes.
struct Progress<'a> {
    counter: &'a AtomicU64,
    seen: u64,
    unchanged_checks: u32,
}

impl<'a> Progress<'a> {
    fn new(counter: &'a AtomicU64) -> Self {
        Self {
            counter,
            seen: counter.load(Ordering::Relaxed),
            unchanged_checks: 0,
        }
    }

    /// Returns the number of consecutive checks that found the counter unchanged.
    fn check(&mut self) -> u32 {
        if self.counter.load(Ordering::Relaxed) == self.seen {
            self.unchanged_checks += 1;
        } else {
            *self = Self::new(self.counter);
        }
        self.unchanged_checks
    }
}

/// The connections to all peers.
#[derive(Debug)]
pub(super) struct ConnectionPool {
    credentials: Arc<Credentials>,
    idle_max: usize,
    /// Bounds the idle connections that bursts to many peers leave behind.
    idle_budget: Arc<Semaphore>,
    connect_timeout: Duration,
    peers: Mutex<HashMap<(SocketAddr, Fingerprint), Arc<PeerConnections>>>,
}

impl ConnectionPool {
    pub(super) fn new(
        credentials: Arc<Credentials>,
        idle_max: usize,
        connect_timeout: Duration,
    ) -> Self {
        let files_max = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let idle_files = usize::try_from(files_max / IDLE_FILES_SHARE).unwrap_or(usize::MAX);
        let idle_budget = idle_max.saturating_mul(2).min(idle_files);
        Self {
            credentials,
            idle_max,
            idle_budget: Arc::new(Semaphore::new(idle_budget.min(Semaphore::MAX_PERMITS))),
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
            }
        })?;
        let connections = Arc::new(PeerConnections {
            peer: peer.clone(),
            tls: Arc::new(tls),
            idle_max: self.idle_max,
            connect_timeout: self.connect_timeout,
            idle: Mutex::default(),
            idle_budget: Arc::clone(&self.idle_budget),
            handshakes: Semaphore::new(HANDSHAKES_MAX),
            opened: AtomicU64::new(0),
            responses: AtomicU64::new(0),
            probe: Mutex::default(),
            link: LinkSlot::default(),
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
