//! While a node has seeds but no live peer: looks the seeds up again, and logs why each cannot be reached.
//!
//! chitchat looks a name up only once a minute, and says nothing about a seed that does not answer.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::{TcpStream, lookup_host};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

use super::Members;

/// How often the seeds are looked up while no peer is alive.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(2);
/// How long a node is alone before its first warning: the nodes of a cluster do not start at the same moment.
pub(super) const FIRST_WARNING_AFTER: Duration = Duration::from_secs(10);
/// The time between two warnings.
pub(super) const WARNING_INTERVAL: Duration = Duration::from_mins(1);
/// How long a lookup or a connection may take.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The seeds of a node.
#[derive(Debug)]
pub(super) struct Seeds {
    /// `HOST:PORT`, as configured.
    pub(super) names: Vec<String>,
    /// Where this node listens.
    pub(super) listen: SocketAddr,
    /// Where peers reach this node.
    pub(super) advertise: SocketAddr,
}

/// Why gossip with a seed has not begun.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unreachable {
    #[error("its name does not resolve: {0}")]
    Lookup(io::Error),
    #[error(
        "nothing listens at {0}: that node is not running, or its listen.peer is another address"
    )]
    Refused(SocketAddr),
    #[error(
        "{0} does not answer ({1}): the machine is down, or a firewall blocks the port, which must be open for TCP and UDP"
    )]
    Silent(SocketAddr, io::Error),
    #[error(
        "{0} answers over TCP, but not to gossip: a firewall blocks UDP on that port, it is not the peer port, or the node has another cluster secret or cluster.id"
    )]
    NoGossip(SocketAddr),
}

impl Seeds {
    /// Runs until dropped. Sends the addresses to gossip with to `contact`.
    pub(super) async fn watch(
        self,
        mut members: watch::Receiver<Arc<Members>>,
        contact: mpsc::Sender<SocketAddr>,
    ) {
        let is_alone = |members: &Arc<Members>| members.values().all(|member| !member.is_alive);
        while members.wait_for(is_alone).await.is_ok() {
            let mut warn_at = Instant::now() + FIRST_WARNING_AFTER;
            loop {
                sleep(LOOKUP_INTERVAL).await;
                if !is_alone(&members.borrow()) {
                    break;
                }
                let found = join_all(self.names.iter().map(|name| self.look_up(name))).await;
                for address in found.iter().flatten().flatten() {
                    // If the channel is full, the next round retries.
                    let _ = contact.try_send(*address);
                }
                if Instant::now() >= warn_at {
                    let reasons = join_all(found.into_iter().map(diagnose)).await;
                    if is_alone(&members.borrow()) {
                        self.warn(reasons);
                    }
                    warn_at = Instant::now() + WARNING_INTERVAL;
                }
            }
        }
    }

    fn warn(&self, reasons: Vec<Option<Unreachable>>) {
        for (seed, reason) in self.names.iter().zip(reasons) {
            if let Some(reason) = reason {
                tracing::warn!(%seed, %reason, "seed unreachable, this node has no peer");
            }
        }
    }

    /// The addresses of a seed, without those of this node.
    async fn look_up(&self, name: &str) -> io::Result<Vec<SocketAddr>> {
        let addresses = timeout(PROBE_TIMEOUT, lookup_host(name)).await??;
        Ok(addresses.filter(|address| !self.is_own(*address)).collect())
    }

    fn is_own(&self, address: SocketAddr) -> bool {
        // Only an address of this machine can be bound.
        let is_local = || UdpSocket::bind((address.ip(), 0)).is_ok();
        address == self.advertise
            || address == self.listen
            || (address.port() == self.listen.port()
                && self.listen.ip().is_unspecified()
                && is_local())
    }
}

/// Finds out why gossip with a seed fails. Returns `None` if the seed is this node.
pub(super) async fn diagnose(found: io::Result<Vec<SocketAddr>>) -> Option<Unreachable> {
    let address = match found {
        Ok(addresses) => addresses.into_iter().min_by_key(SocketAddr::is_ipv6)?,
        Err(error) => return Some(Unreachable::Lookup(error)),
    };
    let connected = timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await;
    Some(match connected.unwrap_or_else(|late| Err(late.into())) {
        Ok(_) => Unreachable::NoGossip(address),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            Unreachable::Refused(address)
        }
        Err(error) => Unreachable::Silent(address, error),
    })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::net::TcpListener;

    use super::*;

    fn seeds(listen: &str) -> Seeds {
        Seeds {
            names: Vec::new(),
            listen: listen.parse().unwrap(),
            advertise: "192.0.2.1:7400".parse().unwrap(),
        }
    }

    async fn reason(listen: &str, seed: &str) -> Option<Unreachable> {
        diagnose(seeds(listen).look_up(seed).await).await
    }

    #[tokio::test]
    async fn each_cause_has_its_reason() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let seed = listener.local_addr().unwrap().to_string();
        let own = "127.0.0.1:7400";
        let open = reason(own, &seed).await;
        assert_matches!(open, Some(Unreachable::NoGossip(_)));
        drop(listener);
        let closed = reason(own, &seed).await;
        assert_matches!(closed, Some(Unreachable::Refused(_)));
        let no_name = reason(own, "no port").await;
        assert_matches!(no_name, Some(Unreachable::Lookup(_)));
    }

    #[tokio::test]
    async fn node_is_not_its_own_seed() {
        assert!(reason("127.0.0.1:7400", "127.0.0.1:7400").await.is_none());
        assert!(reason("127.0.0.1:7400", "192.0.2.1:7400").await.is_none());
        assert!(reason("0.0.0.0:7400", "127.0.0.1:7400").await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn seeds_are_contacted_while_no_peer_is_alive() {
        let seeds = Seeds {
            names: vec!["127.0.0.1:7400".into(), "127.0.0.1:7401".into()],
            ..seeds("127.0.0.1:7400")
        };
        let members = watch::Sender::new(Arc::default());
        let (contact, mut contacted) = mpsc::channel(4);
        tokio::select! {
            () = seeds.watch(members.subscribe(), contact) => panic!("the watch ended"),
            address = contacted.recv() => assert_eq!(address.unwrap().port(), 7401),
        }
    }
}
