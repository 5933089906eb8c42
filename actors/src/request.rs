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
    pub space: Space,
    pub function_id: FunctionId,
    /// The version to run; `None` for the function's own record, which can still be changed.
    pub version: Option<Version>,
    /// Whether the caller named `$LATEST`. Otherwise, a workflow of an application without a `version` runs its live release.
    pub is_latest_named: bool,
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
    /// Whether the gateway has already counted this call towards the rate limits, before it collected the body.
    pub is_rate_counted: bool,
}

/// An invocation to which the function responded. The body may still be streaming.
#[derive(Debug)]
pub struct CompletedInvocation {
    pub reply: Reply,
    /// The name of the node that ran the function.
    pub node: Arc<str>,
    /// Whether the start was cold or warm.
    pub start: StartKind,
    /// Whether the function ran on a peer.
    pub is_forwarded: bool,
    /// How long each phase took.
    pub phases: Phases,
    /// The status of the tightest rate limit that applied.
    pub rate_limit_status: Option<RateLimitStatus>,
}

/// An invocation that failed.
#[derive(Debug, Clone)]
pub struct FailedInvocation {
    /// The cause, the node, and whether the function may have run.
    pub failure: Failure,
    /// Whether the invocation was forwarded to a peer.
    pub is_forwarded: bool,
    /// The durations of the phases that were reached. `route` is unset if no node accepted the invocation.
    pub phases: Phases,
    /// The status of the tightest rate limit that applied, or of the one that rejected the invocation.
    pub rate_limit_status: Option<RateLimitStatus>,
}

impl Request {
    /// The caller must still set the invocation's deadline.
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
