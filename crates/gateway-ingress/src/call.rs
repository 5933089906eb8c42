//! Runs a function for an event whose client waits for the result.

use std::sync::Arc;

use actors::calls::HttpRequest;
use actors::invoker::{self, CompletedInvocation, FailedInvocation};
use gateway_core::{Error, GatewayState, InFlight, spans};
use http::HeaderMap;
use protocol::event::EncodedEvent;
use protocol::invocation::{Body, Chain, TraceContext};
use protocol::{Event, Failure, FunctionId, InvocationId, Phases, Space, Version};
use tokio::time::Instant;
use tracing::Instrument;

use crate::arrival::BufferedRequest;

pub(crate) mod streamed;

/// One call of a function for an event.
pub(crate) struct FunctionCall<'a> {
    pub(crate) shared: &'a GatewayState,
    pub(crate) id: &'a InvocationId,
    /// Counts the client's request.
    pub(crate) in_flight: &'a InFlight,
    /// The headers of the client's request, for its trace context.
    pub(crate) fields: &'a HeaderMap,
    pub(crate) cause: Cause<'a>,
    pub(crate) space: &'a Space,
    pub(crate) function_id: &'a FunctionId,
    /// The version to run, if one was named.
    pub(crate) version: Option<Version>,
    /// Whether the client named `$LATEST`.
    pub(crate) is_latest_named: bool,
    /// When the client's request began, if an authorizer was called for it.
    pub(crate) begun: Option<Instant>,
}

/// The trigger of a function call.
#[derive(Clone, Copy)]
pub(crate) enum Cause<'a> {
    Event(&'a Event),
    /// A request that arrived while no plugin or subscriber observed calls.
    Request(&'a BufferedRequest),
}

impl<'a> Cause<'a> {
    fn event(self) -> Option<&'a Event> {
        match self {
            Self::Event(event) => Some(event),
            Self::Request(_) => None,
        }
    }

    fn chain(self) -> Option<Arc<Chain>> {
        match self {
            Self::Event(event) => event.attributes.chain.clone(),
            Self::Request(arrival) => arrival.chain(),
        }
    }
}

impl FunctionCall<'_> {
    /// Builds the client's error for a call that a plugin rejected, and notifies the subscribers of failed calls.
    pub(crate) fn refused(&self, failure: Failure) -> Error {
        self.failed(FailedInvocation {
            failure,
            is_forwarded: false,
            phases: Phases::default(),
            rate_limit_status: None,
        })
    }

    /// Calls the function, and notifies the subscribers of its calls; for a streamed response, when the stream ends.
    ///
    /// # Errors
    /// The error for the client; the cause is in the log.
    pub(crate) async fn run(&self, encoded: EncodedEvent) -> Result<CompletedInvocation, Error> {
        self.run_for(encoded, None).await
    }

    /// Like [`Self::run`], and records the client's request `http` in the call log.
    pub(crate) async fn run_for(
        &self,
        encoded: EncodedEvent,
        http: Option<HttpRequest<'_>>,
    ) -> Result<CompletedInvocation, Error> {
        self.admit(&encoded)?;
        let emitter = &self.shared.emitter;
        if let Some(event) = self.cause.event() {
            emitter.invoking(self.space, self.function_id, event);
        }
        let outcome = self.invoke_for(encoded, http).await;
        match outcome.as_ref().map(|completed| &completed.reply.body) {
            Ok(Body::Stream(_)) => {}
            Ok(Body::Whole(result)) => {
                self.shared.invocations.record(&outcome);
                if let Some(event) = self.cause.event() {
                    emitter.invoked(self.space, self.function_id, event, result);
                }
            }
            Err(_) => self.shared.invocations.record(&outcome),
        }
        outcome.map_err(|failed| self.failed(*failed))
    }

    fn failed(&self, failed: FailedInvocation) -> Error {
        let failure = &failed.failure;
        let emitter = &self.shared.emitter;
        if let Some(event) = self.cause.event() {
            emitter.invocation_failed(self.space, self.function_id, event, failure);
        }
        let space = self.space;
        let function = self.function_id;
        let invocation = self.id;
        let code = failure.code;
        let component = failure.component;
        tracing::info!(%space, %function, %invocation, %code, %component, error = %failure, "function call failed");
        Error::function_call(failed)
    }

    /// Counts the client's request for the function.
    ///
    /// # Errors
    /// Fails if the function has reached its share of this node.
    pub(crate) fn admit(&self, encoded: &EncodedEvent) -> Result<(), Error> {
        let budgets = &self.shared.in_flight;
        let payload_bytes = encoded.payload.len();
        budgets.assign(self.in_flight, self.space, self.function_id, payload_bytes)
    }

    /// Calls the function without notifying anybody. Call [`Self::admit`] first.
    pub(crate) async fn invoke(
        &self,
        encoded: EncodedEvent,
    ) -> Result<CompletedInvocation, Box<FailedInvocation>> {
        self.invoke_for(encoded, None).await
    }

    async fn invoke_for(
        &self,
        encoded: EncodedEvent,
        http: Option<HttpRequest<'_>>,
    ) -> Result<CompletedInvocation, Box<FailedInvocation>> {
        let begun = Instant::now();
        let mut request = invoker::Request {
            id: self.id.clone(),
            space: self.space.clone(),
            function_id: self.function_id.clone(),
            version: self.version,
            payload: encoded.payload,
            content_type: encoded.content_type,
            call: Some(Arc::new(encoded.call)),
            trace: TraceContext {
                chain: self.cause.chain(),
                ..TraceContext::default()
            },
            begun: self.begun,
            is_from_release: false,
            is_rate_counted: false,
            is_latest_named: self.is_latest_named,
        };
        let span = spans::open_span(self.shared, &mut request, self.fields);
        let invoking = match http {
            Some(http) => self.shared.node.invoke_http(request, http),
            None => self.shared.node.invoke(request),
        };
        let mut outcome = if span.is_none() {
            invoking.await
        } else {
            invoking.instrument(span.clone()).await
        };
        match &mut outcome {
            Ok(completed) => streamed::report_stream_end(completed, self, begun, &span),
            Err(failed) => spans::note_failure(&span, failed.failure.code),
        }
        outcome
    }
}
