//! Whether a server has accepted a connection, according to the kernel's socket diagnostics.

use std::os::fd::BorrowedFd;

use support::socket_diagnostics::{SocketStatus, find, find_in};
use tokio::net::TcpStream;

/// Whether a server has accepted this connection. `None` if that is unknown: the server is on another machine or in another
/// network namespace, or has the kernel hold connections back until data arrives.
pub(super) fn is_accepted(stream: &TcpStream) -> Option<bool> {
    has_owner(find(stream.peer_addr().ok()?, stream.local_addr().ok()?)?)
}

/// Like [`is_accepted`], for a server in the network namespace of this sock_diag(7) socket.
pub(super) fn is_accepted_in(netlink: BorrowedFd<'_>, stream: &TcpStream) -> Option<bool> {
    let server = stream.peer_addr().ok()?;
    has_owner(find_in(netlink, server, stream.local_addr().ok()?)?)
}

fn has_owner(status: SocketStatus) -> Option<bool> {
    status.is_established.then_some(status.owner.is_some())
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
