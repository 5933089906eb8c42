//! Records the attempts and the outcome of an execution, on the node that runs it.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use blob_store::JobBlob;
use bytes::Bytes;
use parking_lot::Mutex;
use protocol::execution::{Attempt, Status, Trouble};
use protocol::invocation::{JobAttempt, StartKind};
use protocol::{ErrorCode, ExecutionId, Failure, Phases, Space, Version, api};
use store::Write;
use tokio_util::sync::CancellationToken;

use super::{
    Error, Executions, LocalRuns, PendingNotification, Record, count, end, now_ms, result_key,
};
use crate::groups::Member;

/// The number of most recent attempts that a record keeps.
const ATTEMPTS_KEPT: usize = 10;

/// How many starts with an unknown result a node remembers.
const UNSTARTED_MAX: usize = 10_000;

/// A guard that registers an execution as waiting for a slot or running on this node.
#[derive(Debug)]
pub struct Run {
    pub(super) id: ExecutionId,
    pub(super) space: Space,
    fencing_token: u32,
    /// Set at the start: the one-based attempt number, and the attempts that count towards the limit.
    started: OnceLock<(u32, u32)>,
    /// The version of the function that runs, if the call names one.
    version: Option<Version>,
    /// Set by [`Executions::prepare`].
    prepared: Option<Prepared>,
    cancelled: CancellationToken,
    place: u64,
    running: Arc<Mutex<LocalRuns>>,
}

/// What an attempt needs from the record of its execution.
#[derive(Debug)]
struct Prepared {
    attempt: JobAttempt,
    member: Option<Box<Member>>,
}

/// The outcome of [`Executions::prepare`].
#[derive(Debug)]
pub enum BeginOutcome {
    /// The execution may start.
    Run(Run),
    /// The execution has used this many attempts, and has none left.
    Exhausted(u32),
    /// The execution has finished, but its notifications are pending.
    Ended(Box<PendingNotification>),
    /// There is nothing to do.
    Obsolete,
}

/// The outcome of recording the end of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndOutcome {
    /// The result was stored.
    Recorded,
    /// Another attempt has started since. That node may already have lost its lease, so this delivery must stay queued.
    Superseded,
    /// The execution has ended, or belongs to another delivery.
    Obsolete,
}

impl Run {
    pub fn id(&self) -> ExecutionId {
        self.id
    }

    /// Sets the version of the function that runs, which is recorded at the end of this attempt.
    pub fn set_version(&mut self, version: Option<Version>) {
        self.version = version;
    }

    /// The attempts that count towards the execution's limit, with this one; `None` before its start.
    pub fn attempts_used(&self) -> Option<u32> {
        self.started.get().map(|(_, used)| *used)
    }

    /// What the function is told about this attempt.
    pub(crate) fn attempt(&self) -> Option<&JobAttempt> {
        Some(&self.prepared.as_ref()?.attempt)
    }

    /// The execution's membership in its group.
    pub(super) fn member(&self) -> Option<&Member> {
        self.prepared.as_ref()?.member.as_deref()
    }

    pub(super) fn note_start(&self, record: &Record) {
        self.started
            .get_or_init(|| (record.execution.attempts_made, record.attempts_used));
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.cancelled.is_cancelled()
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

/// An attempt that has succeeded.
#[derive(Debug, Clone, Copy)]
pub struct Success<'a> {
    /// The name of the node that ran it.
    pub node: &'a str,
    pub start: StartKind,
    pub phases: Phases,
    pub result: &'a api::ExecutionResult,
    /// The whole result, if `result` is truncated.
    pub blob: Option<&'a JobBlob>,
}

impl Executions {
    /// Checks that an execution may start on this node: it is unfinished, the fencing token is current, and an attempt
    /// remains.
    ///
    /// # Errors
    /// Fails if the store does. The execution must not start in that case.
    pub async fn prepare(
        &self,
        space: &Space,
        id: ExecutionId,
        fencing_token: u32,
        attempts_max: u32,
    ) -> Result<BeginOutcome, Error> {
        // Register before reading the record, so that any later cancellation finds the run.
        let mut run = self.enter(space, id, fencing_token);
        let may_start = |record: &Record| {
            record.is_open_for(fencing_token) && record.attempts_used() < attempts_max
        };
        let unstarted_since = self.running.lock().unstarted.get(&id).copied();
        // A running attempt may have reported progress through another node, or been cancelled.
        let if_startable = |record: &Record| {
            let is_running = record.execution.status == Status::Running;
            (may_start(record) && !is_running).then(|| record.prepared())
        };
        if unstarted_since.is_none()
            && let Some(Some(prepared)) = self.recent.inspect(id, if_startable).await
        {
            run.prepared = Some(prepared);
            return Ok(BeginOutcome::Run(run));
        }
        let changed = self.change(space, id, Duration::ZERO, |record| {
            record
                .take_back_start(&self.node_name, unstarted_since?)
                .then(Vec::new)
        });
        let Some((record, _)) = changed.await? else {
            self.confirm_unrecorded(space, id).await?;
            tracing::info!(execution = %id, %space, "delivery skipped: its execution was not accepted, or its record has expired");
            return Ok(BeginOutcome::Obsolete);
        };
        if record.execution.is_cancelling() && record.is_open_for(fencing_token) {
            let notification = Box::pin(self.finish_cancel(space, id)).await?;
            return Ok(notification.map_or(BeginOutcome::Obsolete, |pending| {
                BeginOutcome::Ended(Box::new(pending))
            }));
        }
        if may_start(&record) {
            run.prepared = Some(record.prepared());
            return Ok(BeginOutcome::Run(run));
        }
        self.running.lock().unstarted.remove(&id);
        if record.is_open_for(fencing_token) {
            return Ok(BeginOutcome::Exhausted(record.attempts_used()));
        }
        if let Some(notification) = record.pending_notification() {
            return Ok(BeginOutcome::Ended(Box::new(notification)));
        }
        let status = record.execution.status;
        tracing::debug!(execution = %id, %status, "delivery skipped: its execution has ended, or belongs to another delivery");
        Ok(BeginOutcome::Obsolete)
    }

