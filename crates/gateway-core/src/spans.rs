//! The spans of invocations, and the trace context that they pass on.

use std::sync::Arc;

use actors::invoker;
use http::{HeaderMap, HeaderName, HeaderValue};
use protocol::ErrorCode;
use protocol::invocation::{Chain, TraceContext};
use tracing::Span;

use crate::shared::GatewayState;

/// Opens the span of an invocation if traces are recorded, and sets the trace context that the request forwards.
pub fn open_span(
    shared: &GatewayState,
    request: &mut invoker::Request,
    fields: &HeaderMap,
) -> Span {
    let chain = request.trace.chain.take();
    let Some(propagate) = &shared.propagate else {
        request.trace = incoming_trace(fields, chain);
        return Span::none();
    };
    let span = tracing::info_span!(
        "invoke",
        otel.kind = "server",
        otel.status_code = tracing::field::Empty,
        space = %request.space,
        function = %request.function_id,
        invocation = %request.id,
        error = tracing::field::Empty,
    );
    request.trace = TraceContext {
        chain,
        ..propagate(fields, &span)
    };
    span
}

/// Marks the span of an invocation as failed.
pub fn note_failure(span: &Span, code: ErrorCode) {
    span.record("otel.status_code", "ERROR")
        .record("error", code.as_str());
}

/// The unchanged trace context of a request. Several `tracestate` headers are one list.
pub fn incoming_trace(fields: &HeaderMap, chain: Option<Arc<Chain>>) -> TraceContext {
    let text = |value: &HeaderValue| value.to_str().ok().map(str::to_owned);
    let parent = fields
        .get(const { HeaderName::from_static("traceparent") })
        .and_then(text);
    let state = parent.as_ref().and_then(|_| {
        let states: Vec<_> = fields
            .get_all("tracestate")
            .iter()
            .filter_map(text)
            .collect();
        (!states.is_empty()).then(|| states.join(","))
    });
    TraceContext {
        parent,
        state,
        chain,
    }
}
