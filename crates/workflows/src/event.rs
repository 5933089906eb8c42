//! The events of an execution's history, as they are stored. They are only ever appended.

use std::fmt;
use std::sync::Arc;

use protocol::function::{BackoffSpec, DurableSpec};
use protocol::invocation::TraceContext;
use protocol::workflow::{OperationStatus, OperationType};
use protocol::{ExecutionId, FunctionId, InvocationId, Version};
use serde::{Deserialize, Serialize};

use crate::Status;

/// Per-event overhead counted towards `workflows.history_max`, excluding payloads.
const EVENT_BYTES: usize = 128;

/// One change of an execution or of an operation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Event {
    #[serde(rename = "t")]
    pub(crate) at_ms: u64,
    /// The position of its operation, in the order of their starts; 0 is the execution.
    #[serde(rename = "o")]
    pub(crate) operation: usize,
    #[serde(rename = "k")]
    pub(crate) kind: EventKind,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum EventKind {
    ExecutionStarted {
        input: Arc<str>,
        trace: TraceContext,
    },
    ExecutionEnded(Status, Outcome),
    InvocationCompleted {
        id: InvocationId,
        started_at_ms: u64,
        error: Option<Arc<ErrorObject>>,
    },
    /// Adds an operation. AWS's history has no such event.
    Created(Arc<Identity>),
    Started(Options),
    /// An attempt of a step has ended, and another follows.
    Retrying {
        attempt: u32,
        delay_seconds: u32,
        outcome: Outcome,
    },
    /// The next attempt of a step may start. AWS's history has no such event.
    Ready,
    Ended {
        status: OperationStatus,
        outcome: Outcome,
        replays_children: bool,
    },
    /// The execution resumes after a failure, or moves to other code.
    Resumed {
        version: Option<Version>,
        force: bool,
        latest: bool,
    },
    /// A context, callback or call is reopened when the execution resumes.
    Reopened,
    /// The operation is hidden from the function, which may reuse its ID. AWS's history has no such event.
    Discarded,
}

/// What never changes about an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub(crate) id: String,
    pub(crate) kind: OperationType,
    /// The position of its context.
    pub(crate) parent: Option<usize>,
    pub(crate) name: Option<String>,
    pub(crate) sub_type: Option<String>,
}

/// How an operation was started.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) enum Options {
    #[default]
    None,
    Wait {
        seconds: u32,
    },
    /// A timeout of 0 means no limit.
    Callback {
        id: Arc<str>,
        timeout_seconds: u32,
        heartbeat_seconds: u32,
    },
    Call(Arc<CallOptions>),
}

/// A call of another function, which runs as an execution of its own.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct CallOptions {
    /// The target name as the workflow wrote it.
    pub(crate) function_name: String,
    pub(crate) tenant_id: Option<String>,
    pub(crate) input: Arc<str>,
    /// `None` if there is no such function.
    pub(crate) target: Option<Target>,
}

/// The execution that is to be started, and what it runs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Target {
    pub(crate) id: ExecutionId,
    pub(crate) function_id: FunctionId,
    pub(crate) version: Option<Version>,
    /// `None` for a function that is called with the input itself.
    pub(crate) durable: Option<DurableSpec>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) retry: Option<CallRetry>,
}

/// The retry policy for calling a non-durable function. Without one, the call is retried only if its node is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CallRetry {
    pub(crate) attempts: u32,
    #[serde(default)]
    pub(crate) backoff: BackoffSpec,
}

/// The result or the error of an execution, an operation or an attempt. Results are opaque.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<Arc<str>>,
    /// The error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Arc<ErrorObject>>,
}

/// An error in the form of AWS's API. Runtimes write the same names in camel case.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ErrorObject {
    /// The error's class name.
    #[serde(alias = "errorType", skip_serializing_if = "Option::is_none")]
    pub error_type: Option<String>,
    /// What went wrong.
    #[serde(alias = "errorMessage", skip_serializing_if = "Option::is_none")]
    pub error_message: Option<String>,
    /// Anything that its sender attached.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error_data: Option<String>,
    /// Where it was thrown.
    #[serde(alias = "stackTrace", skip_serializing_if = "Option::is_none")]
    pub stack_trace: Option<Vec<String>>,
}

