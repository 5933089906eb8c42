//! Lists the network connections and ports that the processes of a cgroup have opened.

use std::collections::{BTreeSet, HashSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};

use super::Cgroup;

/// Socket states, as `/proc/PID/net` prints them. A connected UDP socket is `ESTABLISHED` too.
const ESTABLISHED: &str = "01";
const SYN_SENT: &str = "02";
const LISTEN: &str = "0A";

impl Cgroup {
    /// The remote addresses of the open TCP and UDP connections in its network namespace, except accepted ones.
    ///
    /// # Errors
    /// When it has no process, or the socket tables cannot be read.
    pub fn outgoing_connections(&self) -> io::Result<Vec<SocketAddr>> {
        let mut remotes = outgoing(&self.socket_table("tcp")?);
        remotes.extend(outgoing(&self.socket_table("udp")?));
        Ok(remotes)
    }

    /// The TCP addresses that are listening in its network namespace.
    ///
    /// # Errors
    /// When it has no process, or the socket tables cannot be read.
    pub fn listening_addresses(&self) -> io::Result<BTreeSet<SocketAddr>> {
        let table = self.socket_table("tcp")?;
        let listening = sockets(&table).filter(|(.., state)| *state == LISTEN);
        Ok(listening.map(|(local, ..)| local).collect())
    }

    /// The sockets of a protocol, for IPv4 and IPv6.
    fn socket_table(&self, protocol: &str) -> io::Result<String> {
        let pid = self.processes().pop().ok_or(ErrorKind::NotFound)?;
        let path = format!("/proc/{}/net/{protocol}", pid.as_raw_pid());
        let mut table = fs::read_to_string(&path)?;
        match fs::read_to_string(format!("{path}6")) {
            Ok(ipv6) => table.push_str(&ipv6),
            // The kernel has no IPv6.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        Ok(table)
    }
}

/// The local address, remote address and state of each socket.
fn sockets(table: &str) -> impl Iterator<Item = (SocketAddr, SocketAddr, &str)> {
    table.lines().filter_map(|line| {
        let mut fields = line.split_whitespace().skip(1);
        let local = parse_address(fields.next()?)?;
        let remote = parse_address(fields.next()?)?;
        Some((local, remote, fields.next()?))
    })
}

fn outgoing(table: &str) -> Vec<SocketAddr> {
    let listening: HashSet<u16> = sockets(table)
        .filter_map(|(local, _, state)| (state == LISTEN).then_some(local.port()))
        .collect();
    sockets(table)
        .filter(|(local, _, state)| {
            matches!(*state, ESTABLISHED | SYN_SENT) && !listening.contains(&local.port())
        })
        .map(|(_, remote, _)| remote)
        .collect()
}

/// Parses `ADDRESS:PORT` in hexadecimal. The address consists of 32-bit words in the machine's byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..address.len()).step_by(8) {
        let word = u32::from_str_radix(address.get(start..start + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let address = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(ipv4) => IpAddr::from(ipv4),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes.as_slice()).ok()?).to_canonical(),
    };
    Some(SocketAddr::new(
        address,
        u16::from_str_radix(port, 16).ok()?,
    ))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream, UdpSocket};

    use super::*;

    #[test]
    #[cfg(target_endian = "little")]
    fn accepted_and_closed_connections_are_not_outgoing() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue
   0: 00000000:1F90 00000000:0000 0A 00000000:00000000
   1: 0200000A:1F90 0100000A:C000 01 00000000:00000000
   2: 0200000A:C001 010000F0:1538 01 00000000:00000000
   3: 0200000A:C002 0300000A:01BB 06 00000000:00000000
   4: 0200000A:C003 0400000A:01BB 08 00000000:00000000
   5: 0200000A:C004 0500000A:01BB 02 00000000:00000000
  sl  local_address remote_address st
   0: 0000000000000000FFFF00000200000A:C005 0000000000000000FFFF00000600000A:0050 01
   1: 000000FD000000000000000002000000:C006 000000FD000000000000000001000000:0050 01
";
        let remotes: Vec<_> = outgoing(table).iter().map(ToString::to_string).collect();
        let expected = [
            "240.0.0.1:5432",
            "10.0.0.5:443",
            "10.0.0.6:80",
            "[fd00::1]:80",
        ];
        assert_eq!(remotes, expected);
    }

    #[test]
    fn real_tcp_and_udp_connections_are_found() {
        let dir = tempfile::tempdir().unwrap();
        let cgroup = Cgroup::V2(dir.path().to_owned());
        assert!(cgroup.outgoing_connections().is_err(), "it has no process");
        fs::write(
            dir.path().join("cgroup.procs"),
            std::process::id().to_string(),
        )
        .unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let tcp = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let receiver = UdpSocket::bind("127.0.0.1:0").unwrap();
        let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
        udp.connect(receiver.local_addr().unwrap()).unwrap();
        // The kernel can skip a line while other tests open and close sockets.
        let is_listed = |remote: SocketAddr| {
            (0..10).any(|_| cgroup.outgoing_connections().unwrap().contains(&remote))
        };
        assert!(is_listed(tcp.peer_addr().unwrap()));
        assert!(is_listed(udp.peer_addr().unwrap()));
    }
}
