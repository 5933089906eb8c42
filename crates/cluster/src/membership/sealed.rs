//! The sealed transport: chitchat's protocol is not encrypted, so every datagram is sealed when sent and opened when received.
//!
//! Only chitchat's own UDP socket can encode its messages. It is opened on a private loopback address ([`SealedSocket::inner`])
//! and exchanges datagrams only with a second private socket, the shim. Both check the source of a datagram: the shim is
//! connected to the inner socket, and datagrams that the inner socket receives from elsewhere are dropped here. No other process
//! can take the port of a bound socket, so no unsealed datagram is accepted.
//!
//! ```text
//! chitchat ─► inner ─► shim ─ seal ─► the real socket ─► network
//! chitchat ◄─ inner ◄─ shim ◄─ open ─ the real socket ◄─ network
//! ```

use std::fmt;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use chitchat::ChitchatEnvelope;
use chitchat::transport::{RecvOutcome, SendOutcome, Socket, Transport, UdpTransport};
use config::Keyring;
use parking_lot::Mutex;
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

mod parts;
mod seal;
mod sessions;
#[cfg(feature = "test-util")]
pub mod test_util;
mod window;

use parts::DATAGRAM_BYTES_MAX;
use sessions::{Dropped, Incoming, Sessions};

/// How long a datagram may take between the two private sockets. The kernel delivers it at once; this expires only on a stalled
/// machine or if chitchat cannot parse the datagram.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(500);

/// The shortest time between warnings about datagrams that are sealed with another secret.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// Opens the one sealed socket of a node over a socket that is already bound.
pub(super) struct SealedTransport {
    outside: Mutex<Option<std::net::UdpSocket>>,
    keyring: watch::Receiver<Keyring>,
    cluster_id: String,
}

impl SealedTransport {
    pub(super) fn new(
        outside: std::net::UdpSocket,
        keyring: watch::Receiver<Keyring>,
        cluster_id: &str,
    ) -> Self {
        Self {
            outside: Mutex::new(Some(outside)),
            keyring,
            cluster_id: cluster_id.to_owned(),
        }
    }

    async fn open_sealed(&self) -> anyhow::Result<SealedSocket> {
        let outside = self.outside.lock().take();
        let outside = outside.context("the gossip socket is already open")?;
        outside
            .set_nonblocking(true)
            .context("could not make the gossip socket non-blocking")?;
        let outside =
            UdpSocket::from_std(outside).context("could not register the gossip socket")?;
        ready_to_send(&outside).await?;
        let inner = UdpTransport.open((Ipv4Addr::LOCALHOST, 0).into()).await?;
        let shim = bind_shim(inner.local_addr()?).await?;
        let mut keyring = self.keyring.clone();
        let keys = gossip_keys(&keyring.borrow_and_update(), &self.cluster_id);
        Ok(SealedSocket {
            outside,
            inner,
            shim,
            sessions: Sessions::new(&keys, &self.cluster_id),
            keyring,
            cluster_id: self.cluster_id.clone(),
            buffer: vec![0; DATAGRAM_BYTES_MAX].into(),
            pending: None,
            last_warning: None,
        })
    }
}

impl fmt::Debug for SealedTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SealedTransport")
            .field("cluster_id", &self.cluster_id)
            .finish_non_exhaustive()
    }
}

#[async_trait]
impl Transport for SealedTransport {
    async fn open(&self, _listen_address: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        Ok(Box::new(self.open_sealed().await?))
    }
}

async fn bind_shim(inner: SocketAddr) -> anyhow::Result<UdpSocket> {
    let shim = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))
        .await
        .context("could not bind a loopback socket")?;
    shim.connect(inner)
        .await
        .context("could not connect a loopback socket")?;
    ready_to_send(&shim).await?;
    Ok(shim)
}

/// Waits until a new socket is writable: `try_send` fails before the runtime has polled it.
async fn ready_to_send(socket: &UdpSocket) -> anyhow::Result<()> {
    socket
        .writable()
        .await
        .context("could not wait until a socket is writable")
}

struct SealedSocket {
    outside: UdpSocket,
    inner: Box<dyn Socket>,
    shim: UdpSocket,
    sessions: Sessions,
    /// The source of the session keys. Checked for changes before each datagram.
    keyring: watch::Receiver<Keyring>,
    cluster_id: String,
    buffer: Box<[u8]>,
    /// The message in transit from the shim to the inner socket: one at a time, so that its sender is known when it arrives
    /// there. Stored here and not in `recv`'s future, which may be dropped at any await.
    pending: Option<PendingMessage>,
    last_warning: Option<Instant>,
}

struct PendingMessage {
    from: SocketAddr,
    until: Instant,
}

#[async_trait]
impl Socket for SealedSocket {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        self.outside
            .local_addr()
            .context("the gossip socket has no address")
    }

    async fn send(
        &mut self,
        to: SocketAddr,
        envelope: ChitchatEnvelope,
    ) -> anyhow::Result<SendOutcome> {
        // Discards what a timed-out send left behind: it would be mistaken for this message.
        while self.shim.try_recv(&mut self.buffer).is_ok() {}
        let outcome = self.inner.send(self.shim.local_addr()?, envelope).await?;
        match timeout(HANDOVER_TIMEOUT, self.shim.recv(&mut self.buffer)).await {
            Ok(Ok(bytes)) => {
                self.reload_keys();
                let datagrams = self.sessions.outgoing(to, &self.buffer[..bytes]);
                self.send_out(to, &datagrams);
            }
            Ok(Err(error)) => tracing::debug!(%to, %error, "gossip message not sent"),
            Err(_) => tracing::debug!(%to, "gossip message not encoded in time"),
        }
        Ok(outcome)
    }

    /// Cancel safe: there is no await between reading a datagram and passing it on, and `pending` outlives the future.
    async fn recv(&mut self) -> anyhow::Result<RecvOutcome> {
        loop {
            if let Some(outcome) = self.receive_pending().await? {
                return Ok(outcome);
            }
            match self.outside.recv_from(&mut self.buffer).await {
                Ok((bytes, from)) => self.accept(bytes, from),
                Err(error) if is_transient(&error) => {
                    tracing::debug!(%error, "gossip socket error");
                }
                Err(error) => return Err(error).context("the gossip socket failed"),
            }
        }
    }
}

