//! Stores the large payloads, results and notifications of jobs. See docs/adr/0023.
//!
//! Unlike an archive, a job blob is on only `packages.copies_min` nodes, and has no effect on `packages.space_max`.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::RwLock;
use peer_requests::Problem;
use protocol::{ExecutionId, NodeId, Space};
use store::{GroupCommit, Store, Transaction};
use support::clock;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::Packages;
use super::blobs::check_reserve;
use super::peers::Item;
use crate::archive::digest;
use crate::directory::{Directory, entry_name};
use crate::job_blob::{self, Index};
use crate::requests::CopyJobBlob;
use crate::{BlobState, BlobUsage, Error, JobBlob, JobBlobRecord};

mod backup;
mod maintenance;

/// If a peer has not made its copy after this time, another one is asked too.
const COPY_PATIENCE: Duration = Duration::from_secs(2);

/// How many copies a node makes for its peers at once. Each holds its blob in memory.
const COPIES_MAX: usize = 16;

/// How many new blobs a node writes at once. Thousands of jobs can finish together, and would flood its peers.
const WRITES_MAX: usize = 32;

/// The blobs of the cluster's jobs; cheap to clone. [`Packages::run_maintenance`] keeps their usage current.
#[derive(Debug, Clone)]
pub struct JobBlobs(Packages);

/// What a write does if the cluster cannot store a blob safely.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// It fails without `packages.copies_min` copies, or if it would use `containers.disk_reserve`.
    Required,
    /// One copy is enough, and the others are made later. This is for the output of work that has already run.
    BestEffort,
}

/// A node's part of the job blobs.
#[derive(Debug)]
pub(super) struct LocalJobBlobs {
    pub(super) files: Directory,
    index: RwLock<Index>,
    /// The bytes that this node's disk allows, as of the last sweep.
    disk_bytes_max: AtomicU64,
    /// Set if a blob may have too few copies although no peer was lost.
    needs_replication: AtomicBool,
    copies: Semaphore,
    writes: Semaphore,
    commits: GroupCommit,
}

impl LocalJobBlobs {
    pub(super) fn new(dir: PathBuf, store: Arc<dyn Store>) -> Self {
        Self {
            files: Directory::new(dir),
            index: RwLock::default(),
            disk_bytes_max: AtomicU64::new(u64::MAX),
            needs_replication: AtomicBool::new(false),
            copies: Semaphore::new(COPIES_MAX),
            writes: Semaphore::new(WRITES_MAX),
            commits: GroupCommit::new(store),
        }
    }

    pub(super) fn path(&self, id: ExecutionId) -> PathBuf {
        self.files.path().join(id.to_string())
    }
}

impl Packages {
    /// The blobs of jobs.
    pub fn job_blobs(&self) -> JobBlobs {
        JobBlobs(self.clone())
    }
}

impl JobBlobs {
    /// Stores a new blob in the state [`BlobState::Uploading`]. It is removed unless the caller gives it another state
    /// within twice `packages.transfer_timeout`.
    ///
    /// # Errors
    /// Fails if the config store or the disk does, or `durability` cannot be met.
    pub async fn put(
        &self,
        space: &Space,
        content: Bytes,
        durability: Durability,
    ) -> Result<JobBlobRecord, Error> {
        let _permit = self.local().writes.acquire().await;
        let size = content.len() as u64;
        let hashed = content.clone();
        let sha256 = self.0.blocking(move |_| Ok(digest(&hashed[..])?)).await?;
        let blob = JobBlob {
            id: ExecutionId::at(clock::now()),
            space: space.clone(),
            sha256,
            size,
            in_bucket: self.0.belongs_in_bucket(size),
        };
        let announcement = Transaction {
            preconditions: Vec::new(),
            writes: vec![blob.set_state(BlobState::Uploading)],
        };
        let revision = self.local().commits.commit(announcement).await?;
        let record = JobBlobRecord {
            since_ms: blob.created_at_ms(),
            blob,
            state: BlobState::Uploading,
            revision,
        };
        let written = Box::pin(self.write(&record.blob, content, durability)).await;
        if written.is_err() {
            self.abandon(&record).await;
        }
        written.map(|()| record)
    }

