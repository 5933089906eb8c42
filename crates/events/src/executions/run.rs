//! Records the attempts and the end of an execution on the node that runs it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use config::store::Write;
use parking_lot::Mutex;
use protocol::execution::{Attempt, Status, Trouble};
use protocol::invocation::StartKind;
use protocol::{ErrorCode, ExecutionId, Failure, Phases, Space, Version, api};
use tokio_util::sync::CancellationToken;

use super::{
    Error, Executions, LocalRuns, PendingNotification, Record, count, end, now_ms, result_key,
};

/// How many attempts of an execution are stored: the last ones.
const ATTEMPTS_KEPT: usize = 10;

/// An execution that runs on this node, until this is dropped.
#[derive(Debug)]
pub struct Run {
    pub(super) id: ExecutionId,
    pub(super) space: Space,
    claim: u32,
    /// The number of the attempt, from 1.
    pub(super) attempt: u32,
    /// The version of the function that runs, if the call names one.
    version: Option<Version>,
    cancelled: CancellationToken,
    place: u64,
    running: Arc<Mutex<LocalRuns>>,
}

/// The outcome of [`Executions::begin`].
#[derive(Debug)]
pub enum BeginOutcome {
    /// It runs.
    Run(Run),
    /// It has ended, and its notifications are pending.
    Ended(Box<PendingNotification>),
    /// There is nothing to do.
    Obsolete,
}

impl Run {
    /// The execution's id.
    pub fn id(&self) -> ExecutionId {
        self.id
    }

    /// Sets the version of the function that runs, which is recorded at the end of this attempt.
    pub fn set_version(&mut self, version: Option<Version>) {
        self.version = version;
    }

    /// Waits until the execution is cancelled.
    pub async fn cancelled(&self) {
        self.cancelled.cancelled().await;
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        let mut running = self.running.lock();
        running.runs.remove(&self.place);
    }
}

impl Executions {
    /// Records that an execution begins on this node, unless it has ended, is unknown, or belongs to another delivery. One that
    /// is already running is taken over: only one delivery of it can be leased, so its node was lost.
    ///
    /// # Errors
    /// The store's; then the execution must not begin.
    pub async fn begin(
        &self,
        space: &Space,
        id: ExecutionId,
        claim: u32,
    ) -> Result<BeginOutcome, Error> {
        // Registered before the record is written: a cancellation after that finds the run.
        let mut run = self.enter(space, id, claim);
        let now = now_ms();
        let changed = self.change(space, id, Duration::ZERO, |record| {
            if record.execution.status.is_end() || record.claim != claim {
                return None;
            }
            record.begin(&self.node_name, now);
            Some(Vec::new())
        });
        match changed.await? {
            Some((record, true)) => {
                run.attempt = record.execution.attempts_made;
                Ok(BeginOutcome::Run(run))
            }
            Some((record, false)) => {
                if let Some(notification) = record.pending_notification() {
                    return Ok(BeginOutcome::Ended(Box::new(notification)));
                }
                let status = record.execution.status;
                tracing::debug!(execution = %id, %status, "delivery skipped: its execution has ended, or belongs to another delivery");
                Ok(BeginOutcome::Obsolete)
            }
            None => {
                tracing::info!(execution = %id, %space, "delivery skipped: the record of its execution has expired");
                Ok(BeginOutcome::Obsolete)
            }
        }
    }

    /// Ends an execution with its function's result; `false` if it has already ended, or another node has it. `has_destination`
    /// tells whether the function's record names a destination. Also returns the pending notification.
    ///
    /// # Errors
    /// The store's, when it was unreachable for longer than `executions.record_timeout`.
    pub async fn succeed(
        &self,
        run: &Run,
        node: &str,
        (start, phases): (StartKind, Phases),
        result: &api::ExecutionResult,
        has_destination: bool,
    ) -> Result<(bool, Option<PendingNotification>), Error> {
        let result = serde_json::to_vec(result).expect("a result can be serialized");
        let result = Bytes::from(result);
        let retry_for = self.settings.record_timeout;
        let ended = self.close(run, retry_for, |record| {
            let execution = &mut record.execution;
            end(execution, Status::Succeeded, now_ms());
            record.is_untold = has_destination || execution.callback.is_some();
            if let Some(attempt) = execution.attempts.last_mut() {
                node.clone_into(&mut attempt.node);
                (attempt.start, attempt.phases) = (Some(start), phases);
                attempt.version = run.version;
            }
            vec![Write::Put(result_key(&run.space, run.id), result.clone())]
        });
        let Some((record, is_ended)) = ended.await? else {
            return Ok((false, None));
        };
        if is_ended {
            count(Status::Succeeded);
        }
        Ok((is_ended, record.pending_notification()))
    }

