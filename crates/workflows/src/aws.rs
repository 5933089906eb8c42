//! Converts executions, operations and invocation payloads to and from AWS Lambda's JSON.

use std::sync::Arc;

use config::settings::LambdaSettings;
use protocol::version::LATEST;
use protocol::workflow::OperationType;
use protocol::{ExecutionId, FunctionId, Version};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::event::Options;
use crate::state::{Answer, CheckpointAck, Operation, after};
use crate::{ErrorObject, Head, Outcome, State};

mod history;

pub use history::HistoryQuery;

/// The payload size limit of a page. The first operation is included even if it is larger.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// Estimated size of an operation in a page, excluding payloads.
const OPERATION_BYTES: usize = 400;

/// Writes the ARNs of a cluster.
#[derive(Debug, Clone)]
pub struct Arns(String);

/// The unit of timestamps: milliseconds in the payload of an invocation, seconds in the API.
#[derive(Debug, Clone, Copy)]
enum Unit {
    Milliseconds,
    Seconds,
}

impl Arns {
    /// Creates an ARN builder for the configured region and account.
    pub fn new(settings: &LambdaSettings) -> Self {
        Self(format!(
            "arn:aws:lambda:{}:{}:function",
            settings.region, settings.account_id
        ))
    }

    /// The ARN of an execution.
    pub fn execution(&self, head: &Head) -> String {
        self.of((&head.function_id, head.version), &head.name(), head.id)
    }

    /// An execution as `ListDurableExecutionsByFunction` shows it.
    pub fn summary(&self, head: &Head) -> Value {
        object([
            ("DurableExecutionArn", self.execution(head).into()),
            ("DurableExecutionName", head.name().into()),
            (
                "FunctionArn",
                self.function(&head.function_id, head.version).into(),
            ),
            ("Status", json!(head.status)),
            ("StartTimestamp", Unit::Seconds.time(head.started_at_ms)),
            ("EndTimestamp", Unit::Seconds.time(head.ended_at_ms)),
        ])
    }

    /// Builds the `GetDurableExecution` response.
    pub fn detail(&self, state: &State, includes_data: bool) -> Value {
        let head = &state.head;
        let outcome = state.outcome();
        let durable = head.durable.map(|spec| {
            json!({"ExecutionTimeout": spec.timeout_seconds(), "RetentionPeriodInDays": spec.retention_days()})
        });
        let data = |value: Value| if includes_data { value } else { Value::Null };
        let input = (!head.is_reduced()).then(|| state.input());
        let more = object([
            ("Version", version_name(head.version).into()),
            ("DurableConfig", durable.into()),
            (
                "ExecutionDataIncluded",
                (includes_data && !head.is_reduced()).into(),
            ),
            ("DetailsRemoved", head.is_reduced().then_some(true).into()),
            ("InputPayload", data(json!(input))),
            ("Result", data(json!(outcome.result))),
            ("Error", data(json!(outcome.error))),
        ]);
        merge(self.summary(head), more)
    }

    fn function(&self, id: &FunctionId, version: Option<Version>) -> String {
        format!("{}:{id}:{}", self.0, version_name(version))
    }

    fn of(
        &self,
        (function_id, version): (&FunctionId, Option<Version>),
        name: &str,
        id: ExecutionId,
    ) -> String {
        format!(
            "{}/durable-execution/{name}/{id}",
            self.function(function_id, version)
        )
    }
}

/// The id in the ARN of an execution.
pub fn execution_id_of(arn: &str) -> Option<ExecutionId> {
    let (_, rest) = arn
        .strip_prefix("arn:")?
        .split_once("/durable-execution/")?;
    rest.split_once('/')?.1.parse().ok()
}

impl State {
    /// Builds an invocation payload of at most about `bytes_max`. The SDK fetches the remaining operations from the
    /// API.
    pub(crate) fn invocation_payload(&self, arns: &Arns, token: &str, bytes_max: usize) -> Vec<u8> {
        let updated = self.changed_since(self.head.events_seen);
        let updated: Vec<_> = updated.map(|operation| &operation.identity.id).collect();
        let limits = (0, usize::MAX, bytes_max.min(PAGE_BYTES_MAX));
        let mut payload = json!({
            "DurableExecutionArn": arns.execution(&self.head),
            "CheckpointToken": token,
            "UpdatedOperationIds": updated,
        });
        payload["InitialExecutionState"] = self.page(0, limits, Unit::Milliseconds);
        serde_json::to_vec(&payload).expect("a value can be serialized")
    }

    /// Builds the `GetDurableExecutionState` response, starting at operation `from`.
    pub(crate) fn operations_page(&self, from: usize, len_max: usize) -> Value {
        self.page(from, (1, len_max, PAGE_BYTES_MAX), Unit::Seconds)
    }

    /// Builds the `CheckpointDurableExecution` response.
    pub(crate) fn acknowledgement(&self, acknowledged: CheckpointAck) -> Value {
        let changed = self.changed_since(acknowledged.since);
        let changed = changed.map(|operation| self.operation(operation, Unit::Seconds));
        object([
            ("CheckpointToken", acknowledged.token.into()),
            (
                "NewExecutionState",
                object([("Operations", changed.collect())]),
            ),
        ])
    }

