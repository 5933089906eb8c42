//! The warm path of domains: sends a request to a function as the client sent it, without an event.

use std::borrow::Cow;
use std::sync::Arc;

use actors::calls::HttpRequest;
use actors::invoker::{self, CompletedInvocation};
use bytes::Bytes;
use gateway_core::{AnswerBody, Error, GatewayState, body, headers, spans};
use http::request::Parts;
use http::{HeaderMap, Method, Response, header};
use http1::server::{FieldLines, Incoming};
use protocol::function::Contract;
use protocol::id::AliasName;
use protocol::invocation::{AnswerRule, Call, RequestStream, TraceContext};
use protocol::{Function, FunctionId, InvocationId, Space, Version};
use tokio::time::Instant;
use tracing::Instrument;

use crate::call::streamed;
use crate::request_headers::passed_headers;

mod answer;
mod close_frame;
mod upload;
mod visitor;
mod websocket;

pub(crate) use websocket::is_handshake;

/// Bodies with a known length up to this size are buffered, because they arrive quickly and buffering allows retries.
const BUFFERED_BYTES_MAX: u64 = 64 * 1024;

/// The function that gets a request.
pub(crate) struct ProxyTarget<'a> {
    pub(crate) space: &'a Space,
    pub(crate) function_id: &'a FunctionId,
    /// The host of the domain.
    pub(crate) host: &'a str,
    /// The alias that led to the version.
    pub(crate) alias: Option<&'a AliasName>,
    pub(crate) version: Option<Version>,
    /// Whether the response names the node, the route and the timings.
    pub(crate) has_debug_headers: bool,
    /// Whether the caller reads or changes the response's headers, which must then be in its map.
    pub(crate) edits_headers: bool,
    /// When the client's request began, if an authorizer was called.
    pub(crate) begun: Option<Instant>,
    /// The value of `x-hearth-authorization`, if an authorizer or a token allowed the request.
    pub(crate) authorization: Option<&'a str>,
}

/// A request without its body.
struct ProxyRequest<'a> {
    shared: &'a Arc<GatewayState>,
    id: &'a InvocationId,
    parts: &'a Parts,
    target: &'a ProxyTarget<'a>,
}

/// Proxies a request to a function. Acquires the in-flight permit, and discards the body if none is free.
pub(crate) async fn forward(
    shared: &Arc<GatewayState>,
    id: &InvocationId,
    parts: &Parts,
    mut body: Incoming,
    target: ProxyTarget<'_>,
) -> Result<Response<AnswerBody>, Error> {
    let permit = match shared.enter_in_flight() {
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
    };
    let length = body.length();
    let response = if length == Some(0) && is_handshake(parts) {
        let response = Box::pin(websocket::forward(&request)).await?;
        // An open WebSocket has a permit of its own.
        if response.status().is_informational() {
            return Ok(response);
        }
        response
    } else if let Some(function) = request.upload_target(length) {
        Box::pin(upload::forward(&request, body, &function)).await?
    } else {
        let payload = body::read_incoming(&parts.headers, &mut body, &shared.limits).await?;
        let payload = request.decompressed(payload)?;
        let completed = request.invoke(payload, None).await?;
        answer::response(&request, completed)?
    };
    if matches!(response.body(), AnswerBody::Stream(_)) {
        return Ok(response.map(|body| streamed::hold(body, shared, permit)));
    }
    Ok(response)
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
        (self.shared).description_for_visitor(fields, completed, self.target.has_debug_headers)
    }

    /// The function, if a body of this length is streamed to it.
    fn upload_target(&self, length: Option<u64>) -> Option<Arc<Function>> {
        let buffered_max = BUFFERED_BYTES_MAX.min(self.shared.limits.body_max.as_u64());
        if length.is_some_and(|length| length <= buffered_max) || self.parts.method == Method::HEAD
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
            || (self.function()).is_none_or(|function| function.takes_compressed_data());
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
            trace: TraceContext::default(),
            begun: target.begun,
            is_from_release: false,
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
            Error::function_call(*failed)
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
            one_off: None,
        }
    }
}

/// Whether a function is a web server that a node runs.
fn takes_streams(function: &Function) -> bool {
    function.contract() == Some(Contract::Http)
}
