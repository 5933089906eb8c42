//! The sockets on which a node receives peer traffic: TCP for calls and UDP for gossip, on one port.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};

/// How many ports to try. A port that is free for TCP may be in use for UDP.
const ATTEMPTS: usize = 16;

/// Connections that the kernel queues until the server accepts them, at most `net.core.somaxconn`. The kernel drops
/// further attempts, and their senders repeat them only after a second.
const BACKLOG: i32 = 4096;

/// A port that is bound over TCP and UDP.
#[derive(Debug)]
pub struct PeerSockets {
    /// The listener for peer calls.
    pub calls: TcpListener,
    /// The socket for gossip datagrams.
    pub gossip: UdpSocket,
    /// The address both are bound to.
    pub address: SocketAddr,
}

impl PeerSockets {
    /// Binds both sockets. Port 0 selects a port that is free over both protocols.
    ///
    /// # Errors
    /// When the address is not one of this host, or the port is taken.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        let mut attempt = 1;
        loop {
            let calls = TcpListener::bind(address)?;
            // The standard library listens with a backlog of 128.
            rustix::net::listen(&calls, BACKLOG)?;
            let bound = calls.local_addr()?;
            match UdpSocket::bind(bound) {
                Ok(gossip) => {
                    calls.set_nonblocking(true)?;
                    gossip.set_nonblocking(true)?;
                    return Ok(Self {
                        calls,
                        gossip,
                        address: bound,
                    });
                }
                Err(error)
                    if address.port() == 0
                        && attempt < ATTEMPTS
                        && error.kind() == io::ErrorKind::AddrInUse =>
                {
                    attempt += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }
}
