//! Where the content of a backup comes from.

use std::fmt::Debug;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use blob_store::{Code, Packages, stream_file};
use boxed_async::boxed_async;
use store::Store;
use store::etcd::{Member, Members, save_snapshot};

use crate::{ChunkStream, Error, single_node};

/// The time limit of a backup. The next attempt reuses the code that was already copied.
pub(crate) const BACKUP_TIMEOUT: Duration = Duration::from_hours(6);

/// A temporary snapshot file in the data directory, which is unlinked once it is open.
const SCRATCH_FILE: &str = "backup-snapshot.db";
const STATE_FILE: &str = "cluster/state.json";

/// The content of a backup.
#[boxed_async]
pub trait Source: Debug + Send + Sync {
    /// Whether the store is the embedded one, and not etcd.
    fn is_single_node(&self) -> bool {
        false
    }

    /// Returns the store's ID, which changes when a snapshot is restored.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    async fn store_id(&self) -> Result<u64, Error>;

    /// Takes a snapshot of the store.
    ///
    /// # Errors
    /// Fails on a store or disk error.
    async fn snapshot(&self) -> Result<ChunkStream, Error>;

    /// Returns the cluster's machines and keys, or `None` if it was set up manually.
    ///
    /// # Errors
    /// Fails on a disk error.
    async fn state(&self) -> Result<Option<Vec<u8>>, Error>;

    /// Returns the content of the file with the cluster's secrets.
    ///
    /// # Errors
    /// Fails on a disk error.
    async fn cluster_secret(&self) -> Result<Vec<u8>, Error>;

    /// Lists the cluster's code archives and image blobs, and the job blobs that the last snapshot refers to.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    async fn list_code(&self) -> Result<Vec<Code>, Error>;

    /// Reads a code archive or blob.
    ///
    /// # Errors
    /// Fails if no live node has a copy.
    async fn read_code(&self, code: &Code) -> io::Result<ChunkStream>;

    /// Reports that the files of the last snapshot have been copied, so that the cluster may delete them.
    async fn release_snapshot(&self) {}
}

/// The [`Source`] of a running cluster.
#[derive(Debug)]
pub struct ClusterSource {
    pub store: Arc<dyn Store>,
    /// The archives and images.
    pub packages: Packages,
    /// `node.data_dir`.
    pub data_dir: PathBuf,
    /// `cluster.secret_file`, or the file that the node generated instead.
    pub secret_file: PathBuf,
    /// The settings and key files to include in a single node's snapshot, by entry name.
    pub node_files: Vec<(String, PathBuf)>,
}

impl ClusterSource {
    fn members(&self) -> Result<&Members, Error> {
        self.store.etcd().ok_or_else(no_member)
    }
}

#[boxed_async]
impl Source for ClusterSource {
    fn is_single_node(&self) -> bool {
        self.store.etcd().is_none()
    }

    async fn store_id(&self) -> Result<u64, Error> {
        if self.is_single_node() {
            let id = single_node::store_id(&self.data_dir).await;
            return id.map_err(|error| unreadable(&self.data_dir, &error));
        }
        // Every response header contains the ID. A user who may take snapshots may read any key.
        let get = |member: Arc<Member>| async move { member.kv().await?.get("-", None).await };
        let answer = self.members()?.read(get).await.map_err(|error| {
            Error::Unavailable(format!(
                "reading the ID of etcd: {error}. With authentication, store.etcd.user needs the role root"
            ))
        })?;
        let header = answer.header().ok_or_else(no_member)?;
        Ok(header.cluster_id())
    }

    async fn snapshot(&self) -> Result<ChunkStream, Error> {
        // Store the images first, because the snapshot must contain their records.
        if let Err(error) = Box::pin(self.packages.adopt_used_images()).await {
            tracing::warn!(%error, "storing the images of this node for a backup failed");
        }
        // An etcd that is full rejects the write, but can still be backed up. The backup reports any blob that it misses.
        let job_blobs = self.packages.job_blobs();
        if let Err(error) = job_blobs.begin_backup(BACKUP_TIMEOUT).await {
            tracing::warn!(%error, "keeping the blobs of jobs for a backup failed");
        }
        // Buffer the snapshot in a file, so that a slow destination does not hold an etcd transaction open.
        let path = self.data_dir.join(SCRATCH_FILE);
        if self.is_single_node() {
            let files = self.node_files.clone();
            single_node::save(&self.store, &self.data_dir, files, path.clone()).await?;
        } else {
            // The first attempt goes to the member that responded last.
            let mut attempts = self.members()?.attempts();
            let member = attempts.next().await.ok_or_else(no_member)?.member;
            save_snapshot(&member, &path).await?;
        }
        let file = tokio::fs::File::open(&path).await;
        let removed = tokio::fs::remove_file(&path).await;
        let file = removed
            .and(file)
            .map_err(|error| unreadable(&path, &error))?;
        Ok(stream_file(file.into_std().await))
    }

    async fn state(&self) -> Result<Option<Vec<u8>>, Error> {
        let path = self.data_dir.join(STATE_FILE);
        match tokio::fs::read(&path).await {
            Ok(state) => Ok(Some(state)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(unreadable(&path, &error)),
        }
    }

    async fn cluster_secret(&self) -> Result<Vec<u8>, Error> {
        let path = &self.secret_file;
        // A pipe cannot be read a second time.
        let metadata = tokio::fs::metadata(path).await;
        if metadata.is_ok_and(|metadata| !metadata.is_file()) {
            return Err(Error::Unavailable(format!(
                "{} is not a regular file",
                path.display()
            )));
        }
        let secret = tokio::fs::read(path).await;
        secret.map_err(|error| unreadable(path, &error))
    }

    async fn list_code(&self) -> Result<Vec<Code>, Error> {
        let listed = self.packages.list_code().await;
        listed.map_err(|error| Error::Unavailable(error.to_string()))
    }

    async fn read_code(&self, code: &Code) -> io::Result<ChunkStream> {
        let pieces = self.packages.stream_code(code).await;
        pieces.map_err(io::Error::other)
    }

    async fn release_snapshot(&self) {
        let job_blobs = self.packages.job_blobs();
        if let Err(error) = job_blobs.end_backup().await {
            tracing::info!(%error, "releasing the blobs of jobs after a backup failed, they stay until its time limit");
        }
    }
}

fn no_member() -> Error {
    Error::Unavailable("this node cannot find an etcd member to back up".to_owned())
}

fn unreadable(path: &Path, error: &io::Error) -> Error {
    Error::Unavailable(format!("reading {}: {error}", path.display()))
}
