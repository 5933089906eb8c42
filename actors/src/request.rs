//! A request to run a function, and its outcomes.

use std::sync::Arc;

use bytes::Bytes;
use limits::RateLimitStatus;
use protocol::invocation::{Call, StartKind, TraceContext};
use protocol::{
    Deadline, Failure, FunctionId, Hop, Invocation, InvocationId, Phases, Reply, Space, Version,
};
use tokio::time::Instant;

/// A client's request to run a function.
#[derive(Debug, Clone)]
pub struct Request {
    /// The invocation's id in headers, logs and traces.
    pub id: InvocationId,
    /// The function's space.
    pub space: Space,
    /// The function.
    pub function_id: FunctionId,
    /// The version to run; `None` for the function's own record, which can still be changed.
    pub version: Option<Version>,
    /// The whole payload.
    pub payload: Bytes,
    /// The payload's media type.
    pub content_type: String,
    /// How to call the function, if not as `POST /invoke` does.
    pub call: Option<Arc<Call>>,
    /// W3C trace context of the request's span.
    pub trace: TraceContext,
    /// When the client's request began, if authorizers were called before; the deadline counts from then.
    pub begun: Option<Instant>,
    /// Whether this is a release's own check or command. Such a call bypasses rate and concurrency limits, and may reach a
    /// worker or a version that does not own its volumes yet. Nested calls do not inherit this.
    pub is_from_release: bool,
}

/// An invocation that the function answered. A streaming body may still be under way.
#[derive(Debug)]
pub struct CompletedInvocation {
    /// The function's reply.
    pub reply: Reply,
    /// The name of the node where it ran.
    pub node: Arc<str>,
    /// Whether the start was cold or warm.
    pub start: StartKind,
    /// Whether it ran on a peer.
    pub is_forwarded: bool,
    /// How long each phase took.
    pub phases: Phases,
    /// The status of the tightest rate limit that applied.
    pub rate_limit_status: Option<RateLimitStatus>,
}

/// An invocation that the function did not answer.
#[derive(Debug, Clone)]
pub struct FailedInvocation {
    /// Why, where, and whether it may have run.
    pub failure: Failure,
    /// Whether it was forwarded to a peer.
    pub is_forwarded: bool,
    /// How long each phase took, as far as the invocation got; no `route` when no node took it.
    pub phases: Phases,
    /// The status of the tightest rate limit that applied, or that refused the invocation.
    pub rate_limit_status: Option<RateLimitStatus>,
}

impl Request {
    /// Its deadline is still to be set.
    pub(crate) fn into_invocation(self, begun: Instant) -> Invocation {
        Invocation {
            id: self.id,
            space: self.space,
            function_id: self.function_id,
            payload: self.payload,
            content_type: self.content_type,
            call: self.call,
            deadline: Deadline::at(begun.into_std()),
            hop: Hop::Direct,
            trace: self.trace,
        }
    }
}
