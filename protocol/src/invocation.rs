//! An invocation, which is one request to run a function, and its response.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::{FunctionId, InvocationId, NodeId, Space};

mod body;
mod call;
mod chain;
mod deadline;
mod headers;
mod job;
mod request_stream;
mod run_exit;

pub use body::{Body, BodyStream};
pub use call::{AnswerRule, Call, RedirectRule, is_hop_by_hop};
pub use chain::{Chain, WaitingCall};
pub use deadline::Deadline;
pub use headers::Headers;
pub use job::JobAttempt;
pub use request_stream::{RequestChunks, RequestStream, StreamKind};
pub use run_exit::{Outcome, RunExit};

/// A request to run a function, as every layer passes it on.
#[derive(Debug, Clone)]
pub struct Invocation {
    /// The ID used in headers, logs and traces on every node.
    pub id: InvocationId,
    /// The function's space.
    pub space: Space,
    /// The function.
    pub function_id: FunctionId,
    /// The complete payload, already checked against the function's `bodyBytes`.
    pub payload: Bytes,
    /// The media type to pass to the function; empty if there is none.
    pub content_type: String,
    /// How the function is called, where that differs from `POST /invoke`.
    pub call: Option<Arc<Call>>,
    /// When the caller stops waiting.
    pub deadline: Deadline,
    /// Whether the invocation came from a client or a peer.
    pub hop: Hop,
    /// The W3C trace context to propagate.
    pub trace: TraceContext,
}

impl Invocation {
    /// Whether this is a client request to a domain.
    pub fn is_visit(&self) -> bool {
        self.call.as_ref().is_some_and(|call| call.is_visit)
    }

    /// The attempt, if this invocation runs a job.
    pub fn job(&self) -> Option<&JobAttempt> {
        self.trace.chain.as_ref()?.job.as_ref()
    }

    /// The stream that the client sends instead of a payload, if any.
    pub fn request_stream(&self) -> Option<&RequestStream> {
        self.call.as_deref()?.stream.as_ref()
    }
}

/// The context that an invocation propagates: the verbatim W3C trace headers, and its chain.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceContext {
    /// The `traceparent` header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
    /// The `tracestate` header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// The calls and deliveries that caused the invocation, unless a client made it. Functions see only its `job`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chain: Option<Arc<Chain>>,
}

impl TraceContext {
    /// The deadline of the parent call, if a function made this one.
    pub fn caller_deadline(&self) -> Option<Deadline> {
        self.chain.as_ref()?.caller_deadline
    }
}

/// Where an invocation came from. There is one hop at most: a forwarded one is never forwarded again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Hop {
    /// From a client.
    Direct,
    /// Forwarded by this peer.
    Forwarded(NodeId),
}

/// A function's response.
#[derive(Debug, Default)]
pub struct Reply {
    /// The HTTP status of an `http` contract; 200 for a `stdio` run that exited with 0.
    pub status: u16,
    /// The media type of the body, if the function named one.
    pub content_type: Option<String>,
    /// The remaining end-to-end headers, with lower-case names. Filled only for [`AnswerRule::Whole`].
    pub headers: Headers,
    /// The body, either buffered within the response size limit or streamed.
    pub body: Body,
    /// How the process exited. Set only for [`AnswerRule::Output`].
    pub ended: Option<Box<RunExit>>,
}

/// How long each phase of an invocation took, in microseconds; a phase that did not happen is absent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Phases {
    /// Waiting for a slot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<u64>,
    /// Choosing where to run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route: Option<u64>,
    /// The round trip to the peer, excluding the phases that the peer reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forward: Option<u64>,
    /// Pulling the image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pull: Option<u64>,
    /// Creating the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub create: Option<u64>,
    /// Starting the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<u64>,
    /// Waiting until the instance accepted connections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready: Option<u64>,
    /// Running the function, from sending the payload until the complete response arrives, or the headers of a streamed
    /// one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<u64>,
}

impl Phases {
    /// The phases that happened, in the order of the `server-timing` header, with microseconds.
    pub fn named(&self) -> impl Iterator<Item = (&'static str, u64)> {
        [
            ("queue", self.queue),
            ("route", self.route),
            ("forward", self.forward),
            ("pull", self.pull),
            ("create", self.create),
            ("start", self.start),
            ("ready", self.ready),
            ("run", self.run),
        ]
        .into_iter()
        .filter_map(|(name, micros)| micros.map(|micros| (name, micros)))
    }

    /// The sum of all phases that happened, in microseconds.
    pub fn total(&self) -> u64 {
        let Self {
            queue,
            route,
            forward,
            pull,
            create,
            start,
            ready,
            run,
        } = self;
        [queue, route, forward, pull, create, start, ready, run]
            .iter()
            .map(|micros| micros.unwrap_or(0))
            .sum()
    }

    /// Copies the phases of a start that this invocation waited for.
    pub fn add_start(&mut self, start: &Phases) {
        self.pull = start.pull;
        self.create = start.create;
        self.start = start.start;
        self.ready = start.ready;
    }
}

/// Whether the invocation ran on a warm instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum StartKind {
    /// The invocation used a running instance.
    Warm,
    /// The invocation waited for an instance to start.
    Cold,
}

impl StartKind {
    /// The value of the `x-hearth-start` header.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Warm => "warm",
            Self::Cold => "cold",
        }
    }
}
