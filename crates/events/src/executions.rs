//! Asynchronous invocations: their records in the config store, which every node can read and change.
//!
//! Conflicts between nodes are resolved by the store: a record is changed only at the revision that was read, so an execution
//! ends once, and an idempotency key names one execution. These records are not part of the registry. Their keys:
//! `executions/<space>/<name>`, where a later execution has a smaller name, so that the newest are read first;
//! `results/<space>/<id>`, the function's result; `idempotency/<space>/<function>/<hash>`, the execution of an idempotency key;
//! `cancelled/<id>`, which every node watches to cancel its runs; and those of `payloads.rs`. See docs/adr/0023.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use config::settings::ExecutionsSettings;
use config::store::retry::{Contended, OUTAGE_BACKOFF};
use config::store::{Entry, Error as StoreError, GroupCommit, Precondition, Transaction, Write};
use config::{Revision, Store, retry_on_conflict};
use parking_lot::Mutex;
use protocol::execution::Status;
use protocol::{
    Component, Effect, ErrorCode, Execution, ExecutionId, Failure, FunctionId, Space, api,
};
use serde::{Deserialize, Serialize};
use support::clock::now_ms;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

mod accept;
pub(crate) mod deliver;
mod maintenance;
mod notification;
mod payloads;
mod recent;
mod retry;
mod run;
mod submit;
mod sweep;
mod synchronous;
#[cfg(test)]
mod tests;

pub use accept::{Accepted, Claim, IdempotencyKey, NewExecution};
pub use notification::{CompletionNotifier, PendingNotification};
pub use retry::retry;
pub use run::{BeginOutcome, EndOutcome, Run};
pub use submit::{Options, Start, submit};
pub use synchronous::SynchronousRunEnd;

const EXECUTIONS: &str = "executions/";
const RESULTS: &str = "results/";
const KEYS: &str = "idempotency/";
const CANCELLED: &str = "cancelled/";

/// Records per page read from the store.
const PAGE: usize = 200;

/// Records that one list request reads at most, whether they match the filter or not.
const SCANNED_RECORDS_MAX: usize = 5_000;

/// Asynchronous invocations; cheap to clone.
#[derive(Debug, Clone)]
pub struct Executions {
    store: Arc<dyn Store>,
    /// All changes of single executions share commits.
    commits: GroupCommit,
    recent: Arc<recent::RecentRecords>,
    settings: ExecutionsSettings,
    node_name: Arc<str>,
    running: Arc<Mutex<LocalRuns>>,
    /// The bytes of payloads that this node has stored since it last removed those beyond the limits.
    untrimmed_bytes: Arc<AtomicU64>,
}

/// The executions that run on this node, so that they can be cancelled.
#[derive(Debug, Default)]
struct LocalRuns {
    next: u64,
    runs: HashMap<u64, (ExecutionId, CancellationToken)>,
    /// Executions that did not start, although the store may have recorded that they did, and since when.
    unstarted: HashMap<ExecutionId, u64>,
}

/// The stored record of an execution.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Record {
    #[serde(flatten)]
    execution: Execution,
    /// Grows each time the execution is queued; queued deliveries with an earlier claim are void.
    claim: u32,
    /// The attempts that count towards its limit. Earlier versions count them only in the queue.
    #[serde(default)]
    attempts_used: u32,
    /// It must have begun by then, or, if its caller waits, have ended; in milliseconds since 1970.
    expires_at_ms: u64,
    /// Whether it is a synchronous run, which is in no queue.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_waited_for: bool,
    /// The store key of its idempotency key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// Whether it has ended, and its notifications are pending.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_untold: bool,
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

/// Selects the executions of a list.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    /// Of this function only.
    pub function_id: Option<FunctionId>,
    /// With this status only.
    pub status: Option<Status>,
    /// Accepted at this moment or later, in milliseconds since 1970.
    pub since_ms: Option<u64>,
}

