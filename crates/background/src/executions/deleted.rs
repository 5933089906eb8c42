//! Fails the jobs of deleted functions, so that none runs on a later function with the same name.
//!
//! Deleting a function stores a [`DeletedFunction`], which all nodes watch. While it exists, the deliveries of older
//! jobs fail. One node at a time looks for older jobs that are delayed or in backoff, and removes the record once none
//! is left.

use std::collections::{HashMap, HashSet};

use catalog::DeletedFunction;
use futures_util::future::try_join_all;
use parking_lot::RwLock;
use protocol::time::unix_ms;
use protocol::{Component, Effect, ErrorCode, ExecutionId, Failure, FunctionId, Space};
use store::{Entry, Precondition, unless_conflict};
use support::failure_log::{FailureLog, FailureSummary};
use tokio::time::Instant;

use super::{EXECUTIONS, Error, Executions, PAGE, Record, delayed, now_ms, parse};
use crate::groups::requeue;
use crate::mirror::Mirror;
use crate::parked::{DELAYED_AREA, Parked};

/// The time between two searches for the jobs of a deleted function.
const SEARCH_INTERVAL_MS: u64 = 60_000;

/// The times at which functions were deleted, for those that may have unfinished jobs. `None` until they are first read.
#[derive(Debug, Default)]
pub(super) struct DeletionTimes(RwLock<Option<TimesBySpace>>);

type TimesBySpace = HashMap<Space, HashMap<FunctionId, u64>>;

impl Executions {
    /// Fails permanently for a job that was accepted before its function was deleted.
    pub(crate) async fn check_not_deleted(
        &self,
        space: &Space,
        function_id: &FunctionId,
        id: ExecutionId,
    ) -> Result<(), Failure> {
        // After a restart, the queue can deliver before the watch has started.
        if self.deletions.0.read().is_none() {
            let listing = self.store.list(DeletedFunction::PREFIX).await;
            let listing = listing.map_err(|error| requeue(&Error::from(error)))?;
            let records = listing.entries.iter().map(Entry::decode);
            let records: Vec<DeletedFunction> = records.filter_map(Result::ok).collect();
            let mut times = self.deletions.0.write();
            times.get_or_insert_with(|| times_by_space(&records));
        }
        let times = self.deletions.0.read();
        let deleted_at_ms = times
            .as_ref()
            .and_then(|times| times.get(space)?.get(function_id));
        if deleted_at_ms.is_some_and(|at_ms| unix_ms(id.created_at()) < *at_ms) {
            return Err(failure(function_id));
        }
        Ok(())
    }

    /// Learns of deleted functions, and fails their waiting jobs. Never returns.
    pub(crate) async fn follow_deletions(&self) {
        tokio::join!(self.track_deletions(), self.clean_up_deletions());
    }

    /// Runs separately from the searches, which can take long.
    async fn track_deletions(&self) {
        let mut mirror =
            Mirror::<DeletedFunction>::start(&self.store, DeletedFunction::PREFIX).await;
        loop {
            let times = times_by_space(mirror.records().map(|(_, deleted)| deleted));
            *self.deletions.0.write() = Some(times);
            mirror.refresh().await;
        }
    }

    async fn clean_up_deletions(&self) {
        let mut mirror =
            Mirror::<DeletedFunction>::start(&self.store, DeletedFunction::PREFIX).await;
        let mut failures = FailureLog::default();
        loop {
            let mut due = HashMap::<_, Vec<_>>::new();
            for record @ (_, deleted) in mirror.records() {
                if now_ms().abs_diff(deleted.searched_at_ms) >= SEARCH_INTERVAL_MS {
                    due.entry(&deleted.space).or_default().push(record);
                }
            }
            for (space, records) in due {
                if let Err(error) = Box::pin(self.clean_up_space(space, records)).await
                    && let Some(FailureSummary { times, seconds }) = failures.record(Instant::now())
                {
                    tracing::warn!(%space, %error, times, seconds, "failing the jobs of a deleted function failed, retrying");
                }
            }
            mirror.refresh().await;
        }
    }

