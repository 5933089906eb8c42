//! Whether a server has accepted a connection, according to the kernel's socket diagnostics: see sock_diag(7).

use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket,
};
use tokio::net::TcpStream;

/// `SOCK_DIAG_BY_FAMILY` of `linux/sock_diag.h`, the type of the request and of its answer.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// `NLM_F_REQUEST` of `linux/netlink.h`.
const NLM_F_REQUEST: u16 = 1;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;
/// `TCP_ESTABLISHED` of `netinet/tcp.h`.
const TCP_ESTABLISHED: u8 = 1;

/// The bytes of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 16 + 56;
/// Where `idiag_state` and `idiag_inode` of `inet_diag_msg` are in an answer.
const STATE_AT: usize = 16 + 1;
const INODE_AT: usize = 16 + 4 + 48 + 16;

/// Whether a server has accepted this connection. `None` if that is unknown: the server is on another machine or in another
/// network namespace, or has the kernel hold connections back until data arrives.
pub(super) fn is_accepted(stream: &TcpStream) -> Option<bool> {
    let netlink = socket(
        AddressFamily::Netlink,
        SockType::Datagram,
        SockFlag::SOCK_CLOEXEC,
        SockProtocol::NetlinkSockDiag,
    );
    is_accepted_in(netlink.ok()?.as_fd(), stream)
}

/// Like [`is_accepted`], for a server in the network namespace of this socket.
pub(super) fn is_accepted_in(netlink: BorrowedFd<'_>, stream: &TcpStream) -> Option<bool> {
    let server = stream.peer_addr().ok()?;
    let client = stream.local_addr().ok()?;
    let request = request(server, client);
    send(netlink.as_raw_fd(), &request, MsgFlags::empty()).ok()?;
    let mut answer = [0; 512];
    // The kernel has answered before it returns from `send`.
    let length = recv(netlink.as_raw_fd(), &mut answer, MsgFlags::MSG_DONTWAIT);
    read(answer.get(..length.ok()?)?)
}

/// Builds the request about the socket at `server` that is connected to `client`.
fn request(server: SocketAddr, client: SocketAddr) -> Vec<u8> {
    let family = match server {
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
        &server.port().to_be_bytes(),
        &client.port().to_be_bytes(),
        &octets(server.ip()),
        &octets(client.ip()),
        &any_interface,
        &any_cookie,
    ]
    .concat()
}

/// Reads the answer: a connection that waits to be accepted has no inode yet.
fn read(answer: &[u8]) -> Option<bool> {
    let kind = answer.get(4..6)?;
    let inode = answer.get(INODE_AT..INODE_AT + 4)?;
    let is_known = kind == SOCK_DIAG_BY_FAMILY.to_ne_bytes() && answer[STATE_AT] == TCP_ESTABLISHED;
    is_known.then(|| inode != [0; 4])
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_connection_is_accepted_once_the_server_has_it() {
        // Most runtimes listen on all addresses of both families.
        for (listens_at, connects_to) in [
            ("127.0.0.1:0", "127.0.0.1"),
            ("[::]:0", "127.0.0.1"),
            ("[::1]:0", "::1"),
        ] {
            let listener = TcpListener::bind(listens_at).await.unwrap();
            let port = listener.local_addr().unwrap().port();
            let stream = TcpStream::connect((connects_to, port)).await.unwrap();
            assert_eq!(is_accepted(&stream), Some(false), "{listens_at}");
            let (accepted, _) = listener.accept().await.unwrap();
            assert_eq!(is_accepted(&stream), Some(true), "{listens_at}");
            drop(accepted);
            assert_eq!(is_accepted(&stream), None, "{listens_at}");
        }
    }
}