    /// Records a failed attempt; `false` if the execution has already ended, or another node has it.
    ///
    /// # Errors
    /// The store's, when it was unreachable for longer than `executions.record_timeout`.
    pub async fn attempt_failed(
        &self,
        run: &Run,
        failure: &Failure,
        phases: Phases,
    ) -> Result<bool, Error> {
        let retry_for = self.settings.record_timeout;
        let closed = self.close(run, retry_for, |record| {
            let execution = &mut record.execution;
            execution.status = Status::Queued;
            if let Some(attempt) = execution.attempts.last_mut() {
                if let Some(node) = &failure.node {
                    attempt.node.clone_from(node);
                }
                attempt.ended_at_ms = Some(now_ms());
                (attempt.phases, attempt.version) = (phases, run.version);
                attempt.error = Some(Trouble::from(failure));
            }
            Vec::new()
        });
        Ok(matches!(closed.await?, Some((_, true))))
    }

    /// Ends an execution as failed, unless it has already ended. `has_destination` tells whether the function's record names a
    /// destination. Returns the pending notification.
    ///
    /// # Errors
    /// The store's, when it was unreachable for longer than `executions.record_timeout`.
    pub async fn give_up(
        &self,
        space: &Space,
        id: ExecutionId,
        claim: u32,
        failure: &Failure,
        has_destination: bool,
    ) -> Result<Option<PendingNotification>, Error> {
        let status = match failure.code {
            ErrorCode::Expired => Status::Expired,
            _ => Status::Failed,
        };
        let retry_for = self.settings.record_timeout;
        let changed = self.change(space, id, retry_for, |record| {
            if record.execution.status.is_end() || record.claim != claim {
                return None;
            }
            end(&mut record.execution, status, now_ms());
            record.execution.error = Some(Trouble::from(failure));
            record.is_untold = has_destination || record.execution.callback.is_some();
            Some(Vec::new())
        });
        let Some((record, is_ended)) = changed.await? else {
            return Ok(None);
        };
        if is_ended {
            count(status);
        }
        // Also for one that had already ended, if its node died before sending the notifications.
        Ok(record.pending_notification())
    }

    /// Changes the record of a run, if it still belongs to this run; returns the record and whether it was changed.
    pub(super) async fn close(
        &self,
        run: &Run,
        retry_for: Duration,
        change: impl Fn(&mut Record) -> Vec<Write>,
    ) -> Result<Option<(Record, bool)>, Error> {
        let changed = self.change(&run.space, run.id, retry_for, |record| {
            let is_own = record.execution.status == Status::Running
                && record.claim == run.claim
                && record.execution.attempts_made == run.attempt;
            is_own.then(|| change(record))
        });
        changed.await
    }

    pub(super) fn enter(&self, space: &Space, id: ExecutionId, claim: u32) -> Run {
        let cancelled = CancellationToken::new();
        let mut running = self.running.lock();
        let place = running.next;
        running.next += 1;
        running.runs.insert(place, (id, cancelled.clone()));
        Run {
            id,
            space: space.clone(),
            claim,
            attempt: 0,
            version: None,
            cancelled,
            place,
            running: Arc::clone(&self.running),
        }
    }
}

impl Record {
    pub(super) fn begin(&mut self, node: &str, now: u64) {
        let execution = &mut self.execution;
        let last = execution.attempts.last_mut();
        if let Some(lost) = last.filter(|last| last.ended_at_ms.is_none()) {
            lost.ended_at_ms = Some(now);
            lost.error = Some(Trouble {
                code: ErrorCode::Interrupted.to_string(),
                component: protocol::Component::Queue.to_string(),
                message: "the node that ran it was lost, or lost its lease".to_owned(),
                status: None,
                answer: String::new(),
            });
        }
        execution.status = Status::Running;
        execution.attempts_made += 1;
        if execution.attempts.len() == ATTEMPTS_KEPT {
            execution.attempts.remove(0);
        }
        execution.attempts.push(Attempt {
            node: node.to_owned(),
            version: None,
            started_at_ms: now,
            ended_at_ms: None,
            start: None,
            phases: Phases::default(),
            error: None,
        });
    }
}
