//! Workflows as Hearth's own API shows them: among the executions, and with a timeline.

use protocol::execution::{self, Trouble};
use protocol::workflow::{
    OperationStatus, OperationType, StepAttempt, Timeline, TimelineInvocation, TimelineOperation,
    TimelineResumption, Workflow,
};
use protocol::{Component, ErrorCode, Execution};

use crate::event::{EventKind, Options};
use crate::state::Operation;
use crate::{ErrorObject, Head, Outcome, State, Status};

/// The most bytes of a result or of an error's message.
const TEXT_BYTES_MAX: usize = 4096;

/// The most invocations and resumptions, and the most attempts of one step.
const LAST_LEN_MAX: usize = 100;

impl Status {
    /// All statuses.
    pub const ALL: [Self; 5] = [
        Self::Running,
        Self::Succeeded,
        Self::Failed,
        Self::TimedOut,
        Self::Stopped,
    ];

    /// Converts to the status type of ordinary executions.
    pub fn of_execution(self) -> execution::Status {
        match self {
            Self::Running => execution::Status::Running,
            Self::Succeeded => execution::Status::Succeeded,
            Self::Failed | Self::TimedOut => execution::Status::Failed,
            Self::Stopped => execution::Status::Cancelled,
        }
    }
}

impl Head {
    /// The workflow as an execution.
    pub fn to_execution(&self) -> Execution {
        let code = match self.status {
            Status::TimedOut => ErrorCode::DeadlineExceeded,
            Status::Stopped => ErrorCode::Cancelled,
            _ => ErrorCode::FunctionFailed,
        };
        let error = self.error.as_ref().map(|error| Trouble {
            code: code.to_string(),
            component: Component::Function.to_string(),
            message: error.to_string(),
            reason: None,
            status: None,
            answer: String::new(),
        });
        Execution {
            id: self.id,
            space: self.space.clone(),
            function_id: self.function_id.clone(),
            qualifier: None,
            group: self.notify().group,
            status: self.status.of_execution(),
            accepted_at_ms: self.started_at_ms,
            accepted_by: self.node.clone(),
            not_before_ms: self
                .invoke_at_ms
                .filter(|at_ms| self.invocations == 0 && *at_ms > self.started_at_ms),
            ended_at_ms: self.ended_at_ms,
            attempts_made: self.invocations,
            attempts: Vec::new(),
            error,
            callback: self.notify().callback,
            told: self
                .ending
                .iter()
                .flat_map(|ending| ending.told.clone())
                .collect(),
            retry_of: None,
            retried_as: None,
            cancel_requested_at_ms: None,
            idempotency_key: None,
            workflow: Some(Workflow {
                name: self.name(),
                version: self.version,
                is_waiting: self.status == Status::Running && self.invocation.is_none(),
                details_removed: self.is_reduced(),
                is_moving: self.is_moving(),
                move_error: self.trial_error.clone(),
            }),
        }
    }
}

impl State {
    /// Up to `len_max` operations after the first `after`, and the last invocations.
    pub fn timeline(&self, after: usize, len_max: usize) -> Timeline {
        let first = after.saturating_add(1);
        let page = self.operations.iter().skip(first).take(len_max);
        let mut operations: Vec<_> = page
            .map(|operation| self.timeline_operation(operation))
            .collect();
        let running = self
            .head
            .invocation
            .iter()
            .map(|invocation| TimelineInvocation {
                id: invocation.id.clone(),
                started_at_ms: invocation.started_at_ms,
                ended_at_ms: None,
                error: None,
            });
        // The events of steps precede the end of their invocation.
        let mut invocations: Vec<_> = self.completed_invocations().chain(running).collect();
        let mut number = 0;
        for event in &self.events {
            number += usize::from(matches!(event.kind, EventKind::InvocationCompleted { .. }));
            let shown = event
                .operation
                .checked_sub(first)
                .and_then(|index| operations.get_mut(index));
            if let Some(step) = shown.filter(|operation| operation.kind == OperationType::Step) {
                add_attempt(
                    &mut step.attempts,
                    &event.kind,
                    event.at_ms,
                    invocations.get(number),
                );
            }
        }
        invocations.drain(..invocations.len().saturating_sub(LAST_LEN_MAX));
        let end = first.saturating_add(operations.len());
        let next = (end < self.operations.len()).then(|| end - 1);
        Timeline {
            operations,
            invocations,
            resumptions: self.resumptions(),
            next,
        }
    }

