//! Removes expired records: executions by age and number, those that no client knows of, and idempotency keys past their window.
//! Beyond a limit on their number, the space that has most loses first.

use std::time::Duration;

use bytes::Bytes;
use config::Revision;
use config::store::{Error as StoreError, Precondition, Transaction, Write};
use protocol::execution::{Status, Trouble};
use protocol::time::duration_ms;
use protocol::{Component, ErrorCode, ExecutionId, Space, retention};
use support::clock::retention_ms;

use super::accept::KeyRecord;
use super::{
    CANCELLED, CompletionNotifier, EXECUTIONS, Executions, KEYS, PAGE, PendingNotification, count,
    end, execution_key, now_ms, parse, result_key,
};

/// The store key of the time at which a node last swept.
const LAST_SWEEP_KEY: &str = "swept/executions";

/// How long queueing an execution may take before it is considered abandoned by its node.
const ACCEPTED_AGE_MAX: Duration = Duration::from_secs(60);

/// How long after its latest start an execution is considered lost: longer than any run may take.
const LOST_AFTER: Duration = Duration::from_secs(25 * 3600);

/// How long a notification may be pending before another node sends it. If its own node is still trying, it is sent twice.
const NOTIFICATION_DELAY_MAX: Duration = Duration::from_secs(60);

/// The most notifications that one sweep sends.
const NOTIFICATIONS_MAX: usize = 1_000;

/// How long a node may take to learn that an execution is cancelled.
const CANCELLATION_AGE_MAX: Duration = Duration::from_secs(600);

/// Records removed per transaction. etcd accepts 128 operations by default, and a record may need three.
const DELETIONS_PER_TRANSACTION: usize = 40;

/// What a sweep did.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct SweepReport {
    /// Executions removed after their end.
    pub(super) removed: usize,
    /// Removed executions that no client knows of.
    pub(super) unheard: usize,
    /// Lost executions, which were ended.
    pub(super) lost: usize,
    /// Pending notifications that were sent.
    pub(super) told: usize,
    /// Keys whose window had expired.
    pub(super) keys: usize,
    /// Keys beyond `executions.keys_max`, removed within their window.
    pub(super) keys_dropped: usize,
}

/// The properties of an execution that the sweep needs.
struct SweepCandidate {
    id: ExecutionId,
    space: Space,
    revision: Revision,
    /// When it ended, was accepted, or should have begun at the latest.
    at_ms: u64,
    key: Option<String>,
}

/// The executions to handle, by case.
#[derive(Default)]
struct SweepCandidates {
    ended: Vec<SweepCandidate>,
    unheard: Vec<SweepCandidate>,
    lost: Vec<SweepCandidate>,
    notifications: Vec<PendingNotification>,
}

