//! The history of an execution as `GetDurableExecutionHistory` shows it.

use protocol::workflow::{OperationStatus, OperationType};
use serde::Serialize;
use serde_json::{Value, json};

use super::{Arns, Unit, merge, object, version_name};
use crate::event::{Event, EventKind, Options};
use crate::state::{Operation, after};
use crate::{Outcome, State, Status};

/// A page ends once its payloads exceed this. Some clients, such as AWS's conformance suite, read only the first.
const PAGE_BYTES_MAX: usize = 5 << 20;

/// Selects a page of events.
#[derive(Debug, Clone, Copy)]
pub struct HistoryQuery {
    /// The id of its first event.
    pub from: Option<usize>,
    /// The maximum number of events.
    pub len_max: usize,
    /// Whether the newest comes first.
    pub is_reversed: bool,
    /// Whether events have their payloads.
    pub includes_data: bool,
}

struct History<'a> {
    state: &'a State,
    arns: &'a Arns,
    includes_data: bool,
}

impl Arns {
    /// A page of the history of an execution.
    pub fn history(&self, state: &State, query: HistoryQuery) -> Value {
        let is_shown = |event: &&Event| {
            !matches!(
                event.kind,
                EventKind::Created(_) | EventKind::Ready | EventKind::Discarded
            )
        };
        let mut events: Vec<_> = (1_usize..)
            .zip(state.events.iter().filter(is_shown))
            .collect();
        if query.is_reversed {
            events.reverse();
        }
        let history = History {
            state,
            arns: self,
            includes_data: query.includes_data && !state.head.is_reduced(),
        };
        let events = events
            .into_iter()
            .skip_while(|(id, _)| query.from.is_some_and(|from| from != *id));
        let mut page = Vec::new();
        let mut bytes = 0;
        let mut next = None;
        for (id, event) in events {
            if page.len() == query.len_max || (query.includes_data && bytes > PAGE_BYTES_MAX) {
                next = Some(id.to_string());
                break;
            }
            bytes += event.bytes();
            page.push(history.event(id, event));
        }
        let is_removed = state.head.is_reduced().then_some(true);
        object([
            ("Events", page.into()),
            ("NextMarker", next.into()),
            ("DetailsRemoved", is_removed.into()),
        ])
    }
}

