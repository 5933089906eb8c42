//! Lengthens chitchat's rounds. chitchat's interval and fan-out of three cannot change at runtime, so this transport
//! drops a fraction of the exchanges that chitchat initiates.

use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use chitchat::transport::{RecvOutcome, SendOutcome, Socket, Transport};
use chitchat::{ChitchatEnvelope, ChitchatMessage};
use tokio::sync::watch;

use super::Members;

/// Opens sockets that drop the first message of some exchanges.
pub(super) struct ThrottledTransport<T> {
    pub(super) inner: T,
    pub(super) throttle: Throttle,
}

/// Decides which exchanges begin.
#[derive(Debug, Clone)]
pub(super) struct Throttle {
    /// The fraction of exchanges with live peers to allow: above 0, at most 1.
    share: watch::Receiver<f64>,
    members: watch::Receiver<Arc<Members>>,
    /// A token bucket: each attempt adds `share`, and an exchange costs 1.
    credit: f64,
}

struct ThrottledSocket {
    inner: Box<dyn Socket>,
    throttle: Throttle,
}

impl Throttle {
    pub(super) fn new(share: watch::Receiver<f64>, members: watch::Receiver<Arc<Members>>) -> Self {
        Self {
            share,
            members,
            credit: 0.0,
        }
    }

    /// Whether to allow an exchange. Exchanges with dead nodes and unknown seeds are never throttled, because they heal
    /// partitions and there are at most two per interval.
    fn admits(&mut self, to: SocketAddr) -> bool {
        let share = *self.share.borrow();
        if share >= 1.0 || !self.is_live_peer(to) {
            return true;
        }
        self.credit += share;
        let is_admitted = self.credit >= 1.0;
        if is_admitted {
            self.credit -= 1.0;
        }
        is_admitted
    }

    fn is_live_peer(&self, address: SocketAddr) -> bool {
        let members = self.members.borrow();
        members
            .values()
            .any(|member| member.is_alive && member.peer.address == address)
    }
}

#[async_trait]
impl<T: Transport> Transport for ThrottledTransport<T> {
    async fn open(&self, listen_address: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let inner = self.inner.open(listen_address).await?;
        let throttle = self.throttle.clone();
        Ok(Box::new(ThrottledSocket { inner, throttle }))
    }
}

#[async_trait]
impl Socket for ThrottledSocket {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        self.inner.local_addr()
    }

    async fn send(
        &mut self,
        to: SocketAddr,
        envelope: ChitchatEnvelope,
    ) -> anyhow::Result<SendOutcome> {
        if matches!(envelope.message, ChitchatMessage::Syn { .. }) && !self.throttle.admits(to) {
            return Ok(SendOutcome { num_bytes_sent: 0 });
        }
        self.inner.send(to, envelope).await
    }

    async fn recv(&mut self) -> anyhow::Result<RecvOutcome> {
        self.inner.recv().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::scripted::{member, members};

    #[test]
    fn only_exchanges_with_live_peers_are_throttled() {
        let live = member("live", &[]);
        let mut dead = member("dead", &[]);
        dead.is_alive = false;
        dead.peer.address.set_port(2);
        let seed = SocketAddr::from(([127, 0, 0, 1], 3));
        let addresses = [live.peer.address, dead.peer.address, seed];
        let known = watch::channel(members([live, dead])).1;
        let mut throttle = Throttle::new(watch::channel(0.25).1, known);
        let admitted = addresses.map(|to| (0..12).filter(|_| throttle.admits(to)).count());
        assert_eq!(admitted, [3, 12, 12]);
    }
}
