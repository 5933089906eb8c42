//! Socket diagnostics of a container, which show at once that its server has accepted a connection. Without them a start waits
//! 10 ms to see that the connection stays open.

use std::fs::File;
use std::os::fd::OwnedFd;

use bollard::models::ContainerInspectResponse;
use nix::sched::{CloneFlags, setns};
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
use tokio::sync::oneshot;

/// Opens a sock_diag(7) socket in a container's network namespace, if the node may enter it. If the process id means another
/// process here, that socket knows none of the container's connections, which is like having none.
pub(super) async fn open(inspected: &ContainerInspectResponse) -> Option<OwnedFd> {
    let pid = inspected.state.as_ref()?.pid?;
    let namespace = File::open(format!("/proc/{pid}/ns/net")).ok()?;
    let open_inside = move || {
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        socket(
            AddressFamily::Netlink,
            SockType::Datagram,
            SockFlag::SOCK_CLOEXEC,
            SockProtocol::NetlinkSockDiag,
        )
    };
    let (sender, opened) = oneshot::channel();
    // Use a dedicated thread, because the thread stays in the namespace.
    let thread = std::thread::Builder::new();
    thread.spawn(move || sender.send(open_inside())).ok()?;
    opened.await.ok()?.ok()
}