impl History<'_> {
    fn event(&self, id: usize, event: &Event) -> Value {
        let operation = &self.state.operations[event.operation];
        let subject = match operation.identity.kind {
            OperationType::Execution => "Execution",
            OperationType::Context => "Context",
            OperationType::Step => "Step",
            OperationType::Wait => "Wait",
            OperationType::Callback => "Callback",
            OperationType::ChainedInvoke => "ChainedInvoke",
        };
        let (change, details) = self.details(operation, event);
        let (name, identity) = match event.kind {
            EventKind::InvocationCompleted { .. } => (format!("Invocation{change}"), Value::Null),
            _ => (format!("{subject}{change}"), self.state.identity(operation)),
        };
        let fields = object([
            ("EventId", id.into()),
            ("EventTimestamp", Unit::Seconds.time(event.at_ms)),
            (&format!("{name}Details"), details),
            ("EventType", name.into()),
        ]);
        merge(fields, identity)
    }

    fn details(&self, operation: &Operation, event: &Event) -> (&'static str, Value) {
        match &event.kind {
            EventKind::ExecutionStarted { input, .. } => {
                let seconds = self
                    .state
                    .head
                    .durable
                    .unwrap_or_default()
                    .timeout_seconds();
                (
                    "Started",
                    object([
                        ("Input", self.wrap(input)),
                        ("ExecutionTimeout", seconds.into()),
                    ]),
                )
            }
            EventKind::ExecutionEnded(status, outcome) => {
                let change = match status {
                    Status::Succeeded => "Succeeded",
                    Status::TimedOut => "TimedOut",
                    Status::Stopped => "Stopped",
                    Status::Failed | Status::Running => "Failed",
                };
                (change, self.outcome(*status == Status::Succeeded, outcome))
            }
            EventKind::InvocationCompleted {
                id,
                started_at_ms,
                error,
            } => {
                let details = object([
                    ("StartTimestamp", Unit::Seconds.time(*started_at_ms)),
                    ("EndTimestamp", Unit::Seconds.time(event.at_ms)),
                    ("RequestId", json!(id)),
                    ("Error", error.as_ref().map(|error| self.wrap(error)).into()),
                ]);
                ("Completed", details)
            }
            EventKind::Started(options) => ("Started", self.options(options, event.at_ms)),
            EventKind::Retrying {
                attempt,
                delay_seconds,
                outcome,
            } => {
                let retry = json!({"RetryDetails": {"CurrentAttempt": attempt, "NextAttemptDelaySeconds": delay_seconds}});
                let change = if outcome.error.is_some() {
                    "Failed"
                } else {
                    "Succeeded"
                };
                (
                    change,
                    merge(retry, self.outcome(outcome.error.is_none(), outcome)),
                )
            }
            EventKind::Ended {
                status, outcome, ..
            } => self.end(operation, *status, outcome),
            EventKind::Resumed { version, .. } => {
                let reason = format!("resumed on version {}", version_name(*version));
                let details = object([
                    ("ResumeRequestTimestamp", Unit::Seconds.time(event.at_ms)),
                    ("Reason", reason.into()),
                ]);
                ("Resumed", details)
            }
            EventKind::Reopened => ("Started", self.options(&operation.options, event.at_ms)),
            EventKind::Created(_) | EventKind::Ready | EventKind::Discarded => ("", Value::Null),
        }
    }

    fn options(&self, options: &Options, at_ms: u64) -> Value {
        let limit = |seconds: &u32| (*seconds > 0).then_some(*seconds).into();
        match options {
            Options::None => json!({}),
            Options::Wait { seconds } => {
                json!({"Duration": seconds, "ScheduledEndTimestamp": Unit::Seconds.time(after(at_ms, *seconds))})
            }
            Options::Callback {
                id,
                timeout_seconds,
                heartbeat_seconds,
            } => object([
                ("CallbackId", json!(id)),
                ("Timeout", limit(timeout_seconds)),
                ("HeartbeatTimeout", limit(heartbeat_seconds)),
            ]),
            Options::Call(call) => {
                let target = call.target.as_ref();
                let arn = target.map(|target| {
                    self.arns.of(
                        (&target.function_id, target.version),
                        &target.id.to_string(),
                        target.id,
                    )
                });
                object([
                    ("FunctionName", json!(call.function_name)),
                    ("TenantId", json!(call.tenant_id)),
                    ("Input", self.wrap(&call.input)),
                    (
                        "ExecutedVersion",
                        target.map(|target| version_name(target.version)).into(),
                    ),
                    ("DurableExecutionArn", arn.into()),
                ])
            }
        }
    }

    fn end(
        &self,
        operation: &Operation,
        status: OperationStatus,
        outcome: &Outcome,
    ) -> (&'static str, Value) {
        let change = match status {
            OperationStatus::Succeeded => "Succeeded",
            OperationStatus::Cancelled => "Cancelled",
            OperationStatus::TimedOut => "TimedOut",
            OperationStatus::Stopped => "Stopped",
            _ => "Failed",
        };
        let is_success = status == OperationStatus::Succeeded;
        let details = self.outcome(is_success, outcome);
        match (operation.identity.kind, &operation.options) {
            (_, Options::Wait { seconds }) if is_success => (change, json!({"Duration": seconds})),
            (OperationType::Step, _) => (
                change,
                merge(
                    details,
                    json!({"RetryDetails": {"CurrentAttempt": operation.attempts}}),
                ),
            ),
            _ => (change, details),
        }
    }

    fn outcome(&self, is_success: bool, outcome: &Outcome) -> Value {
        if is_success {
            object([("Result", self.wrap(&outcome.result))])
        } else {
            object([("Error", self.wrap(&outcome.error))])
        }
    }

    fn wrap(&self, payload: &impl Serialize) -> Value {
        let payload = self.includes_data.then(|| json!(payload));
        object([
            ("Payload", payload.into()),
            ("Truncated", (!self.includes_data).into()),
        ])
    }
}
