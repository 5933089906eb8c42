//! Removes unused job blobs, and replaces the copies of lost nodes.
//!
//! One node at a time deletes the records of unused blobs. Every node then deletes its own files, and makes sure that
//! enough peers have the remaining ones.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::{join, join_all, try_join_all};
use futures_util::stream::StreamExt;
use protocol::time::{duration_ms, unix_ms};
use protocol::{ExecutionId, NodeId};
use store::{Follower, WatchEvent};
use support::failure_log::{FailureLog, FailureSummary};
use support::maintenance::{Task, TaskStatus};
use tokio::time::{Instant, sleep};

use super::JobBlobs;
use crate::job_blob::{self, PREFIX};
use crate::requests::FindJobBlobs;
use crate::{BlobState, Error, JobBlob, JobBlobRecord};

/// How long an unused blob stays, for the readers that already have its reference.
const UNUSED_KEEP_MS: u64 = 60_000;

/// How often the copies are counted while the peers stay the same. This finds those that a disk has lost.
const REPLICATION_INTERVAL: Duration = Duration::from_mins(10);

/// The blobs per [`FindJobBlobs`], which must stay below 64 KiB.
const FIND_LEN_MAX: usize = 1_000;

/// How many blobs are copied at once, and how many requests to the store or the bucket run at once.
const COPIES_LEN_MAX: usize = 8;
const REQUESTS_LEN_MAX: usize = 64;

/// Job blobs may use this much however full the disk is, so that a few results do not stop all jobs.
const DISK_BYTES_MIN: u64 = 256 << 20;

/// The peers for which all copies were last confirmed, and when.
type Replicated = Option<(Vec<NodeId>, Instant)>;

impl JobBlobs {
    /// Deletes the records and bucket objects of unused blobs, and abandons uploads that have taken too long. One node
    /// should call this periodically.
    ///
    /// # Errors
    /// Fails if the config store or the bucket does. The other blobs are still removed.
    pub async fn remove_unused(&self, now: u64) -> Result<(), Error> {
        let upload_ms_max = 2 * duration_ms(self.0.settings().transfer_timeout);
        let mut unused = Vec::new();
        for record in self.records() {
            let age_ms = now.saturating_sub(record.since_ms);
            if record.state == BlobState::Uploading && age_ms > upload_ms_max {
                self.abandon(&record).await;
            } else if record.state.is_unused() && age_ms > UNUSED_KEEP_MS {
                unused.push(record);
            }
        }
        if unused.is_empty() {
            return Ok(());
        }
        let hold = self.backup_hold().await?;
        self.store().history().verify(self.store()).await?;
        unused.retain(|record| {
            let is_held = hold.is_some_and(|hold| hold.covers(record));
            !is_held && !self.is_kept_after_restore(record.blob.id)
        });
        let mut outcome = Ok(());
        for batch in unused.chunks(REQUESTS_LEN_MAX) {
            let mut deletions = Vec::new();
            for record in batch {
                deletions.push(self.delete_object(&record.blob));
            }
            let mut keys = Vec::new();
            for (record, deleted) in batch.iter().zip(join_all(deletions).await) {
                match deleted {
                    Ok(()) => keys.push(job_blob::key(record.blob.id)),
                    Err(error) => outcome = Err(error),
                }
            }
            // An unused blob is never used again, so this needs no precondition.
            self.store().delete_in_batches(keys).await?;
        }
        outcome
    }

    /// Follows the records, and maintains this node's files. Never returns.
    pub(in crate::store) async fn run_maintenance(&self) {
        let (listing, mut follower) = Follower::start(&self.0.0.args.store, PREFIX).await;
        let index = &self.local().index;
        index.write().apply(WatchEvent::Reset(listing));
        let following = async {
            loop {
                for event in follower.next().await {
                    index.write().apply(event);
                }
            }
        };
        join(following, self.sweep_periodically()).await;
    }

    /// Makes sure that `wanted` of `peers` have each blob of which this node has a copy.
    pub(in crate::store) async fn replicate(
        &self,
        peers: &[NodeId],
        wanted: usize,
    ) -> Result<(), Error> {
        let mut outcome = Ok(());
        for batch in self.blobs_on_disk().await?.chunks(FIND_LEN_MAX) {
            let request = FindJobBlobs(batch.iter().map(|blob| blob.id).collect());
            let mut responses = self.0.0.args.peers.ask_each(peers.to_vec(), &request);
            let mut holders = Vec::new();
            while let Some((peer, found)) = responses.next().await {
                // A copy counts only if its node confirms it.
                let found: HashSet<_> = found.unwrap_or_default().into_iter().collect();
                holders.push((peer, found));
            }
            for blobs in batch.chunks(COPIES_LEN_MAX) {
                let mut copies = Vec::new();
                for blob in blobs {
                    let others = peers_without(&holders, blob.id);
                    let missing = wanted.saturating_sub(holders.len() - others.len());
                    copies.push(self.request_copies(blob, others, missing));
                }
                for copied in join_all(copies).await {
                    outcome = outcome.and(copied);
                }
            }
        }
        outcome
    }