    fn resumptions(&self) -> Vec<TimelineResumption> {
        let mut resumptions = Vec::new();
        let mut error = None;
        for event in &self.events {
            match &event.kind {
                EventKind::ExecutionEnded(_, outcome) => error = error_text(outcome),
                EventKind::Resumed { version, .. } => resumptions.push(TimelineResumption {
                    at_ms: event.at_ms,
                    version: *version,
                    error: error.take(),
                }),
                _ => {}
            }
        }
        resumptions.drain(..resumptions.len().saturating_sub(LAST_LEN_MAX));
        resumptions
    }

    fn completed_invocations(&self) -> impl Iterator<Item = TimelineInvocation> {
        self.events.iter().filter_map(|event| match &event.kind {
            EventKind::InvocationCompleted {
                id,
                started_at_ms,
                error,
            } => Some(TimelineInvocation {
                id: id.clone(),
                started_at_ms: *started_at_ms,
                ended_at_ms: Some(event.at_ms),
                error: error.as_deref().map(ErrorObject::to_string),
            }),
            _ => None,
        })
    }

    fn timeline_operation(&self, operation: &Operation) -> TimelineOperation {
        let identity = &operation.identity;
        let result = operation.outcome.result.as_deref();
        let (callback_id, call) = match &operation.options {
            Options::Callback { id, .. } => (Some(id.to_string()), None),
            Options::Call(call) => (None, Some(call)),
            Options::None | Options::Wait { .. } => (None, None),
        };
        // The history has no event for an operation that was open when its workflow ended.
        let (status, ended_at_ms) = match self.head.ended_at_ms {
            Some(at_ms) if !operation.status.is_end() => (OperationStatus::Cancelled, Some(at_ms)),
            _ => (operation.status, operation.ended_at_ms),
        };
        TimelineOperation {
            id: identity.id.clone(),
            parent_id: self.parent_id(operation).map(str::to_owned),
            name: identity.name.clone(),
            kind: identity.kind,
            sub_type: identity.sub_type.clone(),
            status,
            started_at_ms: operation.started_at_ms,
            ended_at_ms,
            due_at_ms: operation
                .due_ms
                .filter(|_| self.head.status == Status::Running),
            callback_id,
            function: call.map(|call| call.function_name.clone()),
            execution: call.and_then(|call| Some(call.target.as_ref()?.id)),
            result: result.map(|text| text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()),
            truncated: result.is_some_and(|text| text.len() > TEXT_BYTES_MAX),
            error: error_text(&operation.outcome),
            attempts: Vec::new(),
            discarded: operation.is_discarded,
        }
    }
}

fn add_attempt(
    attempts: &mut Vec<StepAttempt>,
    kind: &EventKind,
    at_ms: u64,
    invocation: Option<&TimelineInvocation>,
) {
    let outcome = match kind {
        EventKind::Started(_) => None,
        EventKind::Retrying { outcome, .. } | EventKind::Ended { outcome, .. } => Some(outcome),
        _ => return,
    };
    let number = attempts.last().map_or(1, |last| last.number + 1);
    let mut attempt = attempts
        .pop_if(|last| last.ended_at_ms.is_none())
        .unwrap_or(StepAttempt {
            number,
            invocation: None,
            started_at_ms: at_ms,
            ended_at_ms: None,
            error: None,
        });
    attempt.invocation = invocation.map(|invocation| invocation.id.clone());
    (attempt.ended_at_ms, attempt.error) = (outcome.map(|_| at_ms), outcome.and_then(error_text));
    if attempts.len() == LAST_LEN_MAX {
        attempts.remove(0);
    }
    attempts.push(attempt);
}

fn error_text(outcome: &Outcome) -> Option<String> {
    Some(
        outcome
            .error
            .as_ref()?
            .shortened(TEXT_BYTES_MAX)
            .to_string(),
    )
}
