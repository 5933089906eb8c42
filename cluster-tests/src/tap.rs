//! Records the gossip between nodes.
//!
//! ```text
//! node i at 127.0.0.1:P ─► 127.0.0.2:Q  recorded by the tap  127.0.0.2:P ─► node j at 127.0.0.1:Q
//! ```
//!
//! Nodes listen on 127.0.0.1 and advertise the same port on 127.0.0.2, where the tap has a socket for each of them. It forwards a
//! datagram from the socket of its sender, so that replies pass through the tap too. TCP connections between peers are forwarded
//! without recording.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::net::UdpSocket;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use crate::link::Link;

/// The address that nodes advertise when there is a tap.
pub(crate) const ADVERTISED: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));

/// The most bytes a datagram may have over IPv4.
const DATAGRAM_BYTES_MAX: usize = 65_507;

/// The tap's sockets by the ports of their nodes.
type SocketsByPort = BTreeMap<u16, UdpSocket>;

/// Forwards and records the gossip between nodes until it is dropped.
#[derive(Debug)]
pub struct Tap {
    recorded: Arc<Mutex<Vec<Vec<u8>>>>,
    _carrying: Vec<AbortOnDropHandle<()>>,
    links: Mutex<Vec<Link>>,
}

impl Tap {
    /// Starts a tap between the nodes with these peer ports.
    ///
    /// # Panics
    /// When a port is taken at [`ADVERTISED`].
    pub(crate) async fn between(ports: &[u16]) -> Self {
        let mut sockets = SocketsByPort::new();
        let mut links = Vec::new();
        for &port in ports {
            let end = UdpSocket::bind((ADVERTISED, port)).await;
            sockets.insert(port, end.expect("bind an end of the tap"));
            let node = format!("{}:{port}", Ipv4Addr::LOCALHOST);
            links.push(Link::between((ADVERTISED, port).into(), node).await);
        }
        let sockets = Arc::new(sockets);
        let recorded = Arc::default();
        let tasks = TaskTracker::new();
        let carry = |&port| tasks.spawn(carry(port, Arc::clone(&sockets), Arc::clone(&recorded)));
        Self {
            _carrying: (ports.iter().map(carry).map(AbortOnDropHandle::new)).collect(),
            links: Mutex::new(links),
            recorded,
        }
    }

    /// Refuses TCP connections to the node with this peer address from now on. Its gossip still passes.
    pub fn close_tcp_port(&self, peer_address: &str) {
        let mut links = self.links.lock();
        links.retain(|link| link.address().to_string() != peer_address);
    }

    /// All datagrams so far, in their order.
    pub fn datagrams(&self) -> Vec<Vec<u8>> {
        self.recorded.lock().clone()
    }
}

/// Records the datagrams for one node, and forwards those from other nodes.
async fn carry(port: u16, sockets: Arc<SocketsByPort>, recorded: Arc<Mutex<Vec<Vec<u8>>>>) {
    let mut datagram = vec![0; DATAGRAM_BYTES_MAX];
    while let Ok((bytes, from)) = sockets[&port].recv_from(&mut datagram).await {
        let datagram = &datagram[..bytes];
        recorded.lock().push(datagram.to_vec());
        if let Some(end) = sockets.get(&from.port()) {
            // The next gossip round replaces a lost datagram.
            let _ = end.send_to(datagram, (Ipv4Addr::LOCALHOST, port)).await;
        }
    }
}