    /// Searches the jobs of a space once, for those of the deletions that no other node has claimed.
    async fn clean_up_space(
        &self,
        space: &Space,
        records: Vec<&(Entry, DeletedFunction)>,
    ) -> Result<(), Error> {
        let mut claimed = HashMap::new();
        let mut claims = Vec::new();
        for (entry, deleted) in records {
            let searching = DeletedFunction {
                searched_at_ms: now_ms(),
                ..deleted.clone()
            };
            let unchanged = Some(Precondition::At(entry.revision));
            let written = self.store.put(&entry.key, searching.encode(), unchanged);
            if let Some(revision) = unless_conflict(written.await)? {
                claimed.insert(&deleted.function_id, deleted.at_ms);
                claims.push((&deleted.function_id, &entry.key, revision));
            }
        }
        if claimed.is_empty() {
            return Ok(());
        }
        let unfinished = self.fail_waiting(space, &claimed).await?;
        for (function_id, key, revision) in claims {
            if !unfinished.contains(function_id) {
                let unchanged = Some(Precondition::At(revision));
                unless_conflict(self.store.delete(key, unchanged).await)?;
            }
        }
        Ok(())
    }

    /// Ends the waiting of the jobs from before these deletions. Returns the functions that had unfinished jobs.
    async fn fail_waiting(
        &self,
        space: &Space,
        deleted_at_ms: &HashMap<&FunctionId, u64>,
    ) -> Result<HashSet<FunctionId>, Error> {
        let mut unfinished = HashSet::new();
        // Delayed records come first, because they move to the other prefix.
        for prefix in [delayed::RECORDS, EXECUTIONS] {
            let prefix = format!("{prefix}{space}/");
            let mut after = None::<String>;
            loop {
                let entries = self
                    .store
                    .list_page(&prefix, after.as_deref(), 5 * PAGE)
                    .await?;
                let mut failing = Vec::new();
                for record in entries.iter().flat_map(parse) {
                    let execution = &record.execution;
                    let at_ms = deleted_at_ms.get(&execution.function_id);
                    if !execution.status.is_end()
                        && at_ms.is_some_and(|at_ms| execution.accepted_at_ms < *at_ms)
                    {
                        unfinished.insert(execution.function_id.clone());
                        failing.push(record);
                    }
                }
                // Few at a time, because each may load a large payload.
                for batch in failing.chunks(16) {
                    try_join_all(batch.iter().map(|record| self.fail_job(record))).await?;
                }
                match entries.last() {
                    Some(last) if entries.len() == 5 * PAGE => after = Some(last.key.clone()),
                    _ => break,
                }
            }
        }
        Ok(unfinished)
    }

    /// Fails a delayed job, and ends a backoff. Any other job fails when it is delivered, which keeps its payload.
    async fn fail_job(&self, record: &Record) -> Result<(), Error> {
        let execution = &record.execution;
        let space = &execution.space;
        let id = execution.id;
        let Some(bytes) = record.parked_bytes else {
            if execution.is_in_backoff() {
                self.end_backoff(space, id).await?;
            }
            return Ok(());
        };
        let token = record.fencing_token;
        let parked = Parked::new(DELAYED_AREA, (space, &execution.function_id), id, bytes);
        if let Some(delivery) = parked.load(self.store()).await? {
            self.store_payload(space, id, token, &delivery.event)
                .await?;
        }
        // The sweep sends the notifications.
        let failure = failure(&execution.function_id);
        self.give_up(space, id, token, &failure, false).await?;
        Ok(())
    }
}

fn times_by_space<'a>(records: impl IntoIterator<Item = &'a DeletedFunction>) -> TimesBySpace {
    let mut times = TimesBySpace::new();
    for deleted in records {
        let of_space = times.entry(deleted.space.clone()).or_default();
        of_space.insert(deleted.function_id.clone(), deleted.at_ms);
    }
    times
}

fn failure(function_id: &FunctionId) -> Failure {
    let why = format!("function {function_id} was deleted while this job was waiting");
    let code = ErrorCode::FunctionNotFound;
    Failure {
        is_last: true,
        ..Failure::new(code, Component::Queue, Effect::Refused, why)
    }
}
