//! The closed list of error codes, and what else every error states: its component, and whether the function ran.

use std::fmt;

use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

use crate::reason::{FieldPath, Reason};

/// What went wrong, as clients and metrics see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum ErrorCode {
    /// The request is malformed: a missing or wrongly typed field, broken JSON, a value out of range.
    InvalidRequest,
    /// No valid credential came with the request.
    Unauthorized,
    /// The request is understood and not allowed: wrong Host, Origin or role.
    Forbidden,
    /// The function is not registered in that space.
    FunctionNotFound,
    /// The resource, other than a function, does not exist: a path, or a version or alias of a function.
    NotFound,
    /// The path does not support the method.
    MethodNotAllowed,
    /// The record exists already, or changed meanwhile.
    Conflict,
    /// The payload or the response exceeds its size limit.
    PayloadTooLarge,
    /// The function's own limit (its slots and waiters) is reached.
    FunctionBusy,
    /// A rate limit or quota of the caller, the function or the space is exceeded.
    RateLimited,
    /// The node's own limit (memory, instances, calls in flight) is reached everywhere.
    Overloaded,
    /// The node is draining and admits nothing new.
    Draining,
    /// The function ran and failed by itself.
    FunctionFailed,
    /// The function's response violates its contract.
    MalformedAnswer,
    /// An instance could not be started.
    StartFailed,
    /// The image exists neither on a live node's engine nor in a registry.
    ImageNotFound,
    /// The container engine is missing, down or hung.
    EngineUnavailable,
    /// The function's endpoint refused the connection or is ejected after repeated failures, or its cloud does not accept the
    /// call.
    Unreachable,
    /// The node or instance was lost while the function may have been running.
    Interrupted,
    /// The deadline passed.
    DeadlineExceeded,
    /// The caller disconnected or cancelled the call.
    Cancelled,
    /// A queued event exceeded its maximum age before it was delivered.
    Expired,
    /// The config store cannot be reached.
    StoreUnavailable,
    /// A plugin rejected the event.
    Vetoed,
    /// A required plugin failed or timed out.
    PluginFailed,
    /// A peer speaks another protocol version or sent a malformed message.
    PeerProtocol,
    /// A bug or a broken invariant; the log says more.
    Internal,
}

impl ErrorCode {
    /// Returns the code, as in `x-hearth-error` and in bodies.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// What an error says about the function: only [`Effect::Refused`] is always safe to retry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Effect {
    /// Nothing ran.
    Refused,
    /// The function may have run, wholly or in part.
    Interrupted,
    /// The function ran and failed by itself.
    Finished,
}

/// The part of the system an error comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Component {
    /// The HTTP edge.
    Gateway,
    /// Another node, or the connection to it.
    Peer,
    /// What runs functions: the engine, a process, an outbound call.
    Provider,
    /// The user's own function.
    Function,
    /// The config store.
    Store,
    /// The queue.
    Queue,
    /// A plugin.
    Plugin,
}

impl Component {
    /// Returns the component, as in `x-hearth-error` and in bodies.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl fmt::Display for Component {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// An error that crosses the boundary of a crate or a node: all that a client or the retry logic may know of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// What went wrong.
    pub code: ErrorCode,
    /// The component that reported the error.
    pub component: Component,
    /// Whether the function may have run.
    pub effect: Effect,
    /// What was tried and with which value; lower case, no full stop, no internals.
    pub message: String,
    /// The cause, where the code is too general to act on.
    #[serde(
        default,
        deserialize_with = "Reason::if_known",
        skip_serializing_if = "Option::is_none"
    )]
    pub reason: Option<Reason>,
    /// The field that the error is about. It is boxed because the result of every call has space for a failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub field: Option<Box<FieldPath>>,
    /// The node on which the error occurred, if not the responding node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Milliseconds after which another attempt makes sense.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u64>,
    /// The response with which the function reported its failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answered: Option<Box<FailureResponse>>,
    /// Whether automatic retries must stop: the function may still be running and is not idempotent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_last: bool,
    /// Whether a job's instance failed while it ran other calls too, so that the job may not be at fault.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_shared_crash: bool,
}

/// A response with which a function reported its failure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailureResponse {
    /// The HTTP status.
    pub status: u16,
    /// The beginning of the body.
    pub said: String,
    /// Milliseconds after which the function wants to be called again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u64>,
}

impl Failure {
    /// Builds a failure without node and retry hint; callers that know them add them.
    pub fn new(
        code: ErrorCode,
        component: Component,
        effect: Effect,
        message: impl Into<String>,
    ) -> Self {
        Self {
            code,
            component,
            effect,
            message: message.into(),
            reason: None,
            field: None,
            node: None,
            retry_after_ms: None,
            answered: None,
            is_last: false,
            is_shared_crash: false,
        }
    }

    /// Sets the reason.
    #[must_use]
    pub fn with_reason(mut self, reason: impl Into<Option<Reason>>) -> Self {
        self.reason = reason.into();
        self
    }

    /// Sets the field that the error is about.
    #[must_use]
    pub fn with_field(mut self, path: impl Into<String>) -> Self {
        self.field = Some(Box::new(path.into().into()));
        self
    }

    /// Whether the failure has this reason.
    pub fn has_reason(&self, reason: Reason) -> bool {
        self.reason == Some(reason)
    }

    /// The field that the failure is about.
    pub fn field(&self) -> Option<&str> {
        self.field.as_deref().map(FieldPath::as_str)
    }

    /// Sets the node on which the error occurred, unless it is already set.
    #[must_use]
    pub fn at_node(mut self, name: &str) -> Self {
        self.node.get_or_insert_with(|| name.to_owned());
        self
    }

    /// Adds the time after which another attempt makes sense.
    #[must_use]
    pub fn retry_after_ms(mut self, milliseconds: u64) -> Self {
        self.retry_after_ms = Some(milliseconds);
        self
    }
}