    /// Records the start of a run. Returns `false` if [`Executions::prepare`] would no longer allow it.
    ///
    /// An execution that is already running is taken over. Only one of its deliveries can be leased at a time, so its
    /// previous node must have been lost.
    ///
    /// # Errors
    /// Fails if the store does. The run must not start in that case.
    pub async fn start(&self, run: &Run, attempts_max: u32) -> Result<bool, Error> {
        let now = now_ms();
        // Note this first, because the write can take effect even if it fails or this future is dropped.
        self.running.lock().note_unstarted(run.id, now);
        let changed = self.change(&run.space, run.id, Duration::ZERO, |record| {
            // The cached record that the attempt was prepared from may have missed attempts on other nodes.
            let number = record.attempts_used() + 1;
            let may_start = record.is_open_for(run.fencing_token)
                && !record.execution.is_cancelling()
                && number <= attempts_max
                && run.attempt().is_none_or(|attempt| attempt.number == number);
            may_start.then(|| {
                record.begin(&self.node_name, now);
                Vec::new()
            })
        });
        let Some((record, true)) = changed.await? else {
            return Ok(false);
        };
        self.running.lock().unstarted.remove(&run.id);
        run.note_start(&record);
        Ok(true)
    }

    /// Prepares and starts an execution, without a limit on its attempts.
    ///
    /// # Errors
    /// Returns [`Error::Store`].
    #[cfg(any(test, feature = "test-util"))]
    pub async fn begin(
        &self,
        space: &Space,
        id: ExecutionId,
        fencing_token: u32,
    ) -> Result<BeginOutcome, Error> {
        loop {
            match self.prepare(space, id, fencing_token, u32::MAX).await? {
                BeginOutcome::Run(run) if !self.start(&run, u32::MAX).await? => {}
                outcome => return Ok(outcome),
            }
        }
    }

    /// Marks an execution as succeeded and stores its result. Also returns the pending notification, if there is a
    /// callback or `has_destination` is set.
    ///
    /// # Errors
    /// Fails if the store is unavailable for longer than `executions.record_timeout`.
    pub async fn succeed(
        &self,
        run: &Run,
        success: Success<'_>,
        has_destination: bool,
    ) -> Result<(EndOutcome, Option<PendingNotification>), Error> {
        let Success {
            node,
            start,
            phases,
            result,
            blob,
        } = success;
        let result = serde_json::to_vec(result).expect("a result can be serialized");
        let result = Bytes::from(result);
        let retry_for = self.settings.record_timeout;
        let ended = self.close(run, retry_for, |record| {
            let execution = &mut record.execution;
            end(execution, Status::Succeeded, now_ms());
            record.has_pending_notifications = has_destination || execution.callback.is_some();
            if let Some(attempt) = execution.attempts.last_mut() {
                node.clone_into(&mut attempt.node);
                (attempt.start, attempt.phases) = (Some(start), phases);
                attempt.version = run.version;
            }
            record.result_bytes = Some(result.len());
            let mut writes = vec![Write::Put(result_key(&run.space, run.id), result.clone())];
            writes.extend(blob.map(|blob| record.attach_result(blob)));
            writes
        });
        let (outcome, notification) = ended.await?;
        if outcome == EndOutcome::Recorded {
            count(Status::Succeeded);
        }
        Ok((outcome, notification))
    }

