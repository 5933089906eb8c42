//! Asynchronous invocations (jobs), and their records in the config store. See ADR 0023.
//!
//! Any node can read and update a record. Updates use compare-and-swap on the revision, so an execution finishes only
//! once, and an idempotency key maps to one execution. The records are not part of the registry. Their keys are:
//!
//! - `executions/<space>/<name>`: the record. Names sort newest first.
//! - `results/<space>/<id>`: the function's result.
//! - `idempotency/<space>/<function>/<hash>`: the execution for an idempotency key.
//!
//! Large payloads and results are in the blob store (`blobs.rs`). `backoff.rs`, `cancel.rs`, `delayed.rs`, `index.rs` and `payloads.rs` describe further keys.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use blob_store::{BlobState, JobBlob};
use bytes::Bytes;
use config::settings::ExecutionsSettings;
use parking_lot::Mutex;
use protocol::execution::Status;
use protocol::{Component, Effect, ErrorCode, Execution, ExecutionId, Failure, Space, api};
use queue::{DeliveryId, Queue};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use store::retry::{ContentionError, OUTAGE_BACKOFF};
use store::{
    Entry, Error as StoreError, GroupCommit, GroupRead, Precondition, Revision, Store, Transaction,
    Write, retry_on_conflict,
};
use support::clock::now_ms;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::content::InputExcerpt;
use crate::groups::{self, Groups, Member};
use crate::key_retention::{self, KeyQuota};
use crate::node::Node;
use crate::parked::{DELAYED_AREA, ParkedUsage};

mod accept;
mod atomic_enqueue;
mod backoff;
mod batch;
mod blob_sweep;
mod blobs;
mod cancel;
mod completions;
mod contents;
mod context;
pub(crate) mod conversion;
mod delayed;
mod deleted;
mod grouped;
mod index;
mod list;
mod maintenance;
mod notification;
mod payloads;
mod progress;
mod recent;
mod rejoin;
mod retry;
mod run;
mod submit;
mod sweep;
mod synchronous;
#[cfg(test)]
mod tests;
mod timers;

pub use accept::{Accepted, EnqueueClaim, IdempotencyKey, NewExecution};
pub use batch::{TOGETHER_MAX, submit_together};
pub use blobs::BlobStorage;
pub(crate) use blobs::{INLINE_BYTES_MAX, blob_of, payload_bytes};
pub(crate) use cancel::removal_mark;
pub use completions::{Completions, Waiter};
pub use context::JobContext;
pub use list::Filter;
pub use maintenance::{Capacity, Usage};
pub use notification::{CompletionNotifier, PendingNotification};
pub use progress::ProgressReport;
pub use retry::retry;
pub use run::{BeginOutcome, EndOutcome, Run, Success};
pub(crate) use submit::QueuedInvocation;
pub use submit::{Options, QualifiedRequest, StartTime, check, submit};
pub use synchronous::SynchronousRunEnd;
use timers::DelayTimers;

const EXECUTIONS: &str = "executions/";
const RESULTS: &str = "results/";
const KEYS: &str = key_retention::OF_EXECUTIONS.prefix;
const CANCELLED: &str = "cancelled/";

/// What a finished execution takes in the store besides its record and result: three keys, and etcd's overhead.
const OVERHEAD_BYTES: usize = 400;

/// Records per page read from the store.
const PAGE: usize = 200;

/// A node's handle to the execution records. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Executions {
    store: Arc<dyn Store>,
    /// Batches concurrent updates into shared commits.
    commits: GroupCommit,
    /// Batches the concurrent reads of clients into shared requests.
    reads: Arc<GroupRead>,
    recent: Arc<recent::RecentRecords>,
    settings: ExecutionsSettings,
    node_name: Arc<str>,
    running: Arc<Mutex<LocalRuns>>,
    failed_usage: Arc<ParkedUsage>,
    key_quota: Arc<KeyQuota>,
    delayed_usage: Arc<ParkedUsage>,
    groups: Arc<Groups>,
    deletions: Arc<deleted::DeletionTimes>,
    /// Notified when this node has stored a timer that is due soon.
    timer_stored: Arc<Notify>,
    blobs: Option<Arc<BlobStorage>>,
    /// Set by [`JobContext`], together with `queue`.
    node: Option<Arc<dyn Node>>,
    queue: Option<Arc<dyn Queue>>,
}

