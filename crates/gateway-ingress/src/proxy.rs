//! The warm path of domains and plain URLs: sends a request to a function as the client sent it, without an event.

use std::borrow::Cow;
use std::sync::Arc;

use actors::calls::HttpRequest;
use actors::invoker::{self, CompletedInvocation};
use bytes::Bytes;
use gateway_core::buffer::BufferOwner;
use gateway_core::client::Client;
use gateway_core::{AnswerBody, Error, GatewayState, InFlight, body, headers, spans};
use http::request::Parts;
use http::{HeaderMap, HeaderName, Method, Response, header};
use http1::server::{FieldLines, Incoming};
use protocol::function::Contract;
use protocol::invocation::{AnswerRule, Call, RequestStream, TraceContext};
use protocol::{Function, FunctionId, InvocationId, Space};
use tracing::Instrument;

use crate::request_headers::passed_headers;

mod answer;
mod close_frame;
mod read_ahead;
mod target;
mod upload;
mod visitor;
mod websocket;

pub(crate) use read_ahead::read_ahead;
pub(crate) use target::{Entry, ProxyTarget, VersionRule};
pub(crate) use websocket::is_handshake;

/// Bodies with a known length up to this size are buffered, because they arrive quickly and buffering allows retries.
const BUFFERED_BYTES_MAX: u64 = 64 * 1024;

static REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
static FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// A request without its body.
#[derive(Clone, Copy)]
struct ProxyRequest<'a> {
    shared: &'a Arc<GatewayState>,
    id: &'a InvocationId,
    parts: &'a Parts,
    target: &'a ProxyTarget<'a>,
    in_flight: &'a InFlight,
    /// Whether the request has already passed the function's rate limits.
    is_rate_counted: bool,
}

/// Proxies a request to a function. Leaves the permit for the response in `in_flight`, and discards the body if it gets none.
pub(crate) async fn forward(
    shared: &Arc<GatewayState>,
    id: &InvocationId,
    parts: &Parts,
    mut body: Incoming,
    target: ProxyTarget<'_>,
    in_flight: &mut InFlight,
) -> Result<Response<AnswerBody>, Error> {
    *in_flight = match shared
        .in_flight
        .enter_function(target.space, target.function_id)
    {
        Ok(permit) => permit,
        Err(error) => {
            Box::pin(body::discard(&parts.headers, &mut body)).await;
            return Err(error);
        }
    };
    let request = ProxyRequest {
        shared,
        id,
        parts,
        target: &target,
        in_flight,
        is_rate_counted: false,
    };
    let length = body.length();
    if length == Some(0) && is_handshake(parts) {
        Box::pin(websocket::forward(&request)).await
    } else if let Some(function) = request.upload_target(length) {
        Box::pin(upload::forward(&request, body, &function)).await
    } else {
        let payload = body::read_incoming(&parts.headers, &mut body, &shared.limits).await?;
        let payload = request.decompressed(payload)?;
        let completed = request.invoke(payload, None).await?;
        answer::response(&request, completed)
    }
}

