//! Releases the blobs of jobs that are gone and of notifications that have expired, and deletes the oldest succeeded jobs
//! of a space whose results use too much of the blob store.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use blob_store::{BlobState, JobBlobRecord};
use futures_util::future::try_join_all;
use protocol::time::duration_ms;
use protocol::{ExecutionId, FunctionId};
use store::{Error as StoreError, Precondition, Transaction, unless_conflict};

use super::{BlobStorage, Executions, PAGE, execution_key};

/// How long a result stays even if its space needs the storage, so that its caller can read it.
const RESULT_AGE_MIN_MS: u64 = 10 * 60_000;

/// How many blobs one sweep compares with their jobs. Few lack one, because deleting a job usually releases its blobs.
const CHECKS_MAX: usize = 500;

impl Executions {
    pub(super) async fn sweep_blobs(&self, now: u64) -> Result<(), StoreError> {
        let Some(storage) = &self.blobs else {
            return Ok(());
        };
        let records = storage.blobs.records();
        let mut unused = self.find_orphans(&records).await?;
        for record in &records {
            if let BlobState::Notification(function_id) = &record.state
                && self.notification_expiry_ms(storage, record, function_id, now) < now
            {
                unused.push(Arc::clone(record));
            }
        }
        self.release_all(&unused).await?;
        for batch in excess_results(storage, &records, now).chunks(PAGE) {
            let mut evictions = Vec::new();
            for record in batch {
                evictions.push(self.evict(record));
            }
            try_join_all(evictions).await?;
        }
        let removed = storage.blobs.remove_unused(now).await;
        removed.map_err(|error| StoreError::Unavailable {
            why: error.to_string(),
            effect: error.effect(),
        })
    }

    /// Releases the blobs of jobs whose records were just deleted.
    pub(super) async fn release_blobs_of(
        &self,
        deleted: &HashSet<ExecutionId>,
    ) -> Result<(), StoreError> {
        let Some(storage) = &self.blobs else {
            return Ok(());
        };
        let mut records = storage.blobs.records();
        records.retain(|record| job_of(record).is_some_and(|id| deleted.contains(&id)));
        self.release_all(&records).await
    }

    /// Looks for blobs without a job, from a random position. A job and its blob's owner are written together, so a
    /// missing job will not appear later.
    async fn find_orphans(
        &self,
        records: &[Arc<JobBlobRecord>],
    ) -> Result<Vec<Arc<JobBlobRecord>>, StoreError> {
        let (earlier, later) = records.split_at(rand::random_range(0..=records.len()));
        let mut checks = Vec::new();
        for record in later.iter().chain(earlier) {
            if let Some(id) = job_of(record).filter(|_| checks.len() < CHECKS_MAX) {
                checks.push(async move {
                    match self.read(&record.blob.space, id).await {
                        Ok(None) => Ok(Some(Arc::clone(record))),
                        Ok(Some(_)) | Err(StoreError::Damaged { .. }) => Ok(None),
                        Err(error) => Err(error),
                    }
                });
            }
        }
        let mut orphans = Vec::new();
        while !checks.is_empty() {
            let batch = checks.split_off(checks.len().saturating_sub(PAGE));
            let found = try_join_all(batch).await?;
            orphans.extend(found.into_iter().flatten());
        }
        Ok(orphans)
    }

    /// When no queue can hold a notification any more. It may wait, be a dead letter, and wait again after a redrive.
    /// An attempt restarts this period, and so does the end of a pause.
    fn notification_expiry_ms(
        &self,
        storage: &BlobStorage,
        record: &JobBlobRecord,
        function_id: &FunctionId,
        now: u64,
    ) -> u64 {
        let registry = self.node.as_ref().map(|node| node.registry());
        let Some(registry) = registry.filter(|registry| registry.is_loaded) else {
            return u64::MAX;
        };
        let registered = registry.function(&record.blob.space, function_id);
        let function = registered.map(|registered| &registered.function);
        let resumed_ms = function.and_then(|function| function.age_start_ms(now));
        let age_max = function.and_then(|function| function.delivery.as_ref()?.age_max());
        let age_max = age_max.unwrap_or_default().max(storage.queued_age_max);
        let since_ms = record.since_ms.max(resumed_ms.unwrap_or(0));
        since_ms + duration_ms(2 * age_max + storage.dead_age_max)
    }

    /// Releases the blobs whose records are unchanged.
    async fn release_all(&self, records: &[Arc<JobBlobRecord>]) -> Result<(), StoreError> {
        for batch in records.chunks(PAGE) {
            let mut commits = Vec::new();
            for record in batch {
                let release = record.transition(BlobState::Released);
                commits.push(async move { unless_conflict(self.commits.commit(release).await) });
            }
            try_join_all(commits).await?;
        }
        Ok(())
    }

    /// Deletes the succeeded job to which a result belongs, unless its notifications still need it.
    async fn evict(&self, result: &JobBlobRecord) -> Result<(), StoreError> {
        let space = &result.blob.space;
        if let Some(id) = job_of(result)
            && let Some(stored) = self.read_intact(space, id).await?
            && !stored.record.has_pending_notifications
        {
            let unchanged = Precondition::At(stored.revision);
            let deletion = Transaction {
                preconditions: vec![(execution_key(space, id), unchanged)],
                writes: stored.record.into_deletions(),
            };
            unless_conflict(self.commits.commit(deletion).await)?;
            self.recent.forget(id);
        }
        Ok(())
    }
}

/// The oldest results of the spaces that have too many.
fn excess_results(
    storage: &BlobStorage,
    records: &[Arc<JobBlobRecord>],
    now: u64,
) -> Vec<Arc<JobBlobRecord>> {
    let mut excess_by_space = HashMap::new();
    let mut results = Vec::new();
    for record in records {
        let space = &record.blob.space;
        let excess = excess_by_space
            .entry(space)
            .or_insert_with(|| storage.budget_of(space).excess_results());
        let is_old = record.since_ms + RESULT_AGE_MIN_MS < now;
        if *excess > 0 && is_old && matches!(record.state, BlobState::Result(_)) {
            *excess = excess.saturating_sub(record.blob.size);
            results.push(Arc::clone(record));
        }
    }
    results
}

fn job_of(record: &JobBlobRecord) -> Option<ExecutionId> {
    match record.state {
        BlobState::Payload(id) | BlobState::Result(id) => Some(id),
        BlobState::Uploading
        | BlobState::Notification(_)
        | BlobState::Released
        | BlobState::Abandoned => None,
    }
}
