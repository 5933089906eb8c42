//! A blob store for the tests of other crates, and functions that let the fuzzer check and unpack an archive without one.

use std::io::Cursor;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use bytes::Bytes;
use config::settings::PackagesSettings;
use peer_requests::{Node, Peers, Transport};
use protocol::{NodeId, Space};
use store::{MemoryStore, Store};
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::{Args, CheckedArchive, Error, ObjectStore, Packages, archive};

/// The blob store of a node without peers or a bucket, in a temporary directory.
#[derive(Debug)]
pub struct SingleNode {
    pub packages: Packages,
    dir: TempDir,
    _maintenance: JoinSet<()>,
}

#[derive(Debug)]
struct NoNetwork;

impl SingleNode {
    /// Opens the store, and starts its maintenance.
    ///
    /// # Panics
    /// Panics outside a tokio runtime, or if the directory cannot be created.
    pub fn start(store: Arc<dyn Store>) -> Self {
        let dir = TempDir::new().expect("a temporary directory can be created");
        let packages = Packages::new(Args {
            settings: PackagesSettings::default(),
            blob_bytes_max: u64::MAX,
            disk_reserve_bytes: Some(0),
            dir: dir.path().to_owned(),
            cluster: "test".to_owned(),
            store,
            peers: Peers::new(Arc::new(NoNetwork)),
            objects: Arc::new(NoNetwork),
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
        });
        let mut maintenance = JoinSet::new();
        maintenance.spawn(packages.clone().run_maintenance());
        Self {
            packages,
            dir,
            _maintenance: maintenance,
        }
    }

    /// Like [`SingleNode::start`], with an empty config store of its own.
    pub fn in_memory() -> Self {
        Self::start(Arc::new(MemoryStore::new()))
    }

    /// The files of the job blobs.
    pub fn job_files(&self) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(self.dir.path().join("jobs"));
        let entries = entries.into_iter().flatten().flatten();
        entries.map(|entry| entry.path()).collect()
    }
}

#[boxed_async]
impl Transport for NoNetwork {
    fn nodes(&self) -> Vec<Node> {
        Vec::new()
    }

    async fn send(
        &self,
        node: &NodeId,
        _: Bytes,
        _: Duration,
    ) -> Result<Bytes, peer_requests::Error> {
        let node = node.to_string();
        Err(peer_requests::Error::Down { node })
    }
}

#[boxed_async]
impl ObjectStore for NoNetwork {
    async fn get(
        &self,
        _: Option<&Space>,
        _: &str,
        _: &str,
        _: Option<&str>,
        _: u64,
    ) -> Result<Bytes, Error> {
        Err(no_bucket())
    }

    async fn put(&self, _: &str, _: &str, _: Bytes) -> Result<(), Error> {
        Err(no_bucket())
    }

    async fn delete(&self, _: &str, _: &str) -> Result<(), Error> {
        Err(no_bucket())
    }
}

fn no_bucket() -> Error {
    Error::Unavailable("there is no bucket".to_owned())
}

/// Checks an archive as an upload does.
///
/// # Errors
/// When the archive is refused.
pub fn check(bytes: Bytes, bytes_max: u64, files_max: usize) -> Result<CheckedArchive, Error> {
    let mut settings = PackagesSettings::default();
    (settings.unpacked_max.0, settings.files_max) = (bytes_max, files_max);
    CheckedArchive::new(bytes, &settings)
}

/// Unpacks an archive as the start of a function does.
///
/// # Errors
/// When the disk fails.
pub fn unpack(checked: CheckedArchive, root: &Path) -> Result<(), Error> {
    let bytes_max = checked.archive.unpacked_size;
    archive::unpack(Cursor::new(checked.bytes), bytes_max, root)
}