/// The executions that run on this node, so that they can be cancelled.
#[derive(Debug, Default)]
struct LocalRuns {
    next: u64,
    runs: HashMap<u64, (ExecutionId, CancellationToken)>,
    /// Executions whose start may be recorded although they never ran, with the time of that write.
    unstarted: HashMap<ExecutionId, u64>,
}

/// The stored record of an execution.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Record {
    #[serde(flatten)]
    execution: Execution,
    /// Incremented each time the execution is queued. Deliveries with an older token are skipped.
    #[serde(rename = "claim")]
    fencing_token: u32,
    /// The attempts that count towards its limit. Earlier versions count them only in the queue.
    #[serde(default)]
    attempts_used: u32,
    /// The deadline to start or, for a synchronous run, to finish. In milliseconds since the Unix epoch.
    expires_at_ms: u64,
    /// A synchronous run is never queued.
    #[serde(
        rename = "is_waited_for",
        default,
        skip_serializing_if = "std::ops::Not::not"
    )]
    is_synchronous: bool,
    /// The store key of its idempotency key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// Whether the execution has finished, but its notifications are not queued yet.
    #[serde(
        rename = "is_untold",
        default,
        skip_serializing_if = "std::ops::Not::not"
    )]
    has_pending_notifications: bool,
    /// The size of the delivery while it is parked in the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    parked_bytes: Option<usize>,
    /// The execution's group membership, until it finishes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    member: Option<Box<Member>>,
    /// The name of the workflow that this job becomes once its group admits it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    workflow_name: Option<String>,
    /// The attempts that the job had made when it last moved from a queue to its group. They do not show that its
    /// current delivery exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    attempts_before_turn: Option<u32>,
    /// Stored after the first failed attempt, until the execution finishes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    input: Option<Box<InputExcerpt>>,
    /// The size of the stored result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    result_bytes: Option<usize>,
    /// The blob to which the delivery refers, while the job can still run or be retried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    payload_blob: Option<Box<JobBlob>>,
    /// The whole result, if the stored one is truncated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    result_blob: Option<Box<JobBlob>>,
    /// The last progress that any attempt has reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    progress: Option<Box<progress::StoredProgress>>,
    /// Whether the record was read from `delayed/`. The first update moves it to `executions/`.
    #[serde(skip)]
    is_delayed: bool,
    /// The record as it was read; empty for a new one.
    #[serde(skip)]
    stored: Bytes,
}

/// A record and the revision it was read at.
#[derive(Debug, Clone)]
struct VersionedRecord {
    record: Record,
    revision: Revision,
}

