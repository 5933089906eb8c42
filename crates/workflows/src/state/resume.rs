//! Resumes a failed execution, and moves an execution to other code.
//!
//! A move begins with a trial: an invocation of the new code, which sees the history as it would be. The SDK compares each stored
//! operation with the code before it gets to a new one. So its first update, or its wait, accepts the move, and an error rejects it.

use protocol::ExecutionId;
use protocol::workflow::{OperationStatus, OperationType, Resume};

use super::rewind::Rewind;
use super::{Answer, Rules, State, after};
use crate::event::{EventKind, Options};
use crate::head::Invocation;
use crate::resumption::{Code, Resumption, Trial};
use crate::{ErrorObject, Outcome, Status, TransitionError};

/// How long a trial is told to wait for a step that is held back. No invocation lasts as long.
const HOLD_SECONDS: u32 = 3600;

/// The most bytes of the error of a trial.
const TRIAL_ERROR_BYTES_MAX: usize = 512;

impl State {
    /// Checks that the execution can be resumed once its completion has been reported.
    pub(crate) fn check_resumption(
        &self,
        resumption: &Resumption,
        rules: Rules,
    ) -> Result<(), TransitionError> {
        let why = match self.head.status {
            _ if self.head.durable.is_none() => "it is a call: resume its workflow".to_owned(),
            Status::Running if resumption.code.is_some() => return Ok(()),
            Status::Running => "it is running".to_owned(),
            Status::Failed | Status::TimedOut => {
                let risks = self.risks(&self.rewind_for(resumption));
                match risks.filter(|_| !resumption.force) {
                    Some(risks) => format!("{risks}; check that, and repeat with force (--force)"),
                    None => {
                        return self
                            .check_history(rules)
                            .map_err(TransitionError::NotResumable);
                    }
                }
            }
            status => return Err(TransitionError::Ended(status)),
        };
        Err(TransitionError::NotResumable(why))
    }

    /// Resumes the execution, or requests a trial of new code. Requesting the same move again has no effect.
    pub(crate) fn resume(
        &mut self,
        resumption: &Resumption,
        rules: Rules,
        now_ms: u64,
    ) -> Result<(), TransitionError> {
        let refuse = |why: &str| Err(TransitionError::NotResumable(why.to_owned()));
        match &self.head.trial {
            Some(trial) if trial.resumption == *resumption => return Ok(()),
            Some(_) => return refuse("it is moving to other code"),
            None => self.check_resumption(resumption, rules)?,
        }
        let head = &mut self.head;
        let is_running = head.status == Status::Running;
        if !is_running && !head.is_settled() {
            return refuse("its end is still being reported: repeat the request");
        }
        head.trial_error = None;
        match &resumption.code {
            Some(code) if is_running && head.runs(code) => {}
            // A trial would start a delayed execution early.
            Some(_) if !is_running || head.invocations > 0 => {
                head.trial = Some(Box::new(Trial {
                    resumption: resumption.clone(),
                    requested_at_ms: now_ms,
                    events_seen: None,
                }));
            }
            _ => drop(self.apply_resumption(resumption, now_ms)),
        }
        Ok(())
    }

    /// The calls that a resumption would go on with, and their executions.
    pub(crate) fn calls_to_resume(&self, resumption: &Resumption) -> Vec<(usize, ExecutionId)> {
        let called = |position: usize| match &self.operations[position].options {
            Options::Call(call) => Some((position, call.target.as_ref()?.id)),
            _ => None,
        };
        let reopened = self.rewind_for(resumption).reopened;
        reopened.into_iter().filter_map(called).collect()
    }

    /// Whether the call at this position has had an execution before, which must not be started anew.
    pub(crate) fn has_started_call(&self, position: usize) -> bool {
        let started = self.calls.get(..self.head.calls_started);
        started.is_some_and(|started| started.contains(&position))
    }

    /// Fails a reopened call whose execution has been removed.
    pub(crate) fn fail_removed_call(&mut self, position: usize, id: ExecutionId, now_ms: u64) {
        let operation = self.operations.get(position);
        if self.head.status == Status::Running
            && operation.is_some_and(|operation| !operation.status.is_end())
        {
            let why = format!("execution {id} was removed before its caller went on");
            let outcome = Outcome::error(ErrorObject::new("Execution.Removed", why));
            self.complete(position, OperationStatus::Failed, outcome, now_ms);
        }
    }

    /// The time and the options of its last resumption.
    pub(crate) fn last_resumption(&self) -> Option<(u64, Resume)> {
        self.events.iter().rev().find_map(|event| match event.kind {
            EventKind::Resumed { force, latest, .. } => {
                Some((event.at_ms, Resume { force, latest }))
            }
            _ => None,
        })
    }

    /// Returns the state that the trial invocation sees, or `None` without a check.
    ///
    /// Failed steps in branches appear as waiting, so that none runs before the SDK has compared all branches.
    pub(crate) fn trial_view(&self, now_ms: u64) -> Option<Self> {
        let trial = self.head.trial.as_ref()?;
        let mut view = self.clone();
        for position in view.apply_resumption(&trial.resumption, now_ms) {
            let step = &mut view.operations[position];
            (step.is_discarded, step.status) = (false, OperationStatus::Pending);
            (step.ended_at_ms, step.due_ms) = (None, Some(after(now_ms, HOLD_SECONDS)));
        }
        Some(view)
    }

