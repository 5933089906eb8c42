//! The start and the end of an execution, its timers, and its calls of other functions.

use std::sync::Arc;

use protocol::Space;
use protocol::application::ReleaseId;
use protocol::function::DurableSpec;
use protocol::invocation::TraceContext;
use protocol::workflow::{OperationStatus, OperationType};

use super::{Answer, Rules, State, after};
use crate::ending::Ending;
use crate::event::{CallOptions, EventKind, Options, Target};
use crate::head::{Caller, HORIZON_MS, Log, Timer};
use crate::update::{PAYLOAD_BYTES_MAX, check_size};
use crate::{CompletionOptions, ErrorObject, Head, Outcome, Status, TransitionError};

/// How long a call waits for the invocation that made it to return. Most return at once, and need not be invoked twice then.
const CALL_DELAY_MS: u64 = 500;

/// How far ahead the timer of a held execution is set. Its group, not the timer, ends the hold.
const HOLD_TIMER_MS: u64 = 10 * 365 * 86_400_000;

/// The most bytes of an error's type, and of its message, in the head.
pub(super) const HEAD_ERROR_BYTES_MAX: usize = 256;

/// An execution that is to be started.
#[derive(Debug, Clone)]
pub(crate) struct NewExecution {
    pub(crate) space: Space,
    pub(crate) target: Target,
    pub(crate) release: Option<ReleaseId>,
    pub(crate) name: Option<String>,
    pub(crate) input: Arc<str>,
    pub(crate) trace: TraceContext,
    pub(crate) not_before_ms: u64,
    pub(crate) caller: Option<Caller>,
    pub(crate) depth: u32,
    pub(crate) notify: CompletionOptions,
}

impl State {
    /// A new execution, accepted by this node. The secret must be random.
    pub(crate) fn new(new: NewExecution, node: &str, secret: String, now_ms: u64) -> Self {
        let target = new.target;
        let invoke_at_ms = now_ms.max(new.not_before_ms);
        let timeout_seconds = DurableSpec::timeout_seconds(target.durable.unwrap_or_default());
        let mut state = Self::empty(Head {
            id: target.id,
            space: new.space,
            function_id: target.function_id,
            version: target.version,
            release: new.release,
            name: new.name,
            durable: target.durable,
            retry: target.retry,
            ending: Ending::new(new.notify),
            trial: None,
            trial_error: None,
            status: Status::Running,
            node: node.to_owned(),
            started_at_ms: now_ms,
            deadline_ms: after(invoke_at_ms, timeout_seconds),
            ended_at_ms: None,
            error: None,
            caller: new.caller,
            depth: new.depth,
            secret,
            invocation: None,
            invoke_at_ms: Some(invoke_at_ms),
            invocations: 0,
            failures: 0,
            events_seen: 0,
            calls_started: 0,
            heartbeats: [].into(),
            // The queue treats timer number 1 as new work, so calls skip that number.
            timer: Timer {
                number: u32::from(new.caller.is_some()),
                ..Timer::default()
            },
            log: Log::default(),
            unknown: serde_json::Map::new(),
        });
        let input = new.input;
        let trace = new.trace;
        state.record(now_ms, 0, EventKind::ExecutionStarted { input, trace });
        state
    }

    /// Builds a placeholder for an execution with an unreadable history. Its first event is fake, so store only the
    /// completion events that follow.
    pub(crate) fn without_history(head: Head) -> Self {
        let mut state = Self::empty(head);
        let input = "".into();
        let trace = TraceContext::default();
        state.record(0, 0, EventKind::ExecutionStarted { input, trace });
        state
    }

    /// Applies expired timers and deadlines. Call this before any other change.
    pub(crate) fn advance(&mut self, rules: Rules, now_ms: u64) {
        if self.head.held_at_ms().is_some() {
            return;
        }
        if self.head.status != Status::Running {
            // A finished execution may still have a running trial.
            return self.expire_invocation(rules, now_ms);
        }
        if self.head.deadline_ms <= now_ms {
            let seconds = self.head.durable.unwrap_or_default().timeout_seconds();
            let why = format!(
                "the execution did not end within {seconds} s (durable.executionTimeoutSeconds)"
            );
            let error = ErrorObject::new("Execution.Timeout", why);
            return self.end(Status::TimedOut, Outcome::error(error), now_ms);
        }
        if let Err(why) = self.check_history(rules) {
            let error = ErrorObject::new("Execution.LimitExceeded", why);
            return self.end(Status::Failed, Outcome::error(error), now_ms);
        }
        while let Some(&(due_ms, position)) = self.timers.first()
            && due_ms <= now_ms
        {
            match self.operations[position].identity.kind {
                OperationType::Wait => {
                    self.complete(
                        position,
                        OperationStatus::Succeeded,
                        Outcome::default(),
                        now_ms,
                    );
                }
                OperationType::Callback => self.time_out_callback(position, now_ms),
                _ => {
                    self.record(now_ms, position, EventKind::Ready);
                    self.head.invoke_at_ms.get_or_insert(now_ms);
                }
            }
        }
        self.expire_invocation(rules, now_ms);
    }

    /// Sets the timer to the next moment at which a node has work. Follows every change.
    pub(crate) fn schedule(&mut self, now_ms: u64) {
        let due_ms = self.due_ms();
        let is_settled = self.head.is_settled();
        let timer = &mut self.head.timer;
        let is_pending = timer.is_queued && timer.due_ms.max(due_ms) <= now_ms;
        if timer.due_ms == due_ms || is_pending {
            return;
        }
        *timer = Timer {
            number: timer.number.wrapping_add(1),
            due_ms,
            indexed_ms: due_ms,
            is_queued: false,
        };
        if due_ms <= now_ms + HORIZON_MS && !is_settled {
            timer.mark_queued(now_ms);
        }
    }