    /// Gives up a blob that [`JobBlobs::put`] returned, unless it has been given another state.
    pub async fn abandon(&self, upload: &JobBlobRecord) {
        let abandoning = upload.transition(BlobState::Abandoned);
        if let Err(error) = self.store().try_commit(abandoning).await {
            tracing::debug!(blob = %upload.blob.id, %error, "cannot abandon a job blob, the sweep will remove it");
        }
    }

    /// Reads and verifies a blob. This stores no copy, and does not need the config store.
    ///
    /// # Errors
    /// Fails if neither a live node nor the bucket has an intact copy.
    pub async fn get(&self, blob: &JobBlob) -> Result<Bytes, Error> {
        let mut errors = Vec::new();
        match self.read_file(blob).await {
            Ok(Some(content)) => return Ok(content),
            Ok(None) => {}
            Err(error) => errors.push(error.to_string()),
        }
        if blob.in_bucket {
            match Box::pin(self.read_object(blob)).await {
                Ok(content) => return Ok(content),
                Err(error) => errors.push(error.to_string()),
            }
        }
        let fetched = Box::pin(self.0.fetch_from_peers(Item::JobBlob(blob))).await;
        fetched.map_err(|error| {
            errors.push(error.to_string());
            let why = errors.join("; ");
            Error::Unavailable(format!("blob {} cannot be read: {why}", blob.id))
        })
    }

    /// Reads a blob's record from the store.
    ///
    /// # Errors
    /// Fails if the config store does.
    pub async fn record(&self, blob: &JobBlob) -> Result<Option<JobBlobRecord>, Error> {
        let entry = self.store().get(&job_blob::key(blob.id)).await?;
        Ok(entry.as_ref().map(JobBlobRecord::parse).transpose()?)
    }

    /// The records that this node knows, oldest blob first. They may be out of date.
    pub fn records(&self) -> Vec<Arc<JobBlobRecord>> {
        let index = self.local().index.read();
        index.records.values().cloned().collect()
    }

    /// The storage that a space uses, and the storage that all spaces use.
    pub fn usage(&self, space: &Space) -> (BlobUsage, BlobUsage) {
        let index = self.local().index.read();
        let own = index.spaces.get(space).copied();
        (own.unwrap_or_default(), index.total)
    }

    /// The storage that all spaces use.
    pub fn total_usage(&self) -> BlobUsage {
        self.local().index.read().total
    }

    /// The space that uses the most storage.
    pub fn largest_space(&self) -> Option<Space> {
        let index = self.local().index.read();
        let largest = index.spaces.iter().max_by_key(|(_, usage)| usage.bytes());
        largest.map(|(space, _)| space.clone())
    }

    /// The most that job blobs should use, so that they leave disk space for code on this node.
    pub fn disk_bytes_max(&self) -> u64 {
        self.local().disk_bytes_max.load(Relaxed)
    }

    /// Copies a blob from another node, unless this node has it.
    pub(super) async fn copy(&self, blob: &JobBlob) -> Result<(), Error> {
        let _permit = self.local().copies.acquire().await;
        if tokio::fs::try_exists(self.local().path(blob.id)).await? {
            return Ok(());
        }
        let content = Box::pin(self.0.fetch_from_peers(Item::JobBlob(blob))).await?;
        self.write_file(blob, content, Durability::Required).await
    }

    /// Returns the IDs of which this node has a copy.
    pub(super) async fn find(&self, mut ids: Vec<ExecutionId>) -> Result<Vec<ExecutionId>, Error> {
        let finding = self.0.blocking(move |shared| {
            ids.retain(|id| shared.jobs.path(*id).exists());
            Ok(ids)
        });
        finding.await
    }

    fn local(&self) -> &LocalJobBlobs {
        &self.0.0.jobs
    }

    fn store(&self) -> &dyn Store {
        &*self.0.0.args.store
    }