impl Executions {
    /// Sweeps, unless another node did within `executions.sweep_interval`.
    pub(super) async fn sweep_if_due(
        &self,
        notifier: &dyn CompletionNotifier,
    ) -> Result<Option<SweepReport>, StoreError> {
        let now = now_ms();
        let last = self.store.get(LAST_SWEEP_KEY).await?;
        let precondition = match &last {
            None => Precondition::Absent,
            Some(last) => {
                let text = std::str::from_utf8(&last.value).ok();
                let swept_at = text.and_then(|text| text.parse::<u64>().ok());
                // The absolute difference, so that a clock that was set back does not stop the sweeps.
                let age = now.abs_diff(swept_at.unwrap_or_default());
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
            Ok(_) => self.sweep(retention_ms(), notifier).await.map(Some),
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
        let mut candidates = self.collect_candidates(now).await?;
        // An execution stays as long as its payload.
        let with_payload = self.trim_payloads(now).await?;
        candidates
            .ended
            .retain(|candidate| !with_payload.contains(&candidate.id));
        let keep = self.settings.keep_len_max;
        let oldest_ms = now.saturating_sub(duration_ms(self.settings.keep_age_max));
        candidates.ended.sort_by_key(|candidate| candidate.at_ms);
        let ended = &candidates.ended;
        let (old, young) = ended.split_at(ended.partition_point(|ended| ended.at_ms < oldest_ms));
        let young = young.iter().map(|ended| (&ended.space, ended, 0));
        let mut expired = retention::excess(young, keep, u64::MAX);
        expired.extend(old);
        let mut report = SweepReport {
            removed: expired.len(),
            ..SweepReport::default()
        };
        for batch in expired.chunks(DELETIONS_PER_TRANSACTION) {
            let writes = batch.iter().flat_map(|candidate| {
                let key = execution_key(&candidate.space, candidate.id);
                [key, result_key(&candidate.space, candidate.id)].map(Write::Delete)
            });
            // No precondition: an ended execution stays ended.
            self.store.commit(deletion(writes.collect())).await?;
        }
        for notification in candidates.notifications {
            report.told += usize::from(notifier.notify(notification).await);
        }
        for candidate in candidates.unheard {
            report.unheard += usize::from(self.remove_unacknowledged(candidate).await?);
        }
        for candidate in candidates.lost {
            report.lost += usize::from(self.end_lost(&candidate, now).await?);
        }
        self.sweep_keys(now, &mut report).await?;
        self.sweep_cancellations(now).await?;
        if report != SweepReport::default() {
            tracing::debug!(swept = ?report, "old executions removed");
        }
        Ok(report)
    }

    /// Reads all executions, page by page.
    async fn collect_candidates(&self, now: u64) -> Result<SweepCandidates, StoreError> {
        let (mut candidates, mut after) = (SweepCandidates::default(), None::<String>);
        loop {
            let entries = self
                .store
                .list_page(EXECUTIONS, after.as_deref(), PAGE)
                .await?;
            for entry in &entries {
                let Some(record) = parse(entry) else { continue };
                let notification = record.pending_notification();
                let execution = record.execution;
                let candidate = |at_ms| SweepCandidate {
                    id: execution.id,
                    space: execution.space.clone(),
                    revision: entry.revision,
                    at_ms,
                    key: record.key.clone(),
                };
                let is_older = |at_ms, than| now.saturating_sub(at_ms) > duration_ms(than);
                match (execution.status, execution.ended_at_ms) {
                    // Kept until its notifications are sent.
                    (_, Some(ended_at_ms)) if notification.is_some() => {
                        if is_older(ended_at_ms, NOTIFICATION_DELAY_MAX)
                            && candidates.notifications.len() < NOTIFICATIONS_MAX
                        {
                            candidates.notifications.extend(notification);
                        }
                    }
                    (_, Some(ended_at_ms)) => candidates.ended.push(candidate(ended_at_ms)),
                    (Status::Accepted, None) => {
                        if is_older(execution.accepted_at_ms, ACCEPTED_AGE_MAX) {
                            candidates.unheard.push(candidate(execution.accepted_at_ms));
                        }
                    }
                    (_, None) => {
                        let patience = match record.is_waited_for {
                            // Recording its end may take that long.
                            true => self.settings.record_timeout + ACCEPTED_AGE_MAX,
                            false => LOST_AFTER,
                        };
                        if is_older(record.expires_at_ms, patience) {
                            candidates.lost.push(candidate(record.expires_at_ms));
                        }
                    }
                }
            }
            match entries.last() {
                Some(last) if entries.len() == PAGE => after = Some(last.key.clone()),
                _ => return Ok(candidates),
            }
        }
    }

    /// Removes an execution that no client knows of, with its key, so that the next call with this key starts a new one.
    async fn remove_unacknowledged(&self, candidate: SweepCandidate) -> Result<bool, StoreError> {
        let key = execution_key(&candidate.space, candidate.id);
        let writes = [Some(key.clone()), candidate.key].into_iter().flatten();
        let transaction = Transaction {
            preconditions: vec![(key, Precondition::At(candidate.revision))],
            writes: writes.map(Write::Delete).collect(),
        };
        is_done(self.store.commit(transaction).await)
    }

    /// Ends an execution that is in no queue any more: its queue was in the memory of a dead node, or its record was restored
    /// from an old backup.
    async fn end_lost(&self, candidate: &SweepCandidate, now: u64) -> Result<bool, StoreError> {
        let key = execution_key(&candidate.space, candidate.id);
        let Some(entry) = self.store.get(&key).await? else {
            return Ok(false);
        };
        let Some(mut record) = parse(&entry).filter(|_| entry.revision == candidate.revision)
        else {
            return Ok(false);
        };
        let (status, code, component, message) = match record.is_waited_for {
            true => (
                Status::Failed,
                ErrorCode::Interrupted,
                Component::Gateway,
                "the node that ran it was lost",
            ),
            false => (
                Status::Expired,
                ErrorCode::Expired,
                Component::Queue,
                "it did not start or end in time: its queue was lost",
            ),
        };
        end(&mut record.execution, status, now);
        // The next sweep sends its notifications, if any. A synchronous run has none.
        record.is_untold = !record.is_waited_for;
        record.execution.error = Some(Trouble {
            code: code.to_string(),
            component: component.to_string(),
            message: message.to_owned(),
            status: None,
            answer: String::new(),
        });
        let at = Some(Precondition::At(candidate.revision));
        let is_ended = is_done(self.store.put(&key, record.write(), at).await)?;
        if is_ended {
            count(status);
            tracing::warn!(execution = %candidate.id, space = %candidate.space, %status, "lost execution ended: {message}");
        }
        Ok(is_ended)
    }

    async fn sweep_keys(&self, now: u64, report: &mut SweepReport) -> Result<(), StoreError> {
        let (mut current, mut expired) = (Vec::new(), Vec::new());
        let mut after = None::<String>;
        loop {
            let entries = self.store.list_page(KEYS, after.as_deref(), PAGE).await?;
            let count = entries.len();
            after = entries.last().map(|last| last.key.clone());
            for entry in entries {
                let record = serde_json::from_slice::<KeyRecord>(&entry.value).ok();
                let record = record.filter(|record| self.is_in_window(record, now));
                match record {
                    Some(record) => current.push((record.created_at_ms, entry.key, entry.revision)),
                    None => expired.push((entry.key, entry.revision)),
                }
            }
            if count < PAGE {
                break;
            }
        }
        report.keys = expired.len();
        current.sort_unstable();
        let current = current.iter();
        let current = current.map(|(_, key, revision)| (space_of_key(key), (key, *revision), 0));
        let dropped = retention::excess(current, self.settings.keys_max, u64::MAX);
        if !dropped.is_empty() {
            let surplus = dropped.len();
            report.keys_dropped = surplus;
            metrics::counter!("hearth_idempotency_keys_dropped_total").increment(surplus as u64);
            tracing::warn!(
                surplus,
                "idempotency keys removed within executions.key_window: there are more than executions.keys_max"
            );
            expired.extend(
                dropped
                    .into_iter()
                    .map(|(key, revision)| (key.clone(), revision)),
            );
        }
        for batch in expired.chunks(DELETIONS_PER_TRANSACTION) {
            let preconditions = batch.iter().map(|(key, revision)| {
                let at = Precondition::At(*revision);
                (key.clone(), at)
            });
            let writes = batch.iter().map(|(key, _)| Write::Delete(key.clone()));
            let transaction = Transaction {
                preconditions: preconditions.collect(),
                writes: writes.collect(),
            };
            // If one key was reused concurrently, its batch is left for the next sweep.
            is_done(self.store.commit(transaction).await)?;
        }
        Ok(())
    }

    async fn sweep_cancellations(&self, now: u64) -> Result<(), StoreError> {
        let listing = self.store.list(CANCELLED).await?;
        let oldest_ms = now.saturating_sub(duration_ms(CANCELLATION_AGE_MAX));
        let old = listing.entries.into_iter().filter(|entry| {
            let text = std::str::from_utf8(&entry.value).ok();
            let at_ms = text.and_then(|text| text.parse::<u64>().ok());
            at_ms.unwrap_or_default() < oldest_ms
        });
        let old: Vec<_> = old.map(|entry| Write::Delete(entry.key)).collect();
        for batch in old.chunks(DELETIONS_PER_TRANSACTION) {
            self.store.commit(deletion(batch.to_vec())).await?;
        }
        Ok(())
    }
}

/// The space in the store key of an idempotency key.
fn space_of_key(key: &str) -> Option<&str> {
    key.strip_prefix(KEYS)?.split('/').next()
}

fn deletion(writes: Vec<Write>) -> Transaction {
    Transaction {
        preconditions: Vec::new(),
        writes,
    }
}

/// Whether a write succeeded; `false` after a concurrent change.
fn is_done(written: Result<Revision, StoreError>) -> Result<bool, StoreError> {
    match written {
        Ok(_) => Ok(true),
        Err(StoreError::Precondition { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}
