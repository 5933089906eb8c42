//! Removes old and unacknowledged executions, and expired idempotency keys. If too many finished ones remain, the
//! space with the most is evicted first, but never a job whose payload is kept. `index.rs` explains which records a sweep reads.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use protocol::execution::{Status, Trouble};
use protocol::retention::RetentionIndex;
use protocol::time::{duration_ms, unix_ms};
use protocol::{Component, ErrorCode, ExecutionId};
use serde::{Deserialize, Serialize};
use store::{Entry, Error as StoreError, Precondition, Transaction, Write, unless_conflict};
use support::clock::retention_ms;

use super::accept::KeyRecord;
use super::index::{self, CHECKS, ENDS, IndexEntry, LOST_AFTER_MS, NEW_AGE_MAX_MS, TimeScan};
use super::payloads::PAYLOADS;
use super::{
    CANCELLED, CompletionNotifier, Executions, PAGE, PendingNotification, Record, VersionedRecord,
    count, end, execution_key, now_ms, parse, result_key,
};
use crate::key_retention::{self, OF_EXECUTIONS};

/// The store key of the time at which a node last swept.
const LAST_SWEEP_KEY: &str = "swept/executions";

/// The store key of the [`Progress`].
const PROGRESS_KEY: &str = "swept/execution-progress";

/// The age at which a record is read again, and how often that is done. Together they are at most [`LOST_AFTER_MS`].
const REREAD_AGE_MS: u64 = 24 * 3_600_000;
const REREAD_INTERVAL_MS: u64 = 3_600_000;

/// The most notifications that one sweep sends.
const NOTIFICATIONS_MAX: usize = 1_000;

/// How long a node may take to learn that an execution is cancelled.
const CANCELLATION_AGE_MAX: Duration = Duration::from_mins(10);

/// Records removed per transaction. etcd accepts 128 operations by default, and a record may need three.
const DELETIONS_PER_TRANSACTION: usize = 40;

/// A generous estimate of a finished execution's size without its result.
const RECORD_BYTES: u64 = 2048;

/// What a sweep did.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct SweepReport {
    /// Finished executions that were removed.
    pub(super) removed: usize,
    /// Removed executions that were never acknowledged to a client.
    pub(super) unheard: usize,
    /// Lost executions that were marked as failed or expired.
    pub(super) lost: usize,
    /// Pending notifications that were sent.
    pub(super) told: usize,
    /// Keys whose window had expired.
    pub(super) keys: usize,
}

/// Where the next sweep continues. Without it, a sweep reads all records, and so indexes those of earlier versions.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Progress {
    /// Executions that were accepted at this time or later are still new.
    new_from_ms: u64,
    /// Executions accepted at or after this time have not had their second read.
    reread_from_ms: u64,
    payloads_len: usize,
    /// The number and size of the finished executions without a payload, when they were last added up.
    kept_len: usize,
    kept_bytes: u64,
}

/// The executions that a sweep has read, grouped by the action they need.
#[derive(Default)]
struct SweepCandidates {
    read: HashSet<ExecutionId>,
    /// Finished executions, which may not be indexed yet, with their sizes.
    ended: BTreeMap<IndexEntry, u64>,
    /// The checks that later sweeps need.
    checks: BTreeSet<IndexEntry>,
    unheard: Vec<VersionedRecord>,
    lost: Vec<VersionedRecord>,
    notifications: Vec<PendingNotification>,
}