    /// Records a failed attempt.
    ///
    /// # Errors
    /// Fails if the store is unavailable for longer than `executions.record_timeout`.
    pub async fn attempt_failed(
        &self,
        run: &Run,
        failure: &Failure,
        phases: Phases,
    ) -> Result<EndOutcome, Error> {
        let retry_for = self.settings.record_timeout;
        let closed = self.close(run, retry_for, |record| {
            record.attempts_used -= u32::from(queue::delivery::is_capacity_rejection(failure));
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
        Ok(closed.await?.0)
    }

    /// Marks an unfinished execution as failed or expired. Returns the pending notification, if there is a callback or
    /// `has_destination` is set.
    ///
    /// # Errors
    /// Fails if the store is unavailable for longer than `executions.record_timeout`.
    pub async fn give_up(
        &self,
        space: &Space,
        id: ExecutionId,
        fencing_token: u32,
        failure: &Failure,
        has_destination: bool,
    ) -> Result<Option<PendingNotification>, Error> {
        let status = match failure.code {
            ErrorCode::Expired => Status::Expired,
            _ => Status::Failed,
        };
        let retry_for = self.settings.record_timeout;
        let changed = self.change(space, id, retry_for, |record| {
            if !record.is_open_for(fencing_token) {
                return None;
            }
            end(&mut record.execution, status, now_ms());
            record.execution.error = Some(Trouble::from(failure));
            record.has_pending_notifications =
                has_destination || record.execution.callback.is_some();
            Some(Vec::new())
        });
        let Some((record, is_ended)) = changed.await? else {
            self.confirm_unrecorded(space, id).await?;
            return Ok(None);
        };
        if is_ended {
            count(record.execution.status);
        }
        // This also covers an execution that finished earlier, but whose node died before sending the notifications.
        Ok(record.pending_notification())
    }

    /// Changes the record of a run, if it still belongs to this run. Also returns the pending notification.
    pub(super) async fn close(
        &self,
        run: &Run,
        retry_for: Duration,
        change: impl Fn(&mut Record) -> Vec<Write>,
    ) -> Result<(EndOutcome, Option<PendingNotification>), Error> {
        let changed = self.change(&run.space, run.id, retry_for, |record| {
            // If a cancellation has overtaken the run, the next lease of its delivery completes that.
            let is_own = record.execution.status == Status::Running
                && !record.execution.is_cancelling()
                && record.fencing_token == run.fencing_token
                && run
                    .started
                    .get()
                    .is_some_and(|(number, _)| *number == record.execution.attempts_made);
            is_own.then(|| change(record))
        });
        let Some((record, is_changed)) = changed.await? else {
            return Ok((EndOutcome::Obsolete, None));
        };
        let outcome = if is_changed {
            EndOutcome::Recorded
        } else if record.is_open_for(run.fencing_token) {
            EndOutcome::Superseded
        } else {
            EndOutcome::Obsolete
        };
        Ok((outcome, record.pending_notification()))
    }

    pub(super) fn enter(&self, space: &Space, id: ExecutionId, fencing_token: u32) -> Run {
        let cancelled = CancellationToken::new();
        let mut running = self.running.lock();
        let place = running.next;
        running.next += 1;
        running.runs.insert(place, (id, cancelled.clone()));
        Run {
            id,
            space: space.clone(),
            fencing_token,
            started: OnceLock::new(),
            version: None,
            prepared: None,
            cancelled,
            place,
            running: Arc::clone(&self.running),
        }
    }
}

impl LocalRuns {
    fn note_unstarted(&mut self, id: ExecutionId, now: u64) {
        if self.unstarted.len() >= UNSTARTED_MAX {
            self.unstarted.clear();
        }
        self.unstarted.entry(id).or_insert(now);
    }
}

impl Record {
    /// The attempts that count towards the limit. A running execution has used at least one.
    pub(super) fn attempts_used(&self) -> u32 {
        self.attempts_used
            .max(u32::from(self.execution.status == Status::Running))
    }

    fn prepared(&self) -> Prepared {
        Prepared {
            attempt: JobAttempt {
                number: self.attempts_used() + 1,
                group: self.execution.group.clone(),
                progress: self.progress.as_ref().map(|progress| progress.json.clone()),
            },
            member: self.member.clone(),
        }
    }

    /// Whether the execution is unfinished, and this fencing token is current.
    pub(super) fn is_open_for(&self, fencing_token: u32) -> bool {
        !self.execution.status.is_end() && self.fencing_token == fencing_token
    }

    /// Undoes a start that this node recorded after `since_ms` but never ran. Returns `false` if there is none.
    fn take_back_start(&mut self, node: &str, since_ms: u64) -> bool {
        let execution = &mut self.execution;
        let is_own = |last: &mut Attempt| last.node == node && last.started_at_ms >= since_ms;
        if execution.status != Status::Running || execution.attempts.pop_if(is_own).is_none() {
            return false;
        }
        execution.status = Status::Queued;
        execution.attempts_made -= 1;
        self.attempts_used = self.attempts_used.saturating_sub(1);
        true
    }

    pub(super) fn begin(&mut self, node: &str, now: u64) {
        self.attempts_used = self.attempts_used() + 1;
        let execution = &mut self.execution;
        let last = execution.attempts.last_mut();
        if let Some(lost) = last.filter(|last| last.ended_at_ms.is_none()) {
            lost.ended_at_ms = Some(now);
            lost.error = Some(Trouble {
                code: ErrorCode::Interrupted.to_string(),
                component: protocol::Component::Queue.to_string(),
                message: "the node that ran it was lost, or lost its lease".to_owned(),
                reason: None,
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
            next_attempt_at_ms: None,
        });
    }
}