impl SealedSocket {
    /// Waits for the message in transit to the inner socket, if there is one.
    async fn receive_pending(&mut self) -> anyhow::Result<Option<RecvOutcome>> {
        while let Some(PendingMessage { from, until }) = self.pending {
            match timeout_at(until, self.inner.recv()).await {
                Ok(outcome) => {
                    let outcome = outcome?;
                    if outcome.from_addr == self.shim.local_addr()? {
                        self.pending = None;
                        return Ok(Some(RecvOutcome {
                            from_addr: from,
                            ..outcome
                        }));
                    }
                    count(Dropped::Stray);
                }
                Err(_) => {
                    // chitchat could not parse it. With a new shim, a late arrival is recognized by its old source address and
                    // dropped.
                    count(Dropped::Malformed);
                    self.shim = bind_shim(self.inner.local_addr()?).await?;
                    self.pending = None;
                }
            }
        }
        Ok(None)
    }

    /// Switches to the cluster's current secrets.
    fn reload_keys(&mut self) {
        if self.keyring.has_changed().unwrap_or(false) {
            let keys = gossip_keys(&self.keyring.borrow_and_update(), &self.cluster_id);
            self.sessions.set_keys(&keys);
        }
    }

    fn accept(&mut self, bytes: usize, from: SocketAddr) {
        self.reload_keys();
        match self.sessions.incoming(from, &self.buffer[..bytes]) {
            Incoming::Deliver(message) => match self.shim.try_send(&message) {
                Ok(_) => {
                    self.pending = Some(PendingMessage {
                        from,
                        until: Instant::now() + HANDOVER_TIMEOUT,
                    });
                }
                Err(error) => {
                    tracing::debug!(%from, %error, "gossip message not delivered");
                }
            },
            Incoming::Send(to, datagrams) => self.send_out(to, &datagrams),
            Incoming::Nothing => {}
            Incoming::Dropped(dropped, answer) => {
                count(dropped);
                if dropped == Dropped::Key {
                    self.warn(from);
                }
                self.send_out(from, answer.as_slice());
            }
        }
    }

    /// Sends without waiting: a datagram that does not fit into the socket's buffer is lost, and the next gossip round repeats
    /// its content.
    fn send_out(&self, to: SocketAddr, datagrams: &[Vec<u8>]) {
        for datagram in datagrams {
            match self.outside.try_send_to(datagram, to) {
                Ok(bytes) => {
                    let bytes = (bytes + packet_header_bytes(to)) as u64;
                    metrics::counter!("hearth_gossip_sent_bytes_total").increment(bytes);
                }
                Err(error) => {
                    metrics::counter!("hearth_gossip_send_errors_total").increment(1);
                    tracing::debug!(%to, %error, "gossip datagram not sent");
                }
            }
        }
    }

    fn warn(&mut self, from: SocketAddr) {
        let now = Instant::now();
        if self
            .last_warning
            .is_none_or(|last_warning| now.duration_since(last_warning) >= WARNING_INTERVAL)
        {
            self.last_warning = Some(now);
            tracing::warn!(%from, "gossip message dropped: encrypted with another cluster secret or cluster id");
        }
    }
}

/// Returns a message's size on the wire, between nodes of this version with an established session.
#[cfg(any(test, feature = "test-util"))]
pub(super) fn wire_bytes(to: SocketAddr, message_bytes: usize) -> usize {
    use parts::{PART_BYTES_MAX, PAYLOAD_BYTES_MAX, SENT_BYTES_MAX};
    let capacity = if message_bytes <= PAYLOAD_BYTES_MAX {
        PAYLOAD_BYTES_MAX
    } else {
        PART_BYTES_MAX
    };
    let overhead = SENT_BYTES_MAX - capacity + packet_header_bytes(to);
    message_bytes + message_bytes.div_ceil(capacity) * overhead
}

/// Returns the combined size of the IP and UDP headers.
fn packet_header_bytes(to: SocketAddr) -> usize {
    if to.is_ipv4() { 28 } else { 48 }
}

/// Derives the gossip keys. The first encrypts, and all of them can decrypt.
fn gossip_keys(keyring: &Keyring, cluster_id: &str) -> Vec<[u8; 32]> {
    let secrets = keyring.secrets().iter();
    secrets
        .map(|secret| secret.derive("gossip", cluster_id))
        .collect()
}

fn count(dropped: Dropped) {
    metrics::counter!("hearth_gossip_dropped_total", "reason" => dropped.as_str()).increment(1);
}

/// Whether the socket is still usable after this error.
fn is_transient(error: &io::Error) -> bool {
    use io::ErrorKind as Kind;
    matches!(
        error.kind(),
        Kind::ConnectionRefused
            | Kind::ConnectionReset
            | Kind::HostUnreachable
            | Kind::Interrupted
            | Kind::NetworkUnreachable
            | Kind::NetworkDown
            | Kind::OutOfMemory
            | Kind::WouldBlock
    )
}

#[cfg(test)]
mod tests;
