//! Reserves the port that a command gets as `$PORT`.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddr, UnixDatagram};

use tokio::net::TcpSocket;

use crate::Error;

/// By default, Linux assigns ports from here up to [`HIGH_PORTS_START`] to connections and to listeners on port 0.
const EPHEMERAL_PORTS_START: u16 = 32_768;
/// Ports from here on are preferred, because the kernel gives none of them to another program during a slow start.
const HIGH_PORTS_START: u16 = 61_000;

/// A TCP port that no node on this machine gives to another instance until this is dropped.
///
/// A command can take a long time to listen. If another instance got its port meanwhile, calls would reach the wrong program.
#[derive(Debug)]
pub(super) struct ReservedPort {
    number: u16,
    _lock: UnixDatagram,
}

impl ReservedPort {
    /// Reserves a port that is free now.
    pub(super) fn new() -> Result<Self, Error> {
        // With a random start, a port is rarely reused soon, and the search is short.
        let start = rand::random_range(HIGH_PORTS_START..=u16::MAX);
        let candidates = (start..=u16::MAX).chain((EPHEMERAL_PORTS_START..start).rev());
        Self::first_free(candidates).map_err(|error| Error::NodeFault {
            why: format!("choosing a port: {error}"),
        })
    }

    pub(super) fn number(&self) -> u16 {
        self.number
    }

    fn first_free(candidates: impl IntoIterator<Item = u16>) -> io::Result<Self> {
        for number in candidates {
            match Self::reserve(number) {
                Err(error) if error.kind() == ErrorKind::AddrInUse => {}
                outcome => return outcome,
            }
        }
        Err(io::Error::new(ErrorKind::AddrInUse, "all ports are in use"))
    }

    fn reserve(number: u16) -> io::Result<Self> {
        // The lock comes first, so that the probe never occupies the port of another instance.
        let lock = lock_port(number)?;
        probe(number)?;
        Ok(Self {
            number,
            _lock: lock,
        })
    }
}

/// Binds an abstract Unix socket that is named after the port, which leaves the port itself to the command. Like a port, the name is
/// unique in its network namespace, and the kernel releases it if the node dies. The node's commands do not outlive it.
fn lock_port(number: u16) -> io::Result<UnixDatagram> {
    let name = UnixAddr::from_abstract_name(format!("hearth/port/{number}"))?;
    UnixDatagram::bind_addr(&name)
}

/// Binds the port as the most demanding command would: on all addresses, and without `SO_REUSEADDR`.
fn probe(number: u16) -> io::Result<()> {
    TcpSocket::new_v4()?.bind(SocketAddr::from((Ipv4Addr::UNSPECIFIED, number)))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn instances_that_do_not_listen_yet_get_different_ports() {
        // Without reservations, this many ports almost always include a duplicate.
        let ports: Vec<_> = (0..400).map(|_| ReservedPort::new().unwrap()).collect();
        let numbers: BTreeSet<_> = ports.iter().map(ReservedPort::number).collect();
        assert_eq!(numbers.len(), ports.len());
    }

    #[test]
    fn reserved_and_occupied_ports_are_skipped() {
        let reserved = ReservedPort::new().unwrap();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let taken = [reserved.number(), listener.local_addr().unwrap().port()];
        let error = ReservedPort::first_free(taken).unwrap_err();
        assert_eq!(error.to_string(), "all ports are in use");
    }

    #[test]
    fn command_can_bind_its_port_with_and_without_address_reuse() {
        for reuses_address in [false, true] {
            let port = ReservedPort::new().unwrap();
            let socket = TcpSocket::new_v4().unwrap();
            socket.set_reuseaddr(reuses_address).unwrap();
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port.number()));
            socket.bind(address).unwrap();
        }
    }
}