    /// Marks this timer's delivery as consumed, so that further work queues a new one.
    pub(crate) fn use_timer(&mut self, number: u32) {
        let timer = &mut self.head.timer;
        if timer.number == number {
            (timer.due_ms, timer.is_queued) = (0, false);
        }
    }

    /// Stops the execution. A running invocation continues until its next checkpoint.
    pub(crate) fn stop(&mut self, error: ErrorObject, now_ms: u64) -> Result<(), TransitionError> {
        let outcome = Outcome::error(error);
        check_size("the error", outcome.bytes(), PAYLOAD_BYTES_MAX)
            .map_err(TransitionError::Invalid)?;
        match self.head.status {
            Status::Running => self.end(Status::Stopped, outcome, now_ms),
            Status::Stopped => {}
            status => return Err(TransitionError::Ended(status)),
        }
        Ok(())
    }

    /// The first call that is not known to be started, with its position.
    pub(crate) fn next_call(&self) -> Option<(usize, &CallOptions)> {
        if self.head.held_at_ms().is_some() {
            return None;
        }
        let position = *self.calls.get(self.head.calls_started)?;
        match &self.operations[position].options {
            Options::Call(call) if self.head.status == Status::Running => Some((position, call)),
            _ => None,
        }
    }

    /// Records that the execution of the call at this position exists.
    pub(crate) fn mark_call_started(&mut self, position: usize) {
        if self.calls.get(self.head.calls_started) == Some(&position) {
            self.head.calls_started += 1;
        }
    }

    /// Completes a call with the called execution's outcome. Idempotent.
    pub(crate) fn complete_call(&mut self, position: usize, called: &(Head, Outcome), now_ms: u64) {
        let (head, outcome) = called;
        let is_waiting = self.operations.get(position).is_some_and(|operation| {
            // After a restore of the store, the position may be that of another call.
            matches!(&operation.options, Options::Call(call) if call.target.as_ref().is_some_and(|target| target.id == head.id))
                && !operation.status.is_end()
        });
        if !is_waiting || self.head.status != Status::Running {
            return;
        }
        let status = match head.status {
            Status::Succeeded => OperationStatus::Succeeded,
            Status::TimedOut => OperationStatus::TimedOut,
            Status::Stopped => OperationStatus::Stopped,
            Status::Failed | Status::Running => OperationStatus::Failed,
        };
        match check_size("the result of the call", outcome.bytes(), PAYLOAD_BYTES_MAX) {
            Ok(()) => self.complete(position, status, outcome.clone(), now_ms),
            Err(why) => {
                let error = ErrorObject::new("Function.ResponseSizeTooLarge", why);
                self.complete(
                    position,
                    OperationStatus::Failed,
                    Outcome::error(error),
                    now_ms,
                );
            }
        }
    }

    /// Completes an operation externally, and schedules an invocation so that the function sees the outcome.
    pub(super) fn complete(
        &mut self,
        position: usize,
        status: OperationStatus,
        outcome: Outcome,
        now_ms: u64,
    ) {
        let ended = EventKind::Ended {
            status,
            outcome,
            replays_children: false,
        };
        self.record(now_ms, position, ended);
        self.head.heartbeats.remove(&position);
        self.head.invoke_at_ms.get_or_insert(now_ms);
    }

    pub(super) fn end(&mut self, status: Status, outcome: Outcome, now_ms: u64) {
        self.complete_invocation(None, now_ms);
        let head = &mut self.head;
        head.lift_hold(now_ms);
        if head.trial.take().is_some() {
            head.trial_error = Some(format!("it ended as {status} before it was moved"));
        }
        (head.status, head.ended_at_ms, head.invoke_at_ms) = (status, Some(now_ms), None);
        head.error = outcome
            .error
            .as_ref()
            .map(|error| error.shortened(HEAD_ERROR_BYTES_MAX));
        self.record(now_ms, 0, EventKind::ExecutionEnded(status, outcome));
    }

    pub(super) fn check_history(&self, rules: Rules) -> Result<(), String> {
        check_size("the history", self.bytes, rules.history_bytes_max)
            .map_err(|why| format!("{why} (workflows.history_max)"))
    }

    fn expire_invocation(&mut self, rules: Rules, now_ms: u64) {
        let invocation = self.head.invocation.as_ref();
        if invocation.is_some_and(|invocation| invocation.deadline_ms <= now_ms) {
            self.finish(Answer::lost(), rules, now_ms);
        }
    }

    fn due_ms(&self) -> u64 {
        let head = &self.head;
        if let Some(held_at_ms) = head.held_at_ms() {
            return held_at_ms + HOLD_TIMER_MS;
        }
        let trial_ms = head.trial.as_ref().map(|trial| trial.requested_at_ms);
        if let Some(ended_at_ms) = head.ended_at_ms {
            return if head.is_settled() {
                head.expires_at_ms()
            } else {
                let trial = head.invocation.as_ref();
                let trial_ms = trial.map(|trial| trial.deadline_ms).or(trial_ms);
                trial_ms.unwrap_or(ended_at_ms)
            };
        }
        let call_ms = self
            .next_call()
            .map(|(position, _)| self.operations[position].started_at_ms);
        let times = match &head.invocation {
            // During an invocation, its checkpoints and its completion fire the operations' timers.
            Some(invocation) => [
                Some(invocation.deadline_ms),
                call_ms.map(|ms| ms + CALL_DELAY_MS),
                None,
            ],
            None => [
                trial_ms.or(head.invoke_at_ms),
                call_ms,
                self.timers.first().map(|(due_ms, _)| *due_ms),
            ],
        };
        times.into_iter().flatten().fold(head.deadline_ms, u64::min)
    }
}
