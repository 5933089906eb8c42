//! Asks the kernel about one end of a TCP connection on this machine: see sock_diag(7).

use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket,
};

/// `SOCK_DIAG_BY_FAMILY` of `linux/sock_diag.h`, the type of the request and of its answer.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// `NLM_F_REQUEST` of `linux/netlink.h`.
const NLM_F_REQUEST: u16 = 1;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;
/// The states of `netinet/tcp.h`.
const TCP_ESTABLISHED: u8 = 1;
const TCP_LISTEN: u8 = 10;

/// The bytes of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 16 + 56;
/// Where `idiag_state`, `idiag_uid` and `idiag_inode` of `inet_diag_msg` are in an answer.
const STATE_AT: usize = 16 + 1;
const UID_AT: usize = 16 + 4 + 48 + 12;
const INODE_AT: usize = UID_AT + 4;

/// One end of a TCP connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SocketStatus {
    /// Whether the connection is open in both directions.
    pub is_established: bool,
    /// The ID of the user who owns the socket. `None` if no process has it: it is not accepted yet, or closed.
    pub owner: Option<u32>,
}

/// Looks up the socket at `local` that is connected to `remote`. Returns `None` if this network namespace has no such
/// socket, or the kernel does not report it.
pub fn find(local: SocketAddr, remote: SocketAddr) -> Option<SocketStatus> {
    let netlink = socket(
        AddressFamily::Netlink,
        SockType::Datagram,
        SockFlag::SOCK_CLOEXEC,
        SockProtocol::NetlinkSockDiag,
    );
    find_in(netlink.ok()?.as_fd(), local, remote)
}

/// Like [`find`], in the network namespace of this sock_diag(7) socket.
pub fn find_in(
    netlink: BorrowedFd<'_>,
    local: SocketAddr,
    remote: SocketAddr,
) -> Option<SocketStatus> {
    let request = request(local, remote);
    send(netlink.as_raw_fd(), &request, MsgFlags::empty()).ok()?;
    let mut answer = [0; 512];
    // The kernel has answered before it returns from `send`.
    let length = recv(netlink.as_raw_fd(), &mut answer, MsgFlags::MSG_DONTWAIT);
    read(answer.get(..length.ok()?)?)
}

/// Builds the request about the socket at `local` that is connected to `remote`.
fn request(local: SocketAddr, remote: SocketAddr) -> Vec<u8> {
    let family = match local {
        SocketAddr::V4(_) => AF_INET,
        SocketAddr::V6(_) => AF_INET6,
    };
    let octets = |address: IpAddr| match address {
        IpAddr::V4(address) => {
            let mut octets = [0; 16];
            octets[..4].copy_from_slice(&address.octets());
            octets
        }
        IpAddr::V6(address) => address.octets(),
    };
    let any_interface = [0; 4];
    let any_cookie = [u8::MAX; 8];
    [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        // The sequence number and the port, which a single request does not need.
        &[0; 8],
        &[family, IPPROTO_TCP, 0, 0],
        // Match sockets in any state.
        &u32::MAX.to_ne_bytes(),
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &octets(local.ip()),
        &octets(remote.ip()),
        &any_interface,
        &any_cookie,
    ]
    .concat()
}

fn read(answer: &[u8]) -> Option<SocketStatus> {
    let number_at = |at: usize| Some(u32::from_ne_bytes(*answer.get(at..)?.first_chunk()?));
    let uid = number_at(UID_AT)?;
    let inode = number_at(INODE_AT)?;
    let state = answer[STATE_AT];
    // If there is no such connection, the kernel reports the socket that listens at the address.
    let is_found = answer[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes() && state != TCP_LISTEN;
    is_found.then_some(SocketStatus {
        is_established: state == TCP_ESTABLISHED,
        // A socket that no process has is reported without an inode, and may seem to belong to root.
        owner: (inode != 0).then_some(uid),
    })
}

#[cfg(test)]
mod tests {
    use std::net::{Shutdown, TcpListener, TcpStream};

    use super::*;

    #[test]
    fn client_socket_has_an_owner_until_it_is_closed() {
        let own = Some(nix::unistd::geteuid().as_raw());
        // Java connects to IPv4 addresses with IPv6 sockets.
        for (listens_at, connects_to) in [
            ("127.0.0.1:0", "127.0.0.1"),
            ("127.0.0.1:0", "::ffff:127.0.0.1"),
            ("[::1]:0", "::1"),
        ] {
            let listener = TcpListener::bind(listens_at).unwrap();
            let server = listener.local_addr().unwrap();
            let stream = TcpStream::connect((connects_to, server.port())).unwrap();
            let (_accepted, client) = listener.accept().unwrap();
            let owner = || find(client, server).and_then(|status| status.owner);
            assert_eq!(owner(), own, "{connects_to}");
            stream.shutdown(Shutdown::Write).unwrap();
            assert_eq!(owner(), own, "{connects_to}");
            drop(stream);
            assert_eq!(owner(), None, "{connects_to}");
        }
    }

    #[test]
    fn listener_is_not_taken_for_a_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let remote = "127.0.0.1:1".parse().unwrap();
        assert_eq!(find(listener.local_addr().unwrap(), remote), None);
    }
}