/// Why an execution was not accepted, read or changed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The space has no such execution, or its record has expired.
    #[error("execution {id} is not known in space {space}")]
    NotFound { space: Space, id: ExecutionId },
    /// The execution has already finished with a different status.
    #[error("execution {id} is {status} already")]
    Ended { id: ExecutionId, status: Status },
    /// The execution cannot be retried.
    #[error("execution {id} cannot be retried: {why}")]
    NotRetryable { id: ExecutionId, why: String },
    /// Only a failed or expired job can be deleted.
    #[error("execution {id} cannot be deleted: {why}")]
    NotDeletable { id: ExecutionId, why: String },
    /// The key was used with another payload.
    #[error(
        "Idempotency-Key: this key was already used with a different payload, for execution {0}; use a new key for a new payload"
    )]
    KeyReused(ExecutionId),
    /// Concurrent changes of the same record exhausted the retries.
    #[error(transparent)]
    Contended(#[from] ContentionError),
    /// The execution was queued, but another node had already considered it abandoned.
    #[error("queueing execution {0} timed out")]
    GivenUp(ExecutionId),
    /// The execution cannot run, or the queue rejected it.
    #[error(transparent)]
    Failed(#[from] Failure),
    /// The store was unavailable, or rejected the request.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Error {
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::NotFound { .. } => ErrorCode::NotFound,
            Self::Ended { .. } | Self::NotRetryable { .. } | Self::NotDeletable { .. } => {
                ErrorCode::Conflict
            }
            Self::KeyReused(_) => ErrorCode::InvalidRequest,
            Self::Contended(_) | Self::GivenUp(_) => ErrorCode::Overloaded,
            Self::Failed(failure) => failure.code,
            Self::Store(error) => error.code(),
        }
    }

    /// Whether the failed operation may have taken effect.
    pub fn effect(&self) -> Effect {
        match self {
            Self::Failed(failure) => failure.effect,
            Self::Store(error) => error.effect(),
            Self::NotFound { .. }
            | Self::Ended { .. }
            | Self::NotRetryable { .. }
            | Self::NotDeletable { .. }
            | Self::KeyReused(_)
            | Self::Contended(_)
            | Self::GivenUp(_) => Effect::Refused,
        }
    }
}

impl From<groups::Error> for Error {
    fn from(error: groups::Error) -> Self {
        match error {
            groups::Error::Contended(error) => Self::Contended(error),
            groups::Error::Failed(failure) => Self::Failed(failure),
            groups::Error::Store(error) => Self::Store(error),
        }
    }
}

impl From<&Error> for Failure {
    fn from(error: &Error) -> Self {
        let component = match error {
            Error::Failed(failure) => return failure.clone(),
            Error::Store(_) | Error::Contended(_) | Error::GivenUp(_) => Component::Store,
            _ => Component::Gateway,
        };
        Self::new(error.code(), component, error.effect(), error.to_string())
    }
}

impl Executions {
    /// Creates a node's handle. Install the metrics recorder first.
    pub fn new(store: Arc<dyn Store>, settings: ExecutionsSettings, node_name: Arc<str>) -> Self {
        let commits = GroupCommit::new(Arc::clone(&store));
        let grouped_bytes_max = settings.grouped_bytes_max.as_u64();
        let groups = Groups::new(Arc::clone(&store), commits.clone(), grouped_bytes_max);
        Self {
            commits,
            reads: Arc::new(GroupRead::new(Arc::clone(&store))),
            groups: Arc::new(groups),
            deletions: Arc::default(),
            recent: Arc::default(),
            failed_usage: Arc::new(ParkedUsage::new(Arc::clone(&store), payloads::FAILED_AREA)),
            key_quota: Arc::new(KeyQuota::new(Arc::clone(&store), settings.keys_max)),
            delayed_usage: Arc::new(ParkedUsage::new(Arc::clone(&store), DELAYED_AREA)),
            timer_stored: Arc::default(),
            blobs: None,
            node: None,
            queue: None,
            store,
            settings,
            node_name,
            running: Arc::default(),
        }
    }

    /// Enables large payloads and results.
    #[must_use]
    pub fn with_blobs(self, storage: BlobStorage) -> Self {
        Self {
            blobs: Some(Arc::new(storage)),
            ..self
        }
    }

    /// Adds the node, which knows the paused functions, and its queue, from which cancelled executions are removed.
    fn attach(self, node: Arc<dyn Node>, queue: Arc<dyn Queue>) -> Self {
        Self {
            node: Some(node),
            queue: Some(queue),
            ..self
        }
    }

    pub(crate) fn store(&self) -> &dyn Store {
        self.store.as_ref()
    }

    pub(crate) fn node_name(&self) -> &str {
        &self.node_name
    }

