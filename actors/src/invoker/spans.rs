//! The spans of attempts, and of the calls that they make to instances and remote functions.

use protocol::{ErrorCode, Invocation, Reply};
use tracing::Span;
use tracing::field::Empty;

use super::job::StartGate;
use crate::request::Request;

/// The span of one attempt of a job, an event's delivery or a workflow.
pub(super) fn attempt(request: &Request, gate: &dyn StartGate) -> Span {
    tracing::info_span!(
        "attempt",
        otel.kind = "consumer",
        otel.status_code = Empty,
        space = %request.space,
        function = %request.function_id,
        version = request.version.map(tracing::field::display),
        invocation = %request.id,
        trigger = gate.trigger().name(),
        attempt = gate.attempt_number(),
        error = Empty,
    )
}

/// The span of a call to an instance.
pub(super) fn run(invocation: &Invocation, instance: Option<&str>) -> Span {
    tracing::info_span!(
        "run",
        otel.kind = "client",
        otel.status_code = Empty,
        function = %invocation.function_id,
        instance,
        error = Empty,
    )
}

/// The span of a call to a webhook or to a function in another cloud.
pub(super) fn remote_call(invocation: &Invocation) -> Span {
    tracing::info_span!(
        "call",
        otel.kind = "client",
        otel.status_code = Empty,
        function = %invocation.function_id,
        error = Empty,
    )
}

/// Marks the span of a call as failed if it has no reply, or a status of 500 or above.
pub(super) fn note_result(span: &Span, result: &Result<Reply, providers::Error>) {
    match result {
        _ if span.is_none() => {}
        Ok(reply) if reply.status < 500 => {}
        Ok(_) => note_failure(span, ErrorCode::FunctionFailed),
        Err(error) => note_failure(span, protocol::Failure::from(error).code),
    }
}

pub(super) fn note_failure(span: &Span, code: ErrorCode) {
    span.record("otel.status_code", "ERROR")
        .record("error", code.as_str());
}