impl Event {
    /// Returns the size counted towards `workflows.history_max`.
    pub(crate) fn bytes(&self) -> usize {
        EVENT_BYTES
            + match &self.kind {
                EventKind::ExecutionStarted { input, .. } => input.len(),
                EventKind::Started(Options::Call(call)) => call.input.len(),
                EventKind::ExecutionEnded(_, outcome)
                | EventKind::Retrying { outcome, .. }
                | EventKind::Ended { outcome, .. } => outcome.bytes(),
                EventKind::InvocationCompleted { error, .. } => {
                    error.as_deref().map_or(0, ErrorObject::bytes)
                }
                EventKind::Created(identity) => identity.name.as_ref().map_or(0, String::len),
                EventKind::Started(_)
                | EventKind::Ready
                | EventKind::Resumed { .. }
                | EventKind::Reopened
                | EventKind::Discarded => 0,
            }
    }
}

impl Outcome {
    /// A result.
    pub fn result(result: Option<Arc<str>>) -> Self {
        let error = None;
        Self { result, error }
    }

    /// An error.
    pub fn error(error: ErrorObject) -> Self {
        let result = None;
        let error = Some(Arc::new(error));
        Self { result, error }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.result.as_deref().map_or(0, str::len)
            + self.error.as_deref().map_or(0, ErrorObject::bytes)
    }
}

impl ErrorObject {
    /// An error with a type and a message.
    pub fn new(error_type: &str, message: impl Into<String>) -> Self {
        Self {
            error_type: Some(error_type.to_owned()),
            error_message: Some(message.into()),
            ..Self::default()
        }
    }

    /// Reads an error that a client sent; an empty body is an error without details.
    ///
    /// # Errors
    /// When the body is something else.
    pub fn parse(body: &[u8]) -> Result<Self, crate::TransitionError> {
        if body.trim_ascii().is_empty() {
            return Ok(Self::default());
        }
        let object = serde_json::from_slice::<serde_json::Map<_, _>>(body);
        let error = object.and_then(|object| serde_json::from_value(object.into()));
        error.map_err(|error| {
            crate::TransitionError::Invalid(format!(
                "the body is not a valid error, expected an object with ErrorType, ErrorMessage or ErrorData: {error}"
            ))
        })
    }

    /// The error as a runtime reports it, which is how `Invoke` answers.
    pub fn to_runtime_json(&self) -> String {
        let error = crate::aws::object([
            ("errorType", self.error_type.clone().into()),
            ("errorMessage", self.error_message.clone().into()),
            ("errorData", self.error_data.clone().into()),
            ("stackTrace", self.stack_trace.clone().into()),
        ]);
        error.to_string()
    }

    /// Keeps only the type and message, each truncated to `bytes_max`.
    #[must_use]
    pub fn shortened(&self, bytes_max: usize) -> Self {
        let cut = |text: &String| text[..text.floor_char_boundary(bytes_max)].to_owned();
        Self {
            error_type: self.error_type.as_ref().map(cut),
            error_message: self.error_message.as_ref().map(cut),
            ..Self::default()
        }
    }

    fn bytes(&self) -> usize {
        let fields = [&self.error_type, &self.error_message, &self.error_data];
        let texts = fields.into_iter().flatten();
        let texts = texts.chain(self.stack_trace.iter().flatten());
        texts.map(|text| size_of::<String>() + text.len()).sum()
    }
}

impl fmt::Display for ErrorObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.error_type, &self.error_message) {
            (Some(kind), Some(message)) => write!(f, "{kind}: {message}"),
            (Some(text), None) | (None, Some(text)) => f.write_str(text),
            (None, None) => f.write_str("an error without details"),
        }
    }
}