    pub(crate) fn key_quota(&self) -> &KeyQuota {
        &self.key_quota
    }

    pub fn settings(&self) -> &ExecutionsSettings {
        &self.settings
    }

    /// Reads an execution and its result.
    ///
    /// # Errors
    /// Returns [`Error::NotFound`] or [`Error::Store`].
    pub async fn get(
        &self,
        space: &Space,
        id: ExecutionId,
    ) -> Result<(Execution, Option<api::ExecutionResult>), Error> {
        let detail = self.detail(space, id).await?;
        Ok((detail.execution, detail.result))
    }

    /// Describes an execution for the API, without its payload.
    ///
    /// # Errors
    /// Returns [`Error::NotFound`] or [`Error::Store`].
    pub async fn detail(
        &self,
        space: &Space,
        id: ExecutionId,
    ) -> Result<api::ExecutionDetail, Error> {
        let record = match self.reads.get(&execution_key(space, id)).await? {
            Some(entry) => Some(parse(&entry)?),
            None => self.read(space, id).await?.map(|stored| stored.record),
        };
        let Record {
            execution,
            progress,
            ..
        } = record.ok_or_else(|| not_found(space, id))?;
        let mut result = None;
        if matches!(execution.status, Status::Succeeded | Status::Failed) {
            let stored = self.reads.get(&result_key(space, id)).await?;
            result = stored.and_then(|entry| entry.decode().ok());
        }
        let function_id = &execution.function_id;
        let logs = format!("/v1/spaces/{space}/functions/{function_id}/logs?invocation={id}");
        Ok(api::ExecutionDetail {
            execution,
            result,
            payload: None,
            progress_at_ms: progress.as_ref().map(|progress| progress.at_ms),
            progress: progress.and_then(|progress| RawValue::from_string(progress.json).ok()),
            logs,
        })
    }

    async fn read(
        &self,
        space: &Space,
        id: ExecutionId,
    ) -> Result<Option<VersionedRecord>, StoreError> {
        let key = execution_key(space, id);
        let mut entry = self.store.get(&key).await?;
        if entry.is_none() {
            entry = self.store.get(&delayed::record_key(space, id)).await?;
        }
        if entry.is_none() {
            // A delayed record may have moved between the two reads.
            entry = self.store.get(&key).await?;
        }
        let Some(entry) = entry else {
            return Ok(None);
        };
        let record = parse(&entry)?;
        let revision = entry.revision;
        Ok(Some(VersionedRecord { record, revision }))
    }

    /// Like [`Executions::read`], but returns `None` for a damaged record. The caller must then leave its data alone.
    async fn read_intact(
        &self,
        space: &Space,
        id: ExecutionId,
    ) -> Result<Option<VersionedRecord>, StoreError> {
        match self.read(space, id).await {
            Err(StoreError::Damaged { .. }) => Ok(None),
            read => read,
        }
    }

    /// Updates a record with `decide`, retrying on conflicts. `decide` returns additional writes, or `None` to leave
    /// the record unchanged.
    ///
    /// Returns the current record and whether it was changed, or `None` if it does not exist. While the store is
    /// unavailable, retries for `retry_for`. A write that took effect despite a lost response counts as the change.
    async fn change(
        &self,
        space: &Space,
        id: ExecutionId,
        retry_for: Duration,
        mut decide: impl FnMut(&mut Record) -> Option<Vec<Write>>,
    ) -> Result<Option<(Record, bool)>, Error> {
        let until = Instant::now() + retry_for;
        let mut outage_backoff = OUTAGE_BACKOFF;
        let mut unconfirmed = Vec::new();
        retry_on_conflict!(format!("execution {id}"), {
            loop {
                let changed = self.change_once(space, id, &mut decide, &mut unconfirmed);
                match changed.await {
                    Ok(changed) => return Ok(changed),
                    Err(StoreError::Precondition { .. }) => break,
                    Err(error @ StoreError::Unavailable { .. }) => {
                        let retry_at = Instant::now() + outage_backoff.next_pause();
                        if retry_at >= until {
                            return Err(error.into());
                        }
                        tokio::time::sleep_until(retry_at).await;
                    }
                    Err(error) => return Err(error.into()),
                }
            }
        })
    }

