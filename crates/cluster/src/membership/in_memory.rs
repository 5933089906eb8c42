//! Gossip between nodes of one process, over chitchat's in-memory transport: for tests and the simulation.
//!
//! Messages are encoded and decoded, but not sealed, and arrive at once.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use chitchat::transport::{ChannelTransport, RecvOutcome, SendOutcome, Socket, Transport};
use chitchat::{ChitchatEnvelope, ChitchatId};
use config::Keyring;
use config::settings::ClusterSettings;
use protocol::Generation;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::sealed::wire_bytes;
use super::{Error, LocalState, Membership, Setup};
use crate::peer::Peer;

/// The network of one cluster's gossip.
pub struct InMemoryGossip {
    transport: CountingTransport,
    keyring: watch::Receiver<Keyring>,
}

#[derive(Clone, Default)]
struct CountingTransport {
    inner: ChannelTransport,
    sent_bytes: Arc<AtomicUsize>,
}

struct CountingSocket {
    inner: Box<dyn Socket>,
    sent_bytes: Arc<AtomicUsize>,
}

impl InMemoryGossip {
    /// Creates a network without nodes. Its nodes gossip the ids of the keyring's secrets.
    pub fn new(keyring: Keyring) -> Self {
        Self {
            transport: CountingTransport::default(),
            keyring: watch::channel(keyring).1,
        }
    }

    /// Starts the gossip of a node at `node.address`. Seeds must be addresses, not host names.
    ///
    /// # Errors
    /// When another node has that address.
    pub async fn join(
        &self,
        settings: &ClusterSettings,
        node: &Peer,
        generation: Generation,
        local: LocalState,
    ) -> Result<Membership, Error> {
        let setup = Setup {
            settings,
            id: ChitchatId::new(node.id.as_str(), generation.0, node.address),
            fingerprint: node.fingerprint,
            keyring: self.keyring.clone(),
            local,
            shutdown: CancellationToken::new(),
        };
        Membership::start_on(self.transport.clone(), setup).await
    }

    /// The bytes that all nodes would have sent so far over a real network, as `hearth_gossip_sent_bytes_total` counts them.
    pub fn sent_bytes(&self) -> usize {
        self.transport.sent_bytes.load(Ordering::Relaxed)
    }
}

impl fmt::Debug for InMemoryGossip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InMemoryGossip")
            .field("sent_bytes", &self.sent_bytes())
            .finish_non_exhaustive()
    }
}

#[async_trait]
impl Transport for CountingTransport {
    async fn open(&self, listen_address: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let inner = self.inner.open(listen_address).await?;
        let sent_bytes = Arc::clone(&self.sent_bytes);
        Ok(Box::new(CountingSocket { inner, sent_bytes }))
    }
}

#[async_trait]
impl Socket for CountingSocket {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        self.inner.local_addr()
    }

    async fn send(
        &mut self,
        to: SocketAddr,
        envelope: ChitchatEnvelope,
    ) -> anyhow::Result<SendOutcome> {
        let outcome = self.inner.send(to, envelope).await?;
        let bytes = wire_bytes(to, outcome.num_bytes_sent);
        self.sent_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(outcome)
    }

    async fn recv(&mut self) -> anyhow::Result<RecvOutcome> {
        self.inner.recv().await
    }
}

#[cfg(test)]
mod tests;