    async fn sweep_periodically(&self) {
        let status = TaskStatus::new(Task::JobBlobSweep);
        let mut failing = FailureLog::default();
        let mut replicated = None;
        loop {
            let removed = Box::pin(self.sweep_files()).await;
            let result = removed.and(Box::pin(self.replicate_if_due(&mut replicated)).await);
            status.observe(&result);
            if let Some((error, FailureSummary { times, seconds })) = failing.observe(result) {
                tracing::warn!(%error, times, seconds, "sweep of job blobs failed, retrying");
            }
            sleep(self.0.settings().sweep_interval).await;
        }
    }

    async fn replicate_if_due(&self, replicated: &mut Replicated) -> Result<(), Error> {
        let mut peers = self.0.0.args.peers.live();
        peers.sort();
        let is_requested = self.local().needs_replication.swap(false, Relaxed);
        replicated.take_if(|(known, at)| {
            is_requested || *known != peers || at.elapsed() > REPLICATION_INTERVAL
        });
        let wanted = peers.len().min(self.0.settings().copies_min - 1);
        if replicated.is_none() && wanted > 0 {
            self.replicate(&peers, wanted).await?;
            *replicated = Some((peers, Instant::now()));
        }
        Ok(())
    }

    /// Deletes the files that had no record in two consecutive sweeps, and measures the disk.
    async fn sweep_files(&self) -> Result<(), Error> {
        let listing = self
            .0
            .blocking(|shared| Ok((shared.jobs.files.names()?, shared.disk()?)));
        let (names, disk) = listing.await?;
        let mut kept = HashSet::new();
        let mut unknown = Vec::new();
        let mut own_bytes = 0;
        // Other names are temporary, and are kept while they are leased.
        for id in parse_ids(&names) {
            let size = self.indexed(id).map(|record| record.blob.size);
            own_bytes += size.unwrap_or(0);
            if size.is_some() || self.is_kept_after_restore(id) {
                kept.insert(id.to_string());
            } else {
                unknown.push(id);
            }
        }
        // Some file systems report no size.
        if disk.size_bytes > 0 {
            let reserve = disk.reserve_bytes(self.0.0.args.disk_reserve_bytes);
            let available = (disk.free_bytes + own_bytes).saturating_sub(reserve);
            let bytes_max = (available / 2).max(DISK_BYTES_MIN);
            self.local().disk_bytes_max.store(bytes_max, Relaxed);
        }
        if !unknown.is_empty() {
            kept.extend(self.still_needed(&unknown).await?);
        }
        let removal = self.0.blocking(move |shared| {
            let files = &shared.jobs.files;
            Ok(files.remove_unused(&kept, Duration::ZERO)?)
        });
        removal.await
    }

    /// Returns the names of the files that must stay although the index lacks them, because it lags or the store has
    /// just been restored.
    async fn still_needed(&self, unknown: &[ExecutionId]) -> Result<Vec<String>, Error> {
        let store = self.store();
        let mut entries = Vec::new();
        for batch in unknown.chunks(REQUESTS_LEN_MAX) {
            let mut reads = Vec::new();
            for id in batch {
                let key = job_blob::key(*id);
                reads.push(async move { store.get(&key).await });
            }
            entries.extend(try_join_all(reads).await?);
        }
        store.history().verify(store).await?;
        let files = unknown.iter().zip(entries);
        let needed =
            files.filter(|(id, entry)| entry.is_some() || self.is_kept_after_restore(**id));
        Ok(needed.map(|(id, _)| id.to_string()).collect())
    }

    /// The blobs in use of which this node has a copy.
    async fn blobs_on_disk(&self) -> Result<Vec<JobBlob>, Error> {
        let listing = self.0.blocking(|shared| Ok(shared.jobs.files.names()?));
        let ids = parse_ids(&listing.await?);
        if !ids.is_empty() && !self.local().index.read().is_loaded {
            let why = "this node has not read the records of its job blobs yet";
            return Err(Error::Unavailable(why.to_owned()));
        }
        let indexed = ids.into_iter().filter_map(|id| self.indexed(id));
        let in_use = indexed.filter(|record| !record.state.is_unused());
        Ok(in_use.map(|record| record.blob.clone()).collect())
    }

    fn indexed(&self, id: ExecutionId) -> Option<Arc<JobBlobRecord>> {
        self.local().index.read().records.get(&id).cloned()
    }

    /// Whether a blob is from before a recent restore, so that another backup may still need it. Later blobs are
    /// removed as usual, because they would fill the disk.
    fn is_kept_after_restore(&self, id: ExecutionId) -> bool {
        let restored_at_ms = self.store().history().epoch().began_at_ms;
        restored_at_ms.is_some_and(|at_ms| unix_ms(id.created_at()) <= at_ms)
            && self.0.keeps_all_for().is_some()
    }

    async fn delete_object(&self, blob: &JobBlob) -> Result<(), Error> {
        if !blob.in_bucket {
            return Ok(());
        }
        let (bucket, key) = self.object(blob)?;
        self.0.0.args.objects.delete(bucket, &key).await
    }
}

fn parse_ids(names: &HashSet<String>) -> Vec<ExecutionId> {
    names.iter().filter_map(|name| name.parse().ok()).collect()
}

fn peers_without(holders: &[(NodeId, HashSet<ExecutionId>)], id: ExecutionId) -> Vec<NodeId> {
    let others = holders.iter().filter(|(_, found)| !found.contains(&id));
    others.map(|(peer, _)| peer.clone()).collect()
}
