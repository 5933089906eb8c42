//! This node's access to the cluster's archives. See docs/adr/0009.

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};

use config::settings::PackagesSettings;
use parking_lot::Mutex;
use peer_requests::Peers;
use protocol::package::{Archive, Digest};
use protocol::{Record, Space};
use store::Store;
use support::Disk;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::directory::{Directory, entry_name};
use crate::record::decode;
use crate::{ArchiveRecord, Error, ImageRuntime, ObjectStore};

mod blobs;
mod bytecode;
mod code;
mod content;
mod evacuate;
mod fetch;
mod images;
mod jobs;
mod peers;
mod sweep;
#[cfg(test)]
mod tests;
mod trees;
mod upload;

pub use blobs::stream_file;
pub use bytecode::{Compiler, Tree};
pub use code::Code;
pub use images::{FoundImage, LayerCheck, StepEntry, digests_of};
pub use jobs::{Durability, JobBlobs};
pub use trees::UnpackedPackage;

/// The limit on concurrent uploads, and separately on concurrent fetches. Each transfer holds its archive in memory.
const TRANSFERS_MAX: usize = 4;

/// The directories of archives, of image blobs and of job blobs, below [`Args::dir`].
const ARCHIVES: &str = "archives";
const BLOBS: &str = "blobs";
const JOBS: &str = "jobs";

/// Stores, finds and unpacks archives; cheap to clone.
#[derive(Debug, Clone)]
pub struct Packages(Arc<Shared>);

/// What [`Packages`] needs.
#[derive(Debug)]
pub struct Args {
    /// The `[packages]` settings.
    pub settings: PackagesSettings,
    /// `docker.image_disk_max`, which limits each uploaded blob.
    pub blob_bytes_max: u64,
    /// The disk space that blobs must leave free (`containers.disk_reserve`).
    pub disk_reserve_bytes: Option<u64>,
    /// The absolute path of the storage directory.
    pub dir: PathBuf,
    /// The cluster ID, which prefixes object keys in the bucket.
    pub cluster: String,
    /// The config store.
    pub store: Arc<dyn Store>,
    /// The other nodes.
    pub peers: Peers,
    /// The S3 service.
    pub objects: Arc<dyn ObjectStore>,
    /// Tracks background tasks.
    pub tasks: TaskTracker,
    /// Cancels background tasks.
    pub stop: CancellationToken,
}

#[derive(Debug)]
struct Shared {
    args: Args,
    archives: Directory,
    trees: Directory,
    /// The configurations and layers of images.
    blobs: Directory,
    /// Local copies of the records of this node's images, so that a cold start does not need the config store.
    manifests: Directory,
    jobs: jobs::LocalJobBlobs,
    /// A weak reference, because the runtime holds this store.
    runtime: OnceLock<Weak<dyn ImageRuntime>>,
    /// Included in tree names. Trees are not synced to disk, so they cannot be trusted after a reboot.
    boot_id: String,
    uploads: Arc<Semaphore>,
    fetches: Semaphore,
    blob_fetches: Semaphore,
    /// Limits the exports of pulled images for peers.
    exports: Semaphore,
    /// When to ask peers again for each pulled image that they failed to deliver.
    cached_retries: Mutex<HashMap<Digest, Instant>>,
    compilations: bytecode::Compilations,
    directories: images::DirectoryCache,
}

impl Packages {
    /// Opens the node's storage. Run [`Packages::run_maintenance`] to replicate and clean it up.
    pub fn new(args: Args) -> Self {
        Self(Arc::new(Shared {
            archives: Directory::new(args.dir.join(ARCHIVES)),
            trees: Directory::new(args.dir.join("trees")),
            blobs: Directory::new(args.dir.join(BLOBS)),
            manifests: Directory::new(args.dir.join("manifests")),
            jobs: jobs::LocalJobBlobs::new(args.dir.join(JOBS), Arc::clone(&args.store)),
            runtime: OnceLock::new(),
            blob_fetches: Semaphore::new(TRANSFERS_MAX),
            exports: Semaphore::new(TRANSFERS_MAX),
            cached_retries: Mutex::default(),
            boot_id: std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default(),
            uploads: Arc::new(Semaphore::new(TRANSFERS_MAX)),
            fetches: Semaphore::new(TRANSFERS_MAX),
            compilations: bytecode::Compilations::default(),
            directories: images::DirectoryCache::default(),
            args,
        }))
    }

    /// The `[packages]` settings.
    pub fn settings(&self) -> &PackagesSettings {
        &self.0.args.settings
    }

    /// Finds an archive of a space.
    ///
    /// # Errors
    /// When the config store fails.
    pub async fn find(&self, space: &Space, digest: Digest) -> Result<Option<Archive>, Error> {
        let entry = self
            .0
            .args
            .store
            .get(&ArchiveRecord::key_for(space, digest))
            .await?;
        let record = entry.as_ref().map(decode::<ArchiveRecord>).transpose()?;
        Ok(record.map(|record| record.archive))
    }

    /// The size of a space's archives, with the unused ones that are not removed yet.
    ///
    /// # Errors
    /// When the config store fails.
    pub async fn stored_bytes(&self, space: &Space) -> Result<u64, Error> {
        let records = self.list::<ArchiveRecord>(space).await?;
        Ok(records.iter().map(|record| record.archive.size).sum())
    }

    async fn list<R: Record>(&self, space: &Space) -> Result<Vec<R>, Error> {
        let listing = self
            .0
            .args
            .store
            .list(&R::prefix_of(space.as_str()))
            .await?;
        Ok(listing
            .entries
            .iter()
            .map(decode)
            .collect::<Result<_, _>>()?)
    }

    /// The bucket and key that an archive has if it is kept in S3.
    fn object(&self, space: &Space, archive: &Archive) -> Result<(&str, String), Error> {
        Ok((
            self.bucket()?,
            format!("{}/{space}/{}.zip", self.0.args.cluster, archive.sha256),
        ))
    }

    fn bucket(&self) -> Result<&str, Error> {
        let bucket = self.settings().bucket.as_deref();
        bucket.ok_or_else(|| Error::Unavailable("packages.bucket is not set".to_owned()))
    }

    fn belongs_in_bucket(&self, size: u64) -> bool {
        self.settings().bucket.is_some() && size >= self.settings().bucket_size_min.as_u64()
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Shared) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let shared = Arc::clone(&self.0);
        let task = self.0.args.tasks.spawn_blocking(move || work(&shared));
        task.await.map_err(io::Error::other)?
    }

    /// Runs work that survives cancellation of its caller, so that the next caller need not start over.
    async fn detached<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        let Args { tasks, stop, .. } = &self.0.args;
        let task = tasks.spawn(stop.clone().run_until_cancelled_owned(work));
        let outcome = task.await.map_err(io::Error::other)?;
        outcome.unwrap_or_else(|| Err(Error::Unavailable("the node is stopping".to_owned())))
    }

    async fn within_timeout<T>(
        &self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let timeout = self.settings().transfer_timeout;
        tokio::time::timeout(timeout, work).await.map_err(|_| {
            Error::Unavailable(format!(
                "the archive was not transferred within {timeout:?} (packages.transfer_timeout)"
            ))
        })?
    }
}

impl Shared {
    fn disk(&self) -> io::Result<Disk> {
        let dir = &self.args.dir;
        // The first file creates the directory.
        Disk::of(dir).or_else(|_| Disk::of(dir.parent().unwrap_or(dir)))
    }
}

fn file_name(space: &Space, archive: &Archive) -> String {
    entry_name(space.as_str(), [archive.sha256])
}
