//! Reports the outcome of a streamed response when it ends.

use std::sync::Arc;

use actors::invoker::CompletedInvocation;
use background::Emitter;
use gateway_core::spans;
use metrics::Histogram;
use protocol::invocation::{Body, BodyStream};
use protocol::{
    Component, Deadline, Effect, ErrorCode, Event, Failure, FunctionId, InvocationId, Space,
};
use tokio::time::Instant;
use tracing::Span;

use super::FunctionCall;

/// Reports a streamed response's outcome when it finishes. Buffered responses are reported when they arrive.
pub(super) fn report_stream_end(
    completed: &mut CompletedInvocation,
    call: &FunctionCall<'_>,
    begun: Instant,
    span: &Span,
) {
    let body = std::mem::take(&mut completed.reply.body);
    completed.reply.body = match body {
        Body::Whole(_) => body,
        Body::Stream(stream) => {
            let ending = StreamOutcomeReporter::new(&stream, completed, call, begun, span);
            Body::Stream(stream.on_end(move |ended| match ended {
                Ok(()) => ending.finished(),
                Err(failure) => ending.cut(failure),
            }))
        }
    };
}

/// Reports the outcome of a streamed response, at the latest when dropped.
struct StreamOutcomeReporter {
    emitter: Arc<Emitter>,
    event: Option<Event>,
    id: InvocationId,
    space: Space,
    function_id: FunctionId,
    node: Arc<str>,
    begun: Instant,
    deadline: Deadline,
    answered: Histogram,
    failed: Histogram,
    span: Span,
    is_reported: bool,
}

impl StreamOutcomeReporter {
    fn new(
        stream: &BodyStream,
        completed: &CompletedInvocation,
        call: &FunctionCall<'_>,
        begun: Instant,
        span: &Span,
    ) -> Self {
        let meters = &call.shared.invocations;
        Self {
            emitter: Arc::clone(&call.shared.emitter),
            event: call.cause.event().cloned(),
            id: call.id.clone(),
            space: call.space.clone(),
            function_id: call.function_id.clone(),
            node: Arc::clone(&completed.node),
            begun,
            deadline: stream.deadline(),
            answered: meters.duration(Some(completed.start)).clone(),
            failed: meters.duration(None).clone(),
            span: span.clone(),
            is_reported: false,
        }
    }

    fn finished(mut self) {
        self.is_reported = true;
        count("finished");
        self.answered.record(self.begun.elapsed());
        // The body was passed on and not kept.
        let result = bytes::Bytes::new();
        if let Some(event) = &self.event {
            self.emitter
                .invoked(&self.space, &self.function_id, event, &result);
        }
    }

    fn cut(mut self, failure: &Failure) {
        self.report_cut(failure);
    }

    fn report_cut(&mut self, failure: &Failure) {
        self.is_reported = true;
        count("cut");
        self.failed.record(self.begun.elapsed());
        spans::note_failure(&self.span, failure.code);
        let space = &self.space;
        let function = &self.function_id;
        let invocation = &self.id;
        let code = failure.code;
        let component = failure.component;
        let node = failure.node.as_deref().unwrap_or(&self.node);
        tracing::info!(%space, %function, %invocation, %node, %code, %component, error = %failure, "function response was cut short, client connection closed");
        if let Some(event) = &self.event {
            self.emitter
                .invocation_failed(space, function, event, failure);
        }
    }
}

impl Drop for StreamOutcomeReporter {
    fn drop(&mut self) {
        if self.is_reported {
            return;
        }
        // While a client reads too slowly, the stream does not notice its deadline by itself.
        if self.deadline.remaining(Instant::now().into_std()).is_zero() {
            let failure = Failure::new(
                ErrorCode::DeadlineExceeded,
                Component::Function,
                Effect::Interrupted,
                "the function timed out before the client had read the whole response",
            );
            self.report_cut(&failure);
        } else {
            count("left");
        }
    }
}

/// Counts how a streamed response ended.
pub(crate) fn count(outcome: &'static str) {
    metrics::counter!("hearth_streams_total", "outcome" => outcome).increment(1);
}