    /// Tries the update on the cached record first, to save a read. Falls back to the store after a conflict, or if
    /// `decide` declines, since it may have seen stale data.
    async fn change_once(
        &self,
        space: &Space,
        id: ExecutionId,
        decide: &mut impl FnMut(&mut Record) -> Option<Vec<Write>>,
        unconfirmed: &mut Vec<Bytes>,
    ) -> Result<Option<(Record, bool)>, StoreError> {
        let slot = self.recent.slot(id);
        let mut recent = slot.lock().await;
        if let Some(mut known) = recent
            .take()
            .filter(|known| known.record.execution.space == *space)
            && let Some(more) = decide(&mut known.record)
        {
            match self.write(known, more, unconfirmed).await {
                Ok(written) => return Ok(Some((self.recent.keep(&mut recent, written), true))),
                Err(StoreError::Precondition { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        let Some(mut read) = self.read(space, id).await? else {
            return Ok(None);
        };
        if unconfirmed.contains(&read.record.stored) {
            return Ok(Some((self.recent.keep(&mut recent, read), true)));
        }
        let (current, is_changed) = match decide(&mut read.record) {
            Some(more) => (self.write(read, more, unconfirmed).await?, true),
            None => (read, false),
        };
        Ok(Some((self.recent.keep(&mut recent, current), is_changed)))
    }

    /// Writes a record if its revision is unchanged, and updates its index, parked delivery and group in the same
    /// transaction. Adds the record to `unconfirmed` if the store does not respond.
    async fn write(
        &self,
        changed: VersionedRecord,
        mut writes: Vec<Write>,
        unconfirmed: &mut Vec<Bytes>,
    ) -> Result<VersionedRecord, StoreError> {
        let VersionedRecord {
            mut record,
            revision,
        } = changed;
        record.input.take_if(|_| record.execution.status.is_end());
        // A failed job keeps its payload for a retry.
        let status = record.execution.status;
        if matches!(status, Status::Succeeded | Status::Cancelled)
            && !record.has_pending_notifications
        {
            writes.extend(record.release_payload_blob());
        }
        let space = &record.execution.space;
        let id = record.execution.id;
        let key = execution_key(space, id);
        let read_key = if record.is_delayed {
            delayed::record_key(space, id)
        } else {
            key.clone()
        };
        writes.extend(index::writes(&record));
        if std::mem::take(&mut record.is_delayed) {
            writes.push(Write::Delete(read_key.clone()));
        }
        if !record.is_unstarted() {
            writes.extend(record.unpark());
        }
        let has_ended = record.execution.status.is_end();
        let leaving = record.member.take_if(|_| has_ended);
        let leaving = leaving.map(|member| (member.leave(&mut writes), member));
        let value = record.write();
        writes.push(Write::Put(key, value.clone()));
        let transaction = Transaction {
            preconditions: vec![(read_key, Precondition::At(revision))],
            writes,
        };
        let committed = match leaving {
            Some((wakeup, member)) => {
                Box::pin(self.commit_leave(&member, status, transaction, wakeup)).await
            }
            None => self.commits.commit(transaction).await,
        };
        if matches!(committed, Err(StoreError::Unavailable { .. })) {
            unconfirmed.push(value);
        }
        let revision = committed?;
        Ok(VersionedRecord { record, revision })
    }
}

impl Record {
    fn write(&self) -> Bytes {
        // One allocation for the usual record, and no spare capacity in what the embedded store keeps.
        let mut json = Vec::with_capacity(1024);
        serde_json::to_writer(&mut json, self).expect("a record can be serialized");
        if !self.stored.is_empty() {
            json = protocol::stored::keep_unknown::<Self>(&self.stored, json);
        }
        Bytes::copy_from_slice(&json)
    }

    /// The writes that delete a finished execution with its result, and release its blobs.
    fn into_deletions(self) -> Vec<Write> {
        let execution = &self.execution;
        let mut writes = vec![
            Write::Delete(execution_key(&execution.space, execution.id)),
            Write::Delete(result_key(&execution.space, execution.id)),
        ];
        if let Some(ended_at_ms) = execution.ended_at_ms {
            writes.push(index::IndexEntry::of(&self, ended_at_ms).delete(index::ENDS));
        }
        for blob in [self.payload_blob, self.result_blob].into_iter().flatten() {
            writes.push(blob.set_state(BlobState::Released));
        }
        writes
    }

    /// What a finished execution counts towards `executions.keep_bytes_max`, if its record has this size.
    fn retained_bytes(&self, record_bytes: usize) -> u64 {
        (record_bytes + self.result_bytes.unwrap_or(0) + OVERHEAD_BYTES) as u64
    }
}

impl LocalRuns {
    /// Returns whether this node holds a delivery of the execution.
    fn cancel(&self, id: ExecutionId) -> bool {
        let mut is_here = false;
        for (_, token) in self.runs.values().filter(|(running, _)| *running == id) {
            token.cancel();
            is_here = true;
        }
        is_here
    }
}

fn parse(entry: &Entry) -> Result<Record, StoreError> {
    Ok(Record {
        is_delayed: entry.key.starts_with(delayed::RECORDS),
        stored: entry.value.clone(),
        ..entry.decode()?
    })
}

/// Finishes an execution. Once its cancellation was requested, it cannot get another status.
fn end(execution: &mut Execution, status: Status, now: u64) {
    execution.status = if execution.is_cancelling() {
        Status::Cancelled
    } else {
        status
    };
    execution.ended_at_ms = Some(now);
    if let Some(last) = execution.attempts.last_mut() {
        last.ended_at_ms.get_or_insert(now);
    }
}

/// The failure that requeues a delivery after a conflict, so that its next lease rereads the record. It never fails the
/// execution, which another node may be running.
pub(crate) fn concurrent_change() -> Failure {
    overloaded("the execution changed during this attempt")
}

/// The failure for a write that the store cannot take now, and that is safe to repeat.
pub(crate) fn overloaded(why: impl Into<String>) -> Failure {
    Failure::new(
        ErrorCode::Overloaded,
        Component::Store,
        Effect::Refused,
        why,
    )
}

fn not_found(space: &Space, id: ExecutionId) -> Error {
    let space = space.clone();
    Error::NotFound { space, id }
}

/// Counts an execution that has entered a status.
fn count(status: Status) {
    metrics::counter!("hearth_executions_total", "status" => status.as_str()).increment(1);
}

fn execution_key(space: &Space, id: ExecutionId) -> String {
    key_under(EXECUTIONS, space, id)
}

/// Builds a key that sorts newer executions first.
fn key_under(prefix: &str, space: &Space, id: ExecutionId) -> String {
    format!("{prefix}{space}/{:032x}", !id.as_u128())
}

/// The id in a key that [`key_under`] made.
fn execution_id(key: &str) -> Option<ExecutionId> {
    let (_, number) = key.rsplit_once('/')?;
    let id = !u128::from_str_radix(number, 16).ok()?;
    uuid::Uuid::from_u128(id).to_string().parse().ok()
}

fn result_key(space: &Space, id: ExecutionId) -> String {
    format!("{RESULTS}{space}/{id}")
}

/// Derives a delivery ID from the execution and fencing token, so that any node can compute it without a read.
fn delivery_id(id: ExecutionId, fencing_token: u32) -> DeliveryId {
    DeliveryId::from_bytes((id.as_u128() ^ u128::from(fencing_token)).to_be_bytes())
}
