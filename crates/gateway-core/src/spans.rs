//! The spans of invocations, and the trace context that they pass on.

use std::sync::Arc;

use actors::invoker;
use http::{HeaderMap, HeaderName, HeaderValue};
use protocol::invocation::{Chain, TraceContext};
use protocol::{ErrorCode, Event};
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

/// Lets the deliveries of an event continue the trace of the request that emitted it, unless the event names a trace itself.
pub fn link_event(shared: &GatewayState, event: &mut Event, fields: &HeaderMap) {
    if event.attributes.extensions.contains_key("traceparent") {
        return;
    }
    let trace = match &shared.propagate {
        Some(propagate) => {
            let span = tracing::info_span!("emit", otel.kind = "producer", event_id = %event.id, event_type = %event.event_type);
            propagate(fields, &span)
        }
        None => incoming_trace(fields, None),
    };
    for (name, value) in [("traceparent", trace.parent), ("tracestate", trace.state)] {
        event
            .attributes
            .extensions
            .extend(value.map(|value| (name.to_owned(), value)));
    }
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