impl Executions {
    /// Sweeps, unless another node did within `executions.sweep_interval`.
    pub(super) async fn sweep_if_due(
        &self,
        notifier: &dyn CompletionNotifier,
    ) -> Result<Option<SweepReport>, StoreError> {
        if !support::clock::is_known() {
            return Ok(None);
        }
        let now = now_ms();
        let last = self.store.get(LAST_SWEEP_KEY).await?;
        let precondition = match &last {
            None => Precondition::Absent,
            Some(last) => {
                // The absolute difference, so that a clock that was set back does not stop the sweeps.
                let age = now.abs_diff(last.decode().unwrap_or_default());
                if Duration::from_millis(age) < self.settings.sweep_interval {
                    return Ok(None);
                }
                Precondition::At(last.revision)
            }
        };
        let mark = Bytes::from(now.to_string());
        match self
            .store
            .put(LAST_SWEEP_KEY, mark, Some(precondition))
            .await
        {
            Ok(_) => Box::pin(self.sweep(retention_ms(), notifier))
                .await
                .map(Some),
            Err(StoreError::Precondition { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Sweeps. Concurrent sweeps by two nodes are harmless.
    pub(super) async fn sweep(
        &self,
        now: u64,
        notifier: &dyn CompletionNotifier,
    ) -> Result<SweepReport, StoreError> {
        let mut progress = self.read_progress(now).await?;
        let due_checks = index::read(self.store(), CHECKS, now).await?;
        let due_checks = Vec::from_iter(due_checks.into_keys());
        let candidates = self.collect_candidates(now, &mut progress, &due_checks);
        let candidates = candidates.await?;
        let checks = check_writes(&candidates.checks, &due_checks);
        let removed = self.remove_ended(now, &mut progress, candidates.ended);
        let mut report = SweepReport {
            removed: removed.await?,
            ..SweepReport::default()
        };
        self.commit_all(checks).await?;
        for notification in candidates.notifications {
            report.told += usize::from(notifier.notify(notification).await);
        }
        for candidate in candidates.unheard {
            report.unheard += usize::from(self.remove_unacknowledged(candidate).await?);
        }
        for candidate in candidates.lost {
            report.lost += usize::from(self.end_lost(candidate, now).await?);
        }
        // Save the progress last, so that the next sweep redoes the work of a failed one.
        let progress = serde_json::to_vec(&progress).expect("numbers can be serialized");
        self.store.put(PROGRESS_KEY, progress.into(), None).await?;
        report.keys = self.sweep_keys(now).await?;
        self.sweep_cancellations(now).await?;
        Box::pin(self.sweep_blobs(now)).await?;
        if report != SweepReport::default() {
            tracing::debug!(swept = ?report, "old executions removed");
        }
        Ok(report)
    }

    async fn read_progress(&self, now: u64) -> Result<Progress, StoreError> {
        let entry = self.store.get(PROGRESS_KEY).await?;
        let progress = entry.and_then(|entry| entry.decode::<Progress>().ok());
        // After the clock was set back, new records are among the old ones.
        let progress = progress.filter(|progress| progress.new_from_ms <= now);
        Ok(progress.unwrap_or_else(|| Progress {
            reread_from_ms: now.saturating_sub(REREAD_AGE_MS),
            ..Progress::default()
        }))
    }

    /// Reads the executions that are new, have become a day old, or have a check that is due.
    async fn collect_candidates(
        &self,
        now: u64,
        progress: &mut Progress,
        due_checks: &[IndexEntry],
    ) -> Result<SweepCandidates, StoreError> {
        let mut scans = vec![TimeScan::new(progress.new_from_ms..u64::MAX)];
        progress.new_from_ms = now.saturating_sub(NEW_AGE_MAX_MS);
        let reread_until_ms = now.saturating_sub(REREAD_AGE_MS);
        if reread_until_ms >= progress.reread_from_ms + REREAD_INTERVAL_MS {
            scans.push(TimeScan::new(progress.reread_from_ms..reread_until_ms));
            progress.reread_from_ms = reread_until_ms;
        }
        let mut candidates = SweepCandidates::default();
        for mut scan in scans {
            while let Some(entries) = scan.next_page(self.store()).await? {
                for entry in &entries {
                    self.classify(entry, now, &mut candidates);
                }
            }
        }
        for batch in due_checks.chunks(PAGE) {
            let mut reads = Vec::new();
            for check in batch {
                let key = execution_key(&check.space, check.id);
                reads.push(async move { self.store.get(&key).await });
            }
            for entry in try_join_all(reads).await?.into_iter().flatten() {
                self.classify(&entry, now, &mut candidates);
            }
        }
        Ok(candidates)
    }

    fn classify(&self, entry: &Entry, now: u64, candidates: &mut SweepCandidates) {
        let Some(record) = parse(entry)
            .ok()
            .filter(|record| candidates.read.insert(record.execution.id))
        else {
            return;
        };
        let execution = &record.execution;
        let revision = entry.revision;
        let age_ms = now.saturating_sub(execution.accepted_at_ms);
        match execution.ended_at_ms {
            // Kept until its notifications are sent.
            Some(ended_at_ms) if record.has_pending_notifications => {
                let check = IndexEntry::of_notification(&record, ended_at_ms);
                if check.at_ms < now && candidates.notifications.len() < NOTIFICATIONS_MAX {
                    candidates
                        .notifications
                        .extend(record.pending_notification());
                }
                candidates.checks.insert(check);
            }
            Some(ended_at_ms) => {
                let ended = IndexEntry::of(&record, ended_at_ms);
                let bytes = record.retained_bytes(entry.value.len());
                candidates.ended.insert(ended, bytes);
            }
            None if age_ms <= NEW_AGE_MAX_MS => {}
            // A group member may wait indefinitely, and its group detects lost deliveries.
            None if record.member.is_some() => {}
            None if execution.status == Status::Accepted => {
                let unheard = VersionedRecord { record, revision };
                candidates.unheard.push(unheard);
            }
            // A queued execution needs no check yet, because its second read comes before it can count as lost.
            None if !record.is_synchronous && age_ms <= REREAD_AGE_MS => {}
            None => {
                let lost_at_ms = self.lost_at_ms(&record, now);
                let check = IndexEntry::of(&record, lost_at_ms);
                candidates.checks.insert(check);
                if lost_at_ms < now {
                    candidates.lost.push(VersionedRecord { record, revision });
                }
            }
        }
    }

    /// After this time, an execution that has not ended counts as lost.
    fn lost_at_ms(&self, record: &Record, now: u64) -> u64 {
        if record.is_synchronous {
            // Allow time to record the result.
            let patience_ms = duration_ms(self.settings.record_timeout) + NEW_AGE_MAX_MS;
            return record.expires_at_ms + patience_ms;
        }
        let execution = &record.execution;
        let due_ms = execution.not_before_ms.unwrap_or(execution.accepted_at_ms);
        // The maximum age restarts when a paused function is resumed.
        let age_start_ms = self.node.as_ref().and_then(|node| {
            let registry = node.registry();
            let registered = registry.function(&execution.space, &execution.function_id)?;
            registered.function.age_start_ms(now)
        });
        let paused_ms = age_start_ms.map_or(0, |start_ms| start_ms.saturating_sub(due_ms));
        record.expires_at_ms + paused_ms + LOST_AFTER_MS
    }

    /// Removes finished executions beyond the limits, and indexes the rest of `ended`. Returns the number removed.
    async fn remove_ended(
        &self,
        now: u64,
        progress: &mut Progress,
        mut ended: BTreeMap<IndexEntry, u64>,
    ) -> Result<usize, StoreError> {
        let len_max = self.settings.keep_len_max;
        let age_max_ms = duration_ms(self.settings.keep_age_max);
        let payloads_len = self.store.count(PAYLOADS).await?;
        let len = self.store.count(ENDS).await? + ended.len();
        let first = index::first(self.store(), ENDS).await?;
        let first_ms = first
            .iter()
            .chain(ended.keys().next())
            .map(|entry| entry.at_ms)
            .min();
        // Reading the index is expensive, so wait until the count is 10% over its limit, the size may be, or the age is
        // 1% over.
        let len = len.saturating_sub(payloads_len);
        let is_long = len.saturating_sub(len_max / 10) > len_max;
        let added = len.saturating_sub(progress.kept_len) as u64;
        let bytes =
            progress.kept_bytes + added * (self.settings.result_max.as_u64() + RECORD_BYTES);
        let may_be_large = bytes - bytes / 11 > self.settings.keep_bytes_max.as_u64();
        let overdue_ms = now.saturating_sub(age_max_ms.saturating_add(age_max_ms / 100));
        let mut removed = 0;
        if is_long || may_be_large || first_ms.is_some_and(|at_ms| at_ms < overdue_ms) {
            removed = self.remove_excess(now, progress, &mut ended).await?;
        } else if payloads_len < progress.payloads_len {
            self.trim_payloads(now).await?;
        }
        progress.payloads_len = payloads_len;
        // The next sweep reads the new ones again.
        ended.retain(|entry, _| unix_ms(entry.id.created_at()) < progress.new_from_ms);
        let writes = ended
            .iter()
            .map(|(entry, bytes)| entry.put_end(*bytes))
            .collect();
        self.commit_all(writes).await?;
        Ok(removed)
    }

    /// Applies the limits to the index and `ended` together. Afterwards, `ended` contains the retained executions that
    /// are not indexed yet.
    async fn remove_excess(
        &self,
        now: u64,
        progress: &mut Progress,
        ended: &mut BTreeMap<IndexEntry, u64>,
    ) -> Result<usize, StoreError> {
        let indexed = index::read(self.store(), ENDS, u64::MAX).await?;
        ended.retain(|entry, _| !indexed.contains_key(entry));
        // An execution is retained as long as its payload.
        let with_payload = self.trim_payloads(now).await?;
        let oldest_ms = now.saturating_sub(duration_ms(self.settings.keep_age_max));
        let mut expired = Vec::new();
        let mut young = RetentionIndex::default();
        for (entry, bytes) in indexed.iter().chain(&*ended) {
            if with_payload.contains(&entry.id) {
                continue;
            }
            if entry.at_ms < oldest_ms {
                expired.push(entry.clone());
            } else {
                young.insert(&entry.space, (entry.at_ms, entry.id), entry.clone(), *bytes);
            }
        }
        let len_max = self.settings.keep_len_max;
        let bytes_max = self.settings.keep_bytes_max.as_u64();
        expired.extend(std::iter::from_fn(|| young.pop_excess(len_max, bytes_max)));
        (progress.kept_len, progress.kept_bytes) = young.size();
        for batch in expired.chunks(DELETIONS_PER_TRANSACTION) {
            let mut writes = Vec::new();
            for entry in batch {
                let key = execution_key(&entry.space, entry.id);
                writes.extend([key, result_key(&entry.space, entry.id)].map(Write::Delete));
                writes.extend(indexed.contains_key(entry).then(|| entry.delete(ENDS)));
                ended.remove(entry);
            }
            // No precondition: an ended execution stays ended.
            self.store.commit(unconditional(writes)).await?;
        }
        let deleted: HashSet<_> = expired.iter().map(|entry| entry.id).collect();
        Box::pin(self.release_blobs_of(&deleted)).await?;
        Ok(expired.len())
    }

    /// Commits independent writes.
    async fn commit_all(&self, writes: Vec<Write>) -> Result<(), StoreError> {
        for batch in writes.chunks(3 * DELETIONS_PER_TRANSACTION) {
            self.store.commit(unconditional(batch.to_vec())).await?;
        }
        Ok(())
    }

    /// Removes an execution that no client knows of, with its key, so that the next call with this key starts a new one.
    async fn remove_unacknowledged(&self, unheard: VersionedRecord) -> Result<bool, StoreError> {
        let VersionedRecord { record, revision } = unheard;
        let key = execution_key(&record.execution.space, record.execution.id);
        let writes = [Some(key.clone()), record.key].into_iter().flatten();
        let transaction = Transaction {
            preconditions: vec![(key, Precondition::At(revision))],
            writes: writes.map(Write::Delete).collect(),
        };
        is_done(self.store.commit(transaction).await)
    }

    /// Ends an execution that is in no queue any more: its queue was in the memory of a dead node, or its record was restored
    /// from an old backup.
    async fn end_lost(&self, mut lost: VersionedRecord, now: u64) -> Result<bool, StoreError> {
        let record = &mut lost.record;
        let space = record.execution.space.clone();
        let id = record.execution.id;
        let (status, code, component, message) = if record.is_synchronous {
            (
                Status::Failed,
                ErrorCode::Interrupted,
                Component::Gateway,
                "the node that ran it was lost",
            )
        } else {
            (
                Status::Expired,
                ErrorCode::Expired,
                Component::Queue,
                "it did not start or end in time: its queue was lost",
            )
        };
        end(&mut record.execution, status, now);
        // The next sweep sends its notifications, if any. A synchronous run has none.
        record.has_pending_notifications = !record.is_synchronous;
        record.execution.error = Some(Trouble {
            code: code.to_string(),
            component: component.to_string(),
            message: message.to_owned(),
            reason: None,
            status: None,
            answer: String::new(),
        });
        let is_ended = is_done(self.write(lost, Vec::new(), &mut Vec::new()).await)?;
        if is_ended {
            count(status);
            tracing::warn!(execution = %id, %space, %status, "lost execution ended: {message}");
        }
        Ok(is_ended)
    }

    async fn sweep_keys(&self, now: u64) -> Result<usize, StoreError> {
        let kept_since_ms = |entry: Entry| async move {
            let record: KeyRecord = entry.decode()?;
            let space = entry
                .key
                .split('/')
                .nth(1)
                .and_then(|name| name.parse().ok());
            let is_current = match space {
                Some(space) => self.is_key_current(&space, &record, now).await?,
                None => false,
            };
            Ok(is_current.then_some(record.created_at_ms))
        };
        let store = self.store();
        let settings = &self.settings;
        key_retention::sweep(store, settings, OF_EXECUTIONS, now, kept_since_ms).await
    }

    async fn sweep_cancellations(&self, now: u64) -> Result<(), StoreError> {
        let listing = self.store.list(CANCELLED).await?;
        let oldest_ms = now.saturating_sub(duration_ms(CANCELLATION_AGE_MAX));
        let is_old = |entry: &Entry| entry.decode::<u64>().unwrap_or_default() < oldest_ms;
        let old = listing.entries.into_iter().filter(is_old);
        let old: Vec<_> = old.map(|entry| Write::Delete(entry.key)).collect();
        self.commit_all(old).await
    }
}

/// The writes that store the wanted checks, and then remove the other due ones.
fn check_writes(wanted: &BTreeSet<IndexEntry>, due: &[IndexEntry]) -> Vec<Write> {
    let wanted: BTreeSet<_> = wanted.iter().collect();
    let due: BTreeSet<_> = due.iter().collect();
    let puts = wanted.difference(&due).map(|check| check.put_check());
    let deletions = due.difference(&wanted).map(|check| check.delete(CHECKS));
    puts.chain(deletions).collect()
}

fn unconditional(writes: Vec<Write>) -> Transaction {
    Transaction {
        preconditions: Vec::new(),
        writes,
    }
}

/// Whether a write succeeded; `false` after a concurrent change.
fn is_done<T>(written: Result<T, StoreError>) -> Result<bool, StoreError> {
    Ok(unless_conflict(written)?.is_some())
}