    /// Begins the trial that was requested at this time, with a payload of this many events; false if it is not due any more.
    pub(crate) fn begin_trial(
        &mut self,
        invocation: Invocation,
        requested_at_ms: u64,
        events: usize,
    ) -> bool {
        let head = &mut self.head;
        match &mut head.trial {
            Some(trial)
                if trial.requested_at_ms == requested_at_ms && head.invocation.is_none() =>
            {
                (trial.events_seen, head.invocation) = (Some(events), Some(invocation));
                true
            }
            _ => false,
        }
    }

    /// Accepts the running trial and switches to its code. The invocation continues as an ordinary one.
    pub(super) fn accept_trial(&mut self, now_ms: u64) {
        let Some(trial) = self.head.trial.take_if(|trial| trial.events_seen.is_some()) else {
            return;
        };
        let seen = trial.events_seen.unwrap_or_default();
        let has_changed = self.events.len() > seen;
        let held = self.apply_resumption(&trial.resumption, now_ms);
        let head = &mut self.head;
        (head.invocations, head.events_seen) = (head.invocations + 1, seen);
        head.invoke_at_ms = (has_changed || !held.is_empty()).then_some(now_ms);
    }

    /// Accepts or rejects the running trial based on its outcome. Returns `false` if it was rejected and the outcome
    /// must be ignored.
    pub(super) fn finish_trial(&mut self, answer: &Answer, now_ms: u64) -> bool {
        if self.head.running_trial().is_none() {
            return true;
        }
        let Some(why) = self.trial_failure(answer) else {
            self.accept_trial(now_ms);
            return true;
        };
        let trial = self.head.trial.take();
        let invocation = self.head.invocation.take();
        let invocation = invocation.map(|invocation| format!(" (invocation {})", invocation.id));
        if let Answer::Interrupted(error) | Answer::Refused(error) = answer {
            let error = error.shortened(TRIAL_ERROR_BYTES_MAX);
            let invocation = invocation.unwrap_or_default();
            self.head.trial_error = Some(format!(
                "the check was interrupted, which says nothing about the live code: {error}{invocation}; repeat the command"
            ));
            return false;
        }
        let guessed = trial
            .filter(|trial| !trial.resumption.force)
            .and_then(|trial| {
                let risks = self.risks(&self.rewind(&trial.resumption.lost_calls, true))?;
                Some(format!(
                    "; force (--force) goes back to the last failed operation, but {risks}"
                ))
            });
        let invocation = invocation.unwrap_or_default();
        let guessed = guessed.unwrap_or_default();
        self.head.trial_error = Some(format!("the live code {why}{invocation}{guessed}"));
        false
    }

    fn trial_failure(&self, answer: &Answer) -> Option<String> {
        let error = match answer {
            Answer::Pending => return None,
            Answer::Succeeded(_) => {
                let awaited = self.label(self.awaited()?);
                return Some(format!("ends without waiting for {awaited}"));
            }
            Answer::Failed(outcome) => outcome.error.as_deref().cloned().unwrap_or_default(),
            Answer::Crashed(error) | Answer::Interrupted(error) | Answer::Refused(error) => {
                error.clone()
            }
        };
        let error = error.shortened(TRIAL_ERROR_BYTES_MAX).to_string();
        // The SDKs name an operation by its id.
        let mut words = error.split(['\'', '"']);
        Some(match words.find_map(|word| self.positions.get(word)) {
            Some(position) => format!("does not fit {}: {error}", self.label(*position)),
            None => format!("fails before it continues the history: {error}"),
        })
    }

    /// An operation of the handler that is open, if nothing has happened since the function last waited.
    fn awaited(&self) -> Option<usize> {
        if self.head.status != Status::Running || self.head.invoke_at_ms.is_some() {
            return None;
        }
        (1..self.operations.len()).rfind(|position| {
            let operation = &self.operations[*position];
            operation.identity.parent.is_none() && !operation.status.is_end()
        })
    }

    /// Chooses the operations to discard. An unforced move avoids a risky guess at the cause, because the new code may
    /// get past the error without rewinding.
    fn rewind_for(&self, resumption: &Resumption) -> Rewind {
        let guessed = self.rewind(&resumption.lost_calls, true);
        if resumption.code.is_none() || resumption.force || self.risks(&guessed).is_none() {
            return guessed;
        }
        self.rewind(&resumption.lost_calls, false)
    }

    /// Returns the steps that a trial holds back.
    fn apply_resumption(&mut self, resumption: &Resumption, now_ms: u64) -> Vec<usize> {
        let rewind = self.rewind_for(resumption);
        let head = &mut self.head;
        if let Some(Code {
            version, release, ..
        }) = &resumption.code
        {
            (head.version, head.release) = (*version, release.clone());
        }
        if head.ended_at_ms.take().is_some() {
            let moved = resumption.code.as_ref().map(|code| code.durable);
            head.durable = moved.or(head.durable);
            head.deadline_ms = after(now_ms, head.durable.unwrap_or_default().timeout_seconds());
            (head.status, head.invoke_at_ms) = (Status::Running, Some(now_ms));
        }
        (head.failures, head.error) = (0, None);
        let resumed = EventKind::Resumed {
            version: head.version,
            force: resumption.force,
            latest: resumption.code.is_some(),
        };
        self.record(now_ms, 0, resumed);
        for &position in rewind.repeated.union(&rewind.later) {
            self.head.heartbeats.remove(&position);
            self.record(now_ms, position, EventKind::Discarded);
        }
        for &position in &rewind.reopened {
            self.head.heartbeats.remove(&position);
            self.record(now_ms, position, EventKind::Reopened);
        }
        let is_held = |index: &usize| {
            self.operations[*index].identity.kind == OperationType::Step && self.is_in_batch(*index)
        };
        rewind.repeated.into_iter().filter(is_held).collect()
    }
}
