//! Gives the Runtime API access to an instance's log, memory usage and network namespace.

use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use nix::sched::{CloneFlags, setns};
use providers::output::InstanceLog;
use tokio::net::TcpSocket;
use tokio::sync::oneshot;

#[derive(Debug)]
pub struct InstanceAccess {
    pub log: InstanceLog,
    /// The file that reports peak memory usage: a cgroup file or a process status file.
    pub memory_peak_file: Option<PathBuf>,
    /// One of its processes, if its address is valid only in its own network namespace.
    pub pidfd: Option<OwnedFd>,
}

impl InstanceAccess {
    /// The most memory that the instance has used. The files are in the kernel's memory, so this does not block.
    pub(super) fn memory_peak_mb(&self) -> Option<u64> {
        let text = std::fs::read_to_string(self.memory_peak_file.as_ref()?).ok()?;
        let bytes = match text.split_once("VmHWM:") {
            Some((_, rest)) => rest
                .split_whitespace()
                .next()?
                .parse::<u64>()
                .ok()?
                .checked_mul(1024)?,
            None => text.trim().parse().ok()?,
        };
        Some(bytes.div_ceil(1 << 20))
    }

    /// Opens a socket from which the instance's address is reachable.
    pub(super) async fn socket(&self) -> io::Result<TcpSocket> {
        let Some(pidfd) = &self.pidfd else {
            return TcpSocket::new_v4();
        };
        let pidfd = pidfd.try_clone()?;
        let open_inside = move || -> io::Result<TcpSocket> {
            setns(pidfd, CloneFlags::CLONE_NEWNET)?;
            TcpSocket::new_v4()
        };
        let (sender, opened) = oneshot::channel();
        // Use a dedicated thread, because the thread stays in the namespace.
        std::thread::Builder::new().spawn(move || sender.send(open_inside()))?;
        opened.await.map_err(io::Error::other)?
    }
}
