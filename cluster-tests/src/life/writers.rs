//! Detects concurrent instances of a function with a volume, across all machines and copies of the data.
//!
//! Before touching its volume, each instance connects to the test process and waits while the test counts the
//! function's containers. If two instances overlap, however briefly, the earlier one is alive when the later one
//! starts, so no overlap is missed. In the same way, it counts the copies of the shared volume that are in use.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::now_ms;
use crate::process::with_environment;

/// Watches the instances of one function until it is dropped.
#[derive(Debug)]
pub(super) struct WriterDetector {
    pub(super) function: &'static str,
    /// The text that the function has in a variable.
    pub(super) marker: String,
    address: SocketAddr,
    starts: Arc<Mutex<Vec<Start>>>,
    _stop: DropGuard,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Start {
    pub(super) function: &'static str,
    pub(super) at_ms: u64,
    /// With the one that starts.
    pub(super) containers: usize,
    /// How many different directories the containers with the [`shared_marker`] see as their volume.
    pub(super) shared_copies: usize,
}

impl WriterDetector {
    /// `address` is one of this process that the functions reach during all faults.
    pub(super) async fn start(function: &'static str, dir: &Path, address: Ipv4Addr) -> Self {
        let listener = TcpListener::bind((address, 0))
            .await
            .expect("listen for instances");
        let marker = format!("{}/{function}/", dir.display());
        let of_sharers = shared_marker(dir);
        let stop = CancellationToken::new();
        let starts = Arc::<Mutex<Vec<Start>>>::default();
        let detector = Self {
            function,
            marker: marker.clone(),
            address: listener.local_addr().expect("a listener has an address"),
            starts: Arc::clone(&starts),
            _stop: stop.clone().drop_guard(),
        };
        TaskTracker::new().spawn(async move {
            while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
                let (mut stream, _) = accepted.expect("accept a connection");
                let containers = count_containers(&marker);
                starts.lock().push(Start {
                    function,
                    at_ms: now_ms(),
                    containers,
                    shared_copies: count_copies(&of_sharers),
                });
                // The instance may have been killed since.
                let _ = stream.write_all(b"counted").await;
            }
        });
        detector
    }

    /// The shell command that an instance must pass first.
    pub(super) fn announcement(&self) -> String {
        let host = self.address.ip();
        let port = self.address.port();
        format!("nc {host} {port} </dev/null | grep -q counted")
    }

    /// The starts since the last call.
    pub(super) fn take_starts(&self) -> Vec<Start> {
        std::mem::take(&mut self.starts.lock())
    }

    pub(super) fn is_running(&self) -> bool {
        count_containers(&self.marker) > 0
    }
}

/// The text that all functions with the shared volume have in a variable.
pub(super) fn shared_marker(dir: &Path) -> String {
    format!("{}/shared-volume/", dir.display())
}

/// Each machine has a copy of its own, so a volume that is in use on two machines shows as two directories.
fn count_copies(marker: &str) -> usize {
    let processes = with_environment(marker);
    let ids = processes.iter().filter_map(|line| line.split(' ').next());
    let dirs = ids.filter_map(|id| std::fs::metadata(format!("/proc/{id}/root/data")).ok());
    BTreeSet::from_iter(dirs.map(|dir| (dir.dev(), dir.ino()))).len()
}

/// All machines share this kernel, and each container has a namespace of processes.
fn count_containers(marker: &str) -> usize {
    let processes = with_environment(marker);
    let ids = processes.iter().filter_map(|line| line.split(' ').next());
    let namespaces: BTreeSet<PathBuf> = ids
        .filter_map(|id| std::fs::read_link(format!("/proc/{id}/ns/pid")).ok())
        .collect();
    namespaces.len()
}