impl ProxyRequest<'_> {
    fn function(&self) -> Option<Arc<Function>> {
        let target = self.target;
        let registry = self.shared.node.registry();
        let registered = registry.at(target.space, target.function_id, target.version)?;
        Some(Arc::clone(&registered.function))
    }

    /// Returns the headers that the node adds. Rate limit headers go into `fields` instead.
    fn description(&self, fields: &mut HeaderMap, completed: &CompletedInvocation) -> FieldLines {
        (self.shared).description_for_visitor(fields, completed, self.target.has_debug_headers())
    }

    /// The function and the client that this request's buffers count against.
    fn buffer_owner(&self) -> BufferOwner {
        buffer_owner(self.target.space, self.target.function_id, self.parts)
    }

    /// The largest body that is sent as a payload.
    fn payload_bytes_max(&self) -> u64 {
        BUFFERED_BYTES_MAX.min(self.shared.limits.body_max.as_u64())
    }

    /// The function, if a body of this length is streamed to it.
    fn upload_target(&self, length: Option<u64>) -> Option<Arc<Function>> {
        if length.is_some_and(|length| length <= self.payload_bytes_max())
            || self.parts.method == Method::HEAD
        {
            return None;
        }
        self.function().filter(|function| takes_streams(function))
    }

    /// Decompresses the body for functions that receive no headers.
    fn decompressed(&self, payload: Bytes) -> Result<Bytes, Error> {
        let fields = &self.parts.headers;
        let is_kept = payload.is_empty()
            || !fields.contains_key(header::CONTENT_ENCODING)
            || (self.function()).is_none_or(|function| function.gets_headers());
        if is_kept {
            return Ok(payload);
        }
        body::plain(fields, payload, &self.shared.limits)
    }

    /// Calls the function, and counts the call.
    async fn invoke(
        &self,
        payload: Bytes,
        stream: Option<RequestStream>,
    ) -> Result<CompletedInvocation, Error> {
        let shared = self.shared;
        let target = self.target;
        shared.in_flight.assign(
            self.in_flight,
            target.space,
            target.function_id,
            payload.len(),
        )?;
        let fields = &self.parts.headers;
        let content_type = fields.get(header::CONTENT_TYPE);
        let content_type = content_type.and_then(|value| value.to_str().ok());
        let mut request = invoker::Request {
            id: self.id.clone(),
            space: target.space.clone(),
            function_id: target.function_id.clone(),
            version: target.version,
            payload,
            content_type: content_type.unwrap_or_default().to_owned(),
            call: Some(Arc::new(self.call(stream))),
            trace: TraceContext {
                chain: target.chain(),
                ..TraceContext::default()
            },
            begun: target.begun,
            is_from_release: false,
            is_rate_counted: self.is_rate_counted,
            is_latest_named: false,
        };
        let span = spans::open_span(shared, &mut request, fields);
        let http_summary = HttpRequest {
            method: self.parts.method.as_str(),
            path: self.parts.uri.path(),
            has_status_in_body: false,
        };
        let outcome = if span.is_none() {
            shared.node.invoke_http(request, http_summary).await
        } else {
            let invoking = shared.node.invoke_http(request, http_summary);
            invoking.instrument(span.clone()).await
        };
        shared.invocations.record(&outcome);
        outcome.map_err(|failed| {
            let space = target.space;
            let function = target.function_id;
            let invocation = self.id;
            let failure = &failed.failure;
            let code = failure.code;
            let component = failure.component;
            spans::note_failure(&span, code);
            tracing::info!(%space, %function, %invocation, %code, %component, error = %failure, "function call failed");
            target.error(*failed)
        })
    }

    fn call(&self, stream: Option<RequestStream>) -> Call {
        let uri = &self.parts.uri;
        let fields = &self.parts.headers;
        let host = match uri.authority() {
            Some(authority) => Cow::Borrowed(authority.as_str()),
            None => (fields.get(header::HOST).map(headers::lossy)).unwrap_or_default(),
        };
        let mut passed = passed_headers(fields, &host);
        // Only a request that already has this header gets it from the listener, because events show all headers.
        if !fields.contains_key(&REAL_IP)
            && let Some(chain) = fields.get(&FORWARDED_FOR)
        {
            let client = chain.as_bytes().split(|byte| *byte == b',').next();
            passed.push(REAL_IP.as_str(), client.unwrap_or_default());
        }
        if let Some(authorization) = self.target.authorization {
            passed.push("x-hearth-authorization", authorization);
        }
        let target = uri.path_and_query().map_or("/", |target| target.as_str());
        Call {
            method: self.parts.method.as_str().to_owned(),
            target: if target.starts_with('/') {
                target.to_owned()
            } else {
                format!("/{target}")
            },
            headers: passed,
            answer: AnswerRule::Whole,
            // The response to HEAD has no body to stream.
            may_stream: self.parts.method != Method::HEAD,
            redirects: None,
            stream,
            is_visit: true,
            is_body_untimed: self.target.is_body_untimed(),
            one_off: None,
        }
    }
}

/// The owner of the buffers of a request to a function.
pub(crate) fn buffer_owner(space: &Space, id: &FunctionId, parts: &Parts) -> BufferOwner {
    let client = parts.extensions.get::<Client>();
    BufferOwner::new(
        space.clone(),
        id.clone(),
        client.map(|client| client.address),
    )
}

/// Whether a function is a web server that a node runs.
fn takes_streams(function: &Function) -> bool {
    function.contract() == Some(Contract::Http)
}