/// Why an execution was not accepted, read or changed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The space has no such execution, or its record has expired.
    #[error("execution {id} is not known in space {space}")]
    NotFound {
        /// The space.
        space: Space,
        /// The execution.
        id: ExecutionId,
    },
    /// It has already ended otherwise.
    #[error("execution {id} is {status} already")]
    Ended {
        /// The execution.
        id: ExecutionId,
        /// Its final status.
        status: Status,
    },
    /// It cannot be run again.
    #[error("execution {id} cannot be retried: {why}")]
    NotRetryable {
        /// The execution.
        id: ExecutionId,
        /// The reason.
        why: String,
    },
    /// The key was used with another payload.
    #[error(
        "Idempotency-Key: it was sent with another payload before, for execution {0}; another payload needs another key"
    )]
    KeyReused(ExecutionId),
    /// Concurrent changes of the same record exhausted the retries.
    #[error(transparent)]
    Contended(#[from] Contended),
    /// It was queued, but meanwhile another node considered it lost.
    #[error("queueing execution {0} timed out")]
    GivenUp(ExecutionId),
    /// It cannot run, or the queue does not accept it.
    #[error(transparent)]
    Failed(#[from] Failure),
    /// The store did not respond, or refused.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Error {
    /// The error's code.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::NotFound { .. } => ErrorCode::NotFound,
            Self::Ended { .. } | Self::NotRetryable { .. } => ErrorCode::Conflict,
            Self::KeyReused(_) => ErrorCode::InvalidRequest,
            Self::Contended(_) | Self::GivenUp(_) => ErrorCode::Overloaded,
            Self::Failed(failure) => failure.code,
            Self::Store(error) => error.code(),
        }
    }

    /// Whether something may have been changed.
    pub fn effect(&self) -> Effect {
        match self {
            Self::Failed(failure) => failure.effect,
            Self::Store(error) => error.effect(),
            Self::NotFound { .. }
            | Self::Ended { .. }
            | Self::NotRetryable { .. }
            | Self::KeyReused(_)
            | Self::Contended(_)
            | Self::GivenUp(_) => Effect::Refused,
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
    /// Gives a node access to the executions. The metrics recorder must be installed before.
    pub fn new(store: Arc<dyn Store>, settings: ExecutionsSettings, node_name: Arc<str>) -> Self {
        Self {
            commits: GroupCommit::new(Arc::clone(&store)),
            recent: Arc::default(),
            untrimmed_bytes: Arc::default(),
            store,
            settings,
            node_name,
            running: Arc::default(),
        }
    }

    /// The store of the executions.
    pub(crate) fn store(&self) -> &dyn Store {
        self.store.as_ref()
    }

    /// The settings for executions.
    pub fn settings(&self) -> &ExecutionsSettings {
        &self.settings
    }

    /// Reads an execution and its function's result.
    ///
    /// # Errors
    /// [`Error::NotFound`], or the store's.
    pub async fn get(
        &self,
        space: &Space,
        id: ExecutionId,
    ) -> Result<(Execution, Option<api::ExecutionResult>), Error> {
        let stored = self.read(space, id).await?;
        let execution = stored.ok_or_else(|| not_found(space, id))?.record.execution;
        if !matches!(execution.status, Status::Succeeded | Status::Failed) {
            return Ok((execution, None));
        }
        let result = self.store.get(&result_key(space, id)).await?;
        let result = result.and_then(|entry| serde_json::from_slice(&entry.value).ok());
        Ok((execution, result))
    }

    /// Reads a page of up to `max` executions of a space, newest first, starting after `after`; also returns `after` for the next
    /// page. A page with fewer executions need not be the last one if few match the filter.
    ///
    /// # Errors
    /// The store's.
    pub async fn list(
        &self,
        space: &Space,
        filter: &Filter,
        after: Option<ExecutionId>,
        max: usize,
    ) -> Result<api::Executions, Error> {
        let prefix = format!("{EXECUTIONS}{space}/");
        let mut after = after.map(|id| execution_key(space, id));
        let (mut executions, mut scanned) = (Vec::new(), 0);
        loop {
            let entries = self
                .store
                .list_page(&prefix, after.as_deref(), PAGE)
                .await?;
            let is_last = entries.len() < PAGE;
            scanned += entries.len();
            after = entries.last().map(|entry| entry.key.clone());
            for entry in &entries {
                let Some(Record { execution, .. }) = parse(entry) else {
                    continue;
                };
                if filter
                    .since_ms
                    .is_some_and(|since| execution.accepted_at_ms < since)
                {
                    return Ok(page(executions, None));
                }
                let id = execution.id;
                if filter.accepts(&execution) {
                    executions.push(execution);
                }
                if executions.len() == max {
                    return Ok(page(executions, Some(id)));
                }
            }
            if is_last {
                return Ok(page(executions, None));
            }
            if scanned >= SCANNED_RECORDS_MAX {
                // By its key, since the last record may be one that cannot be read.
                let last = entries.last().and_then(|entry| execution_id(&entry.key));
                return Ok(page(executions, last));
            }
        }
    }

    /// Cancels an execution on any node. Returns its record, also if it was already cancelled, and the pending notification, if
    /// any.
    ///
    /// # Errors
    /// [`Error::NotFound`], [`Error::Ended`] if it ended otherwise, or the store's.
    pub async fn cancel(
        &self,
        space: &Space,
        id: ExecutionId,
    ) -> Result<(Execution, Option<PendingNotification>), Error> {
        let now = now_ms();
        let changed = self.change(space, id, Duration::ZERO, |record| {
            let execution = &mut record.execution;
            if execution.status.is_end() {
                return None;
            }
            end(execution, Status::Cancelled, now);
            record.is_untold = execution.callback.is_some();
            let mark = Write::Put(cancelled_key(id), Bytes::from(now.to_string()));
            Some(vec![mark])
        });
        let (record, is_written) = changed.await?.ok_or_else(|| not_found(space, id))?;
        let notification = record.pending_notification();
        let execution = record.execution;
        if execution.status != Status::Cancelled {
            let status = execution.status;
            return Err(Error::Ended { id, status });
        }
        if is_written {
            count(Status::Cancelled);
            // Cancels a run on this node without waiting for the watch.
            self.running.lock().cancel(id);
        }
        Ok((execution, notification))
    }

    async fn read(
        &self,
        space: &Space,
        id: ExecutionId,
    ) -> Result<Option<VersionedRecord>, StoreError> {
        let entry = self.store.get(&execution_key(space, id)).await?;
        let stored = entry.and_then(|entry| {
            let record = parse(&entry)?;
            let revision = entry.revision;
            Some(VersionedRecord { record, revision })
        });
        Ok(stored)
    }

    /// Changes a record by `decide`, which returns further writes, or `None` to leave the record as it is; repeats this after
    /// concurrent changes. Returns the current record and whether it was changed, or `None` if there is no record. Retries for
    /// `retry_for` while the store is unreachable; a write that took effect although its answer was lost counts as the change.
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

    /// Changes the record as this node last saw it, which saves a read. Reads it if it has changed since, or if `decide` leaves it as
    /// it is: that may be for an outdated reason.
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

    /// Writes a changed record if the store still has it at its revision. Adds it to `unconfirmed` if the store gives no answer.
    async fn write(
        &self,
        changed: VersionedRecord,
        mut writes: Vec<Write>,
        unconfirmed: &mut Vec<Bytes>,
    ) -> Result<VersionedRecord, StoreError> {
        let VersionedRecord { record, revision } = changed;
        let key = execution_key(&record.execution.space, record.execution.id);
        let value = record.write();
        writes.push(Write::Put(key.clone(), value.clone()));
        let transaction = Transaction {
            preconditions: vec![(key, Precondition::At(revision))],
            writes,
        };
        let committed = self.commits.commit(transaction).await;
        if matches!(committed, Err(StoreError::Unavailable { .. })) {
            unconfirmed.push(value);
        }
        let revision = committed?;
        Ok(VersionedRecord { record, revision })
    }
}

impl Filter {
    fn accepts(&self, execution: &Execution) -> bool {
        let Self {
            function_id,
            status,
            ..
        } = self;
        function_id
            .as_ref()
            .is_none_or(|id| *id == execution.function_id)
            && status.is_none_or(|status| status == execution.status)
    }
}

impl Record {
    fn write(&self) -> Bytes {
        protocol::stored::rewrite(&self.stored, self).into()
    }
}

impl LocalRuns {
    fn cancel(&self, id: ExecutionId) {
        let runs = self.runs.values();
        for (_, token) in runs.filter(|(running, _)| *running == id) {
            token.cancel();
        }
    }
}

/// Parses the record in an entry of the store; one in the format of a later version is logged and skipped.
fn parse(entry: &Entry) -> Option<Record> {
    match serde_json::from_slice(&entry.value) {
        Ok(record) => Some(Record {
            stored: entry.value.clone(),
            ..record
        }),
        Err(error) => {
            tracing::warn!(key = entry.key, %error, "malformed execution record");
            None
        }
    }
}

fn end(execution: &mut Execution, status: Status, now: u64) {
    execution.status = status;
    execution.ended_at_ms = Some(now);
    if let Some(last) = execution.attempts.last_mut() {
        last.ended_at_ms.get_or_insert(now);
    }
}

fn page(executions: Vec<Execution>, next: Option<ExecutionId>) -> api::Executions {
    api::Executions { executions, next }
}

fn not_found(space: &Space, id: ExecutionId) -> Error {
    let space = space.clone();
    Error::NotFound { space, id }
}

/// Counts an execution that has entered a status.
fn count(status: Status) {
    metrics::counter!("hearth_executions_total", "status" => status.as_str()).increment(1);
}

/// The smaller the key, the later the execution was accepted.
fn execution_key(space: &Space, id: ExecutionId) -> String {
    format!("{EXECUTIONS}{space}/{:032x}", !id.as_u128())
}

/// The id in a key that [`execution_key`] made.
fn execution_id(key: &str) -> Option<ExecutionId> {
    let (_, number) = key.rsplit_once('/')?;
    let id = !u128::from_str_radix(number, 16).ok()?;
    uuid::Uuid::from_u128(id).to_string().parse().ok()
}

fn result_key(space: &Space, id: ExecutionId) -> String {
    format!("{RESULTS}{space}/{id}")
}

fn cancelled_key(id: ExecutionId) -> String {
    format!("{CANCELLED}{id}")
}
