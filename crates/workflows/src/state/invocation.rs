//! The invocations of an execution: one at a time, and only that one can write.

use std::sync::Arc;
use std::time::Duration;

use protocol::InvocationId;
use protocol::time::duration_ms;
use protocol::workflow::{OperationStatus, OperationType};
use support::Backoff;

use super::lifecycle::HEAD_ERROR_BYTES_MAX;
use super::{Rules, State};
use crate::event::EventKind;
use crate::head::Invocation;
use crate::update::{EXECUTION_PAYLOAD_BYTES_MAX, check_size};
use crate::{ErrorObject, Outcome, Status};

/// The first and the longest pause between failed invocations.
const RETRY_PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_mins(5));
const RETRY_BACKOFF: Backoff = Backoff::new(RETRY_PAUSES.0, RETRY_PAUSES.1);

/// The attempt limit before the first checkpoint, as on AWS. It is low because the caller may be waiting and no
/// progress would be lost.
const FIRST_ATTEMPTS_MAX: u32 = 5;

/// How often in a row a function may return `PENDING` with nothing to wait for.
const IDLE_ANSWERS_MAX: u32 = 3;

/// The most bytes of the message of a failed invocation. Its logs have the rest.
const INVOCATION_ERROR_BYTES_MAX: usize = 2048;

/// How an invocation ended.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Answer {
    /// The workflow has ended.
    Succeeded(Outcome),
    Failed(Outcome),
    /// The workflow waits.
    Pending,
    /// The function threw, exited, timed out or did not start.
    Crashed(ErrorObject),
    /// The node or instance was lost.
    Interrupted(ErrorObject),
    /// The invocation lost its slot before reaching the function.
    Refused(ErrorObject),
}

impl Answer {
    pub(crate) fn lost() -> Self {
        let why = "the node that ran the invocation was lost, or could not store its end";
        Self::Interrupted(ErrorObject::new("Invocation.Interrupted", why))
    }
}

impl State {
    /// Whether the function is to be invoked now.
    pub(crate) fn needs_invocation(&self, now_ms: u64) -> bool {
        let head = &self.head;
        let is_due = head.invoke_at_ms.is_some_and(|at_ms| at_ms <= now_ms);
        head.invocation.is_none() && head.held_at_ms().is_none() && (is_due || head.is_moving())
    }

    /// Whether this is the invocation that may write.
    pub(crate) fn is_running(&self, id: &InvocationId) -> bool {
        self.head
            .invocation
            .as_ref()
            .is_some_and(|invocation| invocation.id == *id)
    }

    /// Begins an invocation whose payload was made after this many invocations and events; false if that is outdated.
    pub(crate) fn begin(
        &mut self,
        invocation: Invocation,
        (invocations, events): (u32, usize),
    ) -> bool {
        let mut since = self.events.iter().skip(events);
        let is_resumed = since.any(|event| matches!(event.kind, EventKind::Resumed { .. }));
        let head = &mut self.head;
        if head.status != Status::Running
            || head.invocation.is_some()
            || head.invocations != invocations
            || head.is_moving()
            || head.held_at_ms().is_some()
            || is_resumed
        {
            return false;
        }
        head.invoke_at_ms = (self.events.len() > events).then_some(invocation.started_at_ms);
        (head.invocations, head.events_seen) = (invocations + 1, events);
        head.invocation = Some(invocation);
        true
    }