    /// Leaves out discarded operations, and the descendants of ended contexts, which a replay does not visit.
    fn page(
        &self,
        from: usize,
        (len_min, len_max, bytes_max): (usize, usize, usize),
        unit: Unit,
    ) -> Value {
        let mut hides_children = Vec::with_capacity(self.operations.len());
        let mut page = Vec::new();
        let mut bytes = 0;
        let mut next = None;
        for (position, operation) in self.operations.iter().enumerate() {
            let is_hidden = operation.is_discarded
                || operation
                    .identity
                    .parent
                    .is_some_and(|parent| hides_children[parent]);
            hides_children
                .push(is_hidden || (operation.status.is_end() && !operation.replays_children));
            if is_hidden || position < from {
                continue;
            }
            bytes += OPERATION_BYTES
                + if position == 0 {
                    self.input().len()
                } else {
                    operation.outcome.bytes()
                };
            if page.len() == len_max || (bytes > bytes_max && page.len() >= len_min) {
                next = Some(position.to_string());
                break;
            }
            page.push(self.operation(operation, unit));
        }
        object([("Operations", page.into()), ("NextMarker", next.into())])
    }

    fn operation(&self, operation: &Operation, unit: Unit) -> Value {
        let identity = &operation.identity;
        let outcome = &operation.outcome;
        let result = ("Result", json!(outcome.result));
        let error = ("Error", json!(outcome.error));
        let details = match (identity.kind, &operation.options) {
            (OperationType::Execution, _) => {
                ("ExecutionDetails", json!({"InputPayload": self.input()}))
            }
            (OperationType::Context, _) => {
                let replays = ("ReplayChildren", operation.replays_children.into());
                ("ContextDetails", object([replays, result, error]))
            }
            (OperationType::Step, _) => {
                let next = ("NextAttemptTimestamp", unit.time(operation.due_ms));
                (
                    "StepDetails",
                    object([("Attempt", operation.attempts.into()), next, result, error]),
                )
            }
            (_, Options::Wait { seconds }) => {
                let end = unit.time(after(operation.started_at_ms, *seconds));
                ("WaitDetails", object([("ScheduledEndTimestamp", end)]))
            }
            (_, Options::Callback { id, .. }) => (
                "CallbackDetails",
                object([("CallbackId", json!(id)), result, error]),
            ),
            _ => ("ChainedInvokeDetails", object([result, error])),
        };
        let fields = object([
            ("Type", json!(identity.kind)),
            ("Status", json!(operation.status)),
            ("StartTimestamp", unit.time(operation.started_at_ms)),
            ("EndTimestamp", unit.time(operation.ended_at_ms)),
            details,
        ]);
        merge(fields, self.identity(operation))
    }

    fn identity(&self, operation: &Operation) -> Value {
        let identity = &operation.identity;
        object([
            ("Id", json!(identity.id)),
            ("ParentId", self.parent_id(operation).into()),
            ("Name", json!(identity.name)),
            ("SubType", json!(identity.sub_type)),
        ])
    }
}

impl Answer {
    /// Reads what a durable function has returned.
    pub(crate) fn parse(body: &[u8]) -> Self {
        #[derive(Deserialize)]
        #[serde(rename_all = "PascalCase")]
        struct HandlerOutput {
            status: String,
            result: Option<Arc<str>>,
            error: Option<Arc<ErrorObject>>,
        }
        match serde_json::from_slice::<HandlerOutput>(body) {
            Ok(returned) if returned.status == "PENDING" => Self::Pending,
            Ok(returned) if returned.status == "SUCCEEDED" => {
                Self::Succeeded(Outcome::result(returned.result))
            }
            Ok(HandlerOutput { status, error, .. }) if status == "FAILED" => {
                Self::Failed(Outcome {
                    result: None,
                    error,
                })
            }
            _ => {
                let shown = String::from_utf8_lossy(&body[..body.len().min(100)]);
                let why = format!(
                    "expected a handler wrapped by AWS's durable execution SDK, but the function returned {shown}"
                );
                Self::Failed(Outcome::error(ErrorObject::new(
                    "InvalidParameterValueException",
                    why,
                )))
            }
        }
    }
}

impl Unit {
    fn time(self, ms: impl Into<Option<u64>>) -> Value {
        match (self, ms.into()) {
            (_, None) => Value::Null,
            (Self::Milliseconds, Some(ms)) => ms.into(),
            (Self::Seconds, Some(ms)) => (ms as f64 / 1000.0).into(),
        }
    }
}

fn version_name(version: Option<Version>) -> String {
    version.map_or_else(|| LATEST.to_owned(), |version| version.to_string())
}

/// An object without the members that are null.
pub(crate) fn object<const N: usize>(members: [(&str, Value); N]) -> Value {
    let members = members.into_iter().filter(|(_, value)| !value.is_null());
    Value::Object(
        members
            .map(|(name, value)| (name.to_owned(), value))
            .collect(),
    )
}

fn merge(mut first: Value, second: Value) -> Value {
    if let (Value::Object(first), Value::Object(second)) = (&mut first, second) {
        first.extend(second);
    }
    first
}