    async fn write(
        &self,
        blob: &JobBlob,
        content: Bytes,
        durability: Durability,
    ) -> Result<(), Error> {
        let args = &self.0.0.args;
        if blob.in_bucket {
            let (bucket, key) = self.object(blob)?;
            match args.objects.put(bucket, &key, content.clone()).await {
                Err(error) if durability == Durability::BestEffort => {
                    tracing::warn!(blob = %blob.id, %error, "bucket rejected a job blob, storing it on the nodes");
                }
                written => return written,
            }
        }
        self.write_file(blob, content, durability).await?;
        let peers = args.peers.live();
        let wanted = args.settings.copies_min - 1;
        let possible = wanted.min(peers.len());
        let copied = self.request_copies(blob, peers, possible).await;
        if copied.is_err() || possible < wanted {
            self.local().needs_replication.store(true, Relaxed);
        }
        match durability {
            Durability::Required => copied,
            Durability::BestEffort => Ok(()),
        }
    }

    /// Asks `peers` for copies until `wanted` of them have made one.
    async fn request_copies(
        &self,
        blob: &JobBlob,
        mut peers: Vec<NodeId>,
        mut wanted: usize,
    ) -> Result<(), Error> {
        // All nodes use the same order for a blob, so two that replicate it at once choose the same peer.
        peers.sort_by_cached_key(|peer| entry_name(&format!("{peer}/{}", blob.id), []));
        let request = CopyJobBlob(blob.clone());
        let mut unasked = peers.into_iter();
        let mut pending = FuturesUnordered::new();
        let mut slow = 0;
        let mut why = "no other node is available".to_owned();
        while wanted > 0 {
            while pending.len() < wanted + slow
                && let Some(peer) = unasked.next()
            {
                pending.push(self.0.0.args.peers.ask(&peer, &request));
            }
            match timeout(COPY_PATIENCE, pending.next()).await {
                Ok(Some(Ok(Problem(None)))) => wanted -= 1,
                Ok(Some(Ok(Problem(Some(problem))))) => why = problem,
                Ok(Some(Err(error))) => why = error.to_string(),
                Ok(None) => {
                    return Err(Error::Unavailable(format!(
                        "a large payload or result has too few copies (packages.copies_min): {why}"
                    )));
                }
                Err(_) => slow += 1,
            }
        }
        Ok(())
    }

    async fn write_file(
        &self,
        blob: &JobBlob,
        content: Bytes,
        durability: Durability,
    ) -> Result<(), Error> {
        let name = blob.id.to_string();
        let writing = self.0.blocking(move |shared| {
            if durability == Durability::Required {
                check_reserve(shared.disk()?, shared.args.disk_reserve_bytes, 0)?;
            }
            let files = &shared.jobs.files;
            Ok(files.write(&files.lease(&name), &content)?)
        });
        writing.await
    }

    /// Reads this node's copy. A damaged one is deleted, so that a peer replaces it.
    async fn read_file(&self, blob: &JobBlob) -> Result<Option<Bytes>, Error> {
        let path = self.local().path(blob.id);
        let sha256 = blob.sha256;
        let reading = self.0.blocking(move |_| {
            let content = match fs::read(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
                content => content?,
            };
            if digest(&content[..])? != sha256 {
                tracing::warn!(path = %path.display(), "damaged job blob removed");
                fs::remove_file(path)?;
                return Err(io::Error::other("this node's copy was damaged").into());
            }
            Ok(Some(Bytes::from(content)))
        });
        reading.await
    }

    async fn read_object(&self, blob: &JobBlob) -> Result<Bytes, Error> {
        let (bucket, key) = self.object(blob)?;
        let objects = &self.0.0.args.objects;
        let content = objects.get(None, bucket, &key, None, blob.size).await?;
        self.0.verify(content, blob.sha256).await
    }

    /// The bucket and key that a blob has if it is kept in S3.
    fn object(&self, blob: &JobBlob) -> Result<(&str, String), Error> {
        let cluster = &self.0.0.args.cluster;
        let key = format!("{cluster}/{}/jobs/{}", blob.space, blob.id);
        Ok((self.0.bucket()?, key))
    }
}