    /// Ends the invocation that runs.
    pub(crate) fn finish(&mut self, answer: Answer, rules: Rules, now_ms: u64) {
        if !self.finish_trial(&answer, now_ms) {
            return;
        }
        let (status, outcome) = match answer {
            Answer::Succeeded(outcome) => (Status::Succeeded, outcome),
            Answer::Failed(outcome) => (Status::Failed, outcome),
            Answer::Pending => return self.suspend(now_ms),
            Answer::Refused(error) if self.head.retry.is_some() => {
                // A refusal does not count against the call's attempts.
                let refusals = self.head.invocations.saturating_sub(self.head.failures);
                if refusals < rules.attempts_max {
                    let pause = RETRY_BACKOFF.exact_pause_at(refusals.saturating_sub(1));
                    self.head.invoke_at_ms = Some(now_ms + duration_ms(pause));
                    return self.complete_invocation(Some(&error), now_ms);
                }
                (Status::Failed, Outcome::error(error))
            }
            Answer::Crashed(error) | Answer::Interrupted(error) if self.head.retry.is_some() => {
                if let Some(pause) = self.pause_of_call() {
                    return self.retry(&error, u32::MAX, pause, now_ms);
                }
                (Status::Failed, Outcome::error(error))
            }
            Answer::Crashed(error) if self.head.durable.is_none() => {
                (Status::Failed, Outcome::error(error))
            }
            Answer::Crashed(error) => {
                let pause = RETRY_BACKOFF.exact_pause_at(self.head.failures);
                let attempts_max = match self.operations.len() {
                    1 => FIRST_ATTEMPTS_MAX.min(rules.attempts_max),
                    _ => rules.attempts_max,
                };
                return self.retry(&error, attempts_max, pause, now_ms);
            }
            Answer::Interrupted(error) | Answer::Refused(error) => {
                let earlier = self.head.failures.checked_sub(1);
                let pause =
                    earlier.map_or(Duration::ZERO, |count| RETRY_BACKOFF.exact_pause_at(count));
                return self.retry(&error, rules.attempts_max, pause, now_ms);
            }
        };
        match check_size("the result", outcome.bytes(), EXECUTION_PAYLOAD_BYTES_MAX) {
            Ok(()) => self.end(status, outcome, now_ms),
            Err(why) => {
                let error = ErrorObject::new("Function.ResponseSizeTooLarge", why);
                self.end(Status::Failed, Outcome::error(error), now_ms);
            }
        }
    }

    pub(super) fn complete_invocation(&mut self, error: Option<&ErrorObject>, now_ms: u64) {
        let Some(invocation) = self.head.invocation.take() else {
            return;
        };
        self.head.error = error.map(|error| error.shortened(HEAD_ERROR_BYTES_MAX));
        let completed = EventKind::InvocationCompleted {
            id: invocation.id,
            started_at_ms: invocation.started_at_ms,
            error: error.map(|error| Arc::new(error.shortened(INVOCATION_ERROR_BYTES_MAX))),
        };
        self.record(now_ms, 0, completed);
    }

    /// Handles a `PENDING` response. Any change during the invocation triggers another, even if a checkpoint reported
    /// it, because the affected branch may already have suspended.
    fn suspend(&mut self, now_ms: u64) {
        let waits = self
            .operations
            .iter()
            .any(|operation| match operation.identity.kind {
                OperationType::Execution | OperationType::Context => false,
                OperationType::Step => operation.status == OperationStatus::Pending,
                _ => !operation.status.is_end(),
            });
        if waits || self.head.invoke_at_ms.is_some() {
            self.head.failures = 0;
            return self.complete_invocation(None, now_ms);
        }
        let why = "the function returned PENDING, and has nothing to wait for";
        let error = ErrorObject::new("InvalidParameterValueException", why);
        self.retry(&error, IDLE_ANSWERS_MAX, Duration::ZERO, now_ms);
    }

    /// The pause after a failed attempt of a call; `None` after its last one.
    fn pause_of_call(&self) -> Option<Duration> {
        let failures = self.head.failures;
        let retry = self
            .head
            .retry
            .filter(|retry| failures + 1 < retry.attempts)?;
        let (first, max) = retry.backoff.pauses(RETRY_PAUSES);
        Some(Backoff::new(first, max).exact_pause_at(failures))
    }

    fn retry(&mut self, error: &ErrorObject, attempts_max: u32, pause: Duration, now_ms: u64) {
        self.complete_invocation(Some(error), now_ms);
        self.head.failures += 1;
        self.head.invoke_at_ms = Some(now_ms + duration_ms(pause));
        if self.head.failures >= attempts_max {
            let error = error.shortened(INVOCATION_ERROR_BYTES_MAX);
            self.end(Status::Failed, Outcome::error(error), now_ms);
        }
    }
}
