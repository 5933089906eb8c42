//! Handles a listener's requests: admission, dispatch to an API, and the common response headers.

use std::sync::Arc;
use std::time::Duration;

use accounts::Caller;
use actors::view::Readiness;
use axum::Router;
use axum::body::Body;
use config::Settings;
use gateway_core::{
    AnswerBody, Error, ErrorFormat, GatewayState, OtherService, body, headers, invoke,
};
use gateway_ingress::{DomainLookup, plain_url};
use gateway_lambda::LambdaCaller;
use http::request::Parts;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http1::boxed;
use http1::server::{FieldLines, Incoming};
use protocol::{ErrorCode, InvocationId, tunnel};
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use crate::auth::{Admission, Callers, Destination, EntryPoint, Guard};
use crate::listener::Listener;
use crate::open_files::OpenFiles;
use crate::sender::{Sender, TrustedProxies};
use crate::tls::Acceptor;

mod audit;
mod cors;
mod json;
mod meters;
mod upgrade;
mod viewers;
mod webhook;

use audit::PendingEntry;
use meters::ListenerMeters;
use upgrade::unserved_upgrade;

/// Prevents browsers from interpreting a function's result as a page or script.
const NOSNIFF: HeaderValue = HeaderValue::from_static("nosniff");

/// The request handler of one listener.
#[derive(Clone)]
pub(crate) struct Surface {
    pub(crate) listener: Listener,
    pub(crate) shared: Arc<GatewayState>,
    pub(crate) meters: ListenerMeters,
    /// Tracks how many more files the process may open.
    pub(crate) open_files: OpenFiles,
    /// Proxies whose headers are trusted to name the client.
    pub(crate) trusted_proxies: TrustedProxies,
    /// Cancelled when the listener closes its connections.
    pub(crate) closing: CancellationToken,
    /// Cancelled when responses begin to carry `connection: close`, at the latest with `closing`.
    pub(crate) ends_keep_alive: CancellationToken,
    /// Cancelled when the listener stops accepting, at the latest with `closing`.
    pub(crate) stops_accepting: CancellationToken,
    /// Performs the handshakes, if connections use TLS.
    pub(crate) tls: Option<Acceptor>,
    /// The header that tells browsers how long to connect by TLS only.
    hsts: Option<HeaderValue>,
    /// Identifies the callers of the inner listener; `None` on the others.
    pub(crate) callers: Option<Arc<dyn Callers>>,
    guard: Arc<Guard>,
    router: Router,
}

impl Surface {
    /// Makes the surface of a listener for clients.
    pub(crate) fn new(
        listener: Listener,
        shared: &Arc<GatewayState>,
        guard: &Arc<Guard>,
        open_files: &OpenFiles,
        settings: &Settings,
        router: Router<Arc<GatewayState>>,
    ) -> Self {
        Self {
            listener,
            shared: Arc::clone(shared),
            meters: ListenerMeters::new(listener.label()),
            open_files: open_files.clone(),
            trusted_proxies: TrustedProxies::new(settings.listen.trusted_networks()),
            closing: shared.closing.clone(),
            ends_keep_alive: shared.closing.child_token(),
            stops_accepting: shared.closing.child_token(),
            tls: None,
            hsts: None,
            callers: None,
            guard: Arc::clone(guard),
            router: router.with_state(Arc::clone(shared)),
        }
    }

    /// Requires TLS if `tls` is set. `hsts` is then the `max-age` of `Strict-Transport-Security`.
    pub(crate) fn with_tls(self, tls: Option<Acceptor>, hsts: Option<Duration>) -> Self {
        let hsts = hsts.filter(|_| tls.is_some());
        Self {
            tls,
            hsts: hsts.map(|age| headers::text(&format!("max-age={}", age.as_secs()))),
            ..self
        }
    }

    /// Creates the inner listener's handler, which shares this one's router but closes after the client listeners.
    pub(crate) fn inner(&self, callers: Arc<dyn Callers>) -> Self {
        let closing = CancellationToken::new();
        Self {
            listener: Listener::Inner,
            meters: ListenerMeters::new(Listener::Inner.label()),
            ends_keep_alive: closing.clone(),
            stops_accepting: closing.clone(),
            closing,
            tls: None,
            hsts: None,
            callers: Some(callers),
            ..self.clone()
        }
    }

    /// Handles one request. Handlers find the client in the request's extensions, except for `POST /invoke`, which
    /// forwards no headers. Futures off the warm paths are boxed, to keep this one small.
    pub(crate) async fn answer(
        &self,
        request: Request<Incoming>,
        sender: &Sender,
    ) -> Response<AnswerBody> {
        let shared = &self.shared;
        let id = InvocationId::random();
        let (mut parts, mut body) = request.into_parts();
        let callers = self.callers.as_deref();
        let entry_point = EntryPoint::of(shared, self.listener, callers, sender.address(), &parts);
        let is_domain = matches!(entry_point, EntryPoint::Domain(..));
        if is_domain || matches!(entry_point, EntryPoint::FunctionUrl(_)) {
            sender.forward_client(&mut parts);
        } else if !matches!(entry_point, EntryPoint::Invoke)
            && !self.is_plain_url(&parts)
            && let Some(response) = self.answer_head(&parts, &id)
        {
            Box::pin(body::discard(&parts.headers, &mut body)).await;
            return self.complete(response, &id, None, false);
        }
        let mut admission = Admission::default();
        let client = sender.socket_address();
        let admitted =
            self.guard
                .admit(&entry_point, &client, &mut parts, &mut body, &mut admission);
        let mut response = match admitted.await {
            Ok(Destination::Invoke(caller)) => {
                invoke::answer(shared, &id, &parts, &mut body, caller).await
            }
            Ok(Destination::Batch(caller)) => {
                Box::pin(invoke::batch::answer(
                    shared, &id, &parts, &mut body, caller,
                ))
                .await
            }
            Ok(Destination::PlainUrl(caller)) => {
                sender.forward_client(&mut parts);
                let answered = boxed(|| plain_url::answer(shared, &id, parts, body, caller)).await;
                answered.unwrap_or_else(|error| self.render(&error, &id, ErrorFormat::Functions))
            }
            Ok(Destination::Events {
                is_trusted,
                requester,
            }) => {
                sender.forward_client(&mut parts);
                boxed(|| gateway_ingress::answer(shared, &id, parts, body, is_trusted, requester))
                    .await
            }
            Ok(Destination::Router(caller)) => {
                if let Some(caller) = caller {
                    parts.extensions.insert(caller);
                }
                sender.name_client(&mut parts);
                Box::pin(self.route(&id, Request::from_parts(parts, Body::new(body)))).await
            }
            Ok(Destination::Lambda(call)) if matches!(entry_point, EntryPoint::Logs) => {
                let (caller, body) = *call;
                let answered = Box::pin(self.filter_log_events(&id, &body, caller)).await;
                answered.unwrap_or_else(|error| error.answer_cloudwatch(&id, shared.node.name()))
            }
            Ok(Destination::Lambda(call)) => {
                let (caller, body) = *call;
                sender.name_client(&mut parts);
                Box::pin(self.route(
                    &id,
                    gateway_lambda::prepare(shared, &id, parts, body, caller),
                ))
                .await
            }
            Ok(Destination::FunctionUrl(call)) => {
                let answered = Box::pin(call.answer(shared, &id, parts)).await;
                answered.unwrap_or_else(|error| {
                    // Report only the error's own rate limit.
                    admission = Admission::default();
                    error.answer(ErrorFormat::Aws, &id, shared.node.name())
                })
            }
            Ok(Destination::Domain(domain)) => {
                let answered =
                    gateway_ingress::answer_domain(shared, &id, &domain, parts, body).await;
                answered.unwrap_or_else(|error| {
                    let mut response = error.answer_visitor(&id);
                    if domain.has_debug_headers() {
                        response
                            .headers_mut()
                            .insert(headers::NODE, shared.node_name.clone());
                    }
                    response
                })
            }
            Ok(Destination::Answered(response)) => {
                Box::pin(body::discard(&parts.headers, &mut body)).await;
                *response
            }
            Ok(Destination::Preflight) => cors::preflight(),
            Ok(Destination::UrlPreflight) => {
                Box::pin(body::discard(&parts.headers, &mut body)).await;
                Response::new(AnswerBody::full(""))
            }
            Err(error) if is_domain => {
                Box::pin(body::discard(&parts.headers, &mut body)).await;
                error.answer_visitor(&id)
            }
            Err(error) => {
                if !admission.is_body_read {
                    Box::pin(body::discard(&parts.headers, &mut body)).await;
                }
                let shape = match &entry_point {
                    EntryPoint::FunctionUrl(_) | EntryPoint::InstanceEndpoint(..) => {
                        ErrorFormat::Aws
                    }
                    EntryPoint::Instance(.., api) => api.shape(),
                    _ => self.shape(parts.uri.path()),
                };
                let response = match &entry_point {
                    EntryPoint::Logs => error.answer_cloudwatch(&id, shared.node.name()),
                    _ => self.render(&error, &id, shape),
                };
                self.audit_refusal(&mut parts, sender, &response);
                response
            }
        };
        if let Some(grant) = admission.grant
            && response.body().is_streamed()
        {
            response = self.guard.watch(grant, response);
        }
        if let Some(rate_limit_status) = &admission.quota.rate_limit_status {
            headers::rate_limit(response.headers_mut(), rate_limit_status);
        }
        if admission.quota.holds_permit() {
            response = response.map(|body| AnswerBody::Counted(Box::new(body), admission.quota));
        }
        if admission.share.is_counted() {
            response = response.map(|body| admission.share.hold(body));
        }
        match entry_point {
            EntryPoint::Lambda | EntryPoint::Logs | EntryPoint::InstanceEndpoint(..) => {
                gateway_lambda::add_request_id(response.headers_mut(), &id);
            }
            EntryPoint::FunctionUrl(lookup) => lookup.add_headers(response.headers_mut(), &id),
            _ => {}
        }
        self.complete(response, &id, admission.origin, is_domain)
    }

    /// Whether the request may be for a function's plain URL, which leaves upgrades and the headers of AWS to the function.
    fn is_plain_url(&self, parts: &Parts) -> bool {
        matches!(self.listener, Listener::Functions | Listener::Inner)
            && plain_url::is_path(parts.uri.path())
    }

    /// Handles requests that need neither a credential nor a body: calls for other AWS services, upgrades, and webhook
    /// handshakes.
    fn answer_head(&self, parts: &Parts, id: &InvocationId) -> Option<Response<AnswerBody>> {
        let fields = &parts.headers;
        let path = parts.uri.path();
        if self.listener == Listener::Functions
            && let Some(service) = OtherService::of(fields)
            && (!gateway_lambda::is_path(path) || service.has_dated_xml_paths())
            && !gateway_lambda::is_logs_call(parts)
        {
            return Some(service.answer(id));
        }
        let answered = match unserved_upgrade(fields) {
            Some(tunnel::UPGRADE_PROTOCOL) if self.listener == Listener::Config => return None,
            Some(protocol) => Err(Error::upgrade(protocol)),
            None if self.listener != Listener::Events => return None,
            None if !webhook::is_handshake(&parts.method, fields) => return None,
            // A function that is subscribed to the request handles the handshake itself.
            None if self.is_subscribed(parts) => return None,
            None => webhook::answer(&self.shared.webhook_origins, fields),
        };
        Some(answered.unwrap_or_else(|error| self.render(&error, id, self.shape(path))))
    }

    /// Whether a function is subscribed to the request's method and path.
    fn is_subscribed(&self, parts: &Parts) -> bool {
        let registry = self.shared.node.registry();
        let has_route = |path: &str| {
            let method = parts.method.as_str();
            let route = registry.subscriptions.http_route(None, method, path);
            route.is_some()
        };
        // The label of a hosted domain is the first segment of the path, or a space.
        has_route(parts.uri.path())
            || gateway_ingress::route_path(parts).is_some_and(|path| has_route(&path))
    }

    /// Responds with an error, and closes the connection.
    pub(crate) async fn refuse(
        &self,
        request: Request<Incoming>,
        error: Error,
    ) -> Response<AnswerBody> {
        let id = InvocationId::random();
        let (parts, mut body) = request.into_parts();
        body::discard(&parts.headers, &mut body).await;
        let is_domain = match self.listener {
            Listener::Events => DomainLookup::of(&self.shared, &parts).is_some(),
            listener => matches!(listener, Listener::Http | Listener::Https),
        };
        let mut response = if is_domain {
            error.answer_visitor(&id)
        } else {
            self.render(&error, &id, self.shape(parts.uri.path()))
        };
        let close = HeaderValue::from_static("close");
        response.headers_mut().insert(header::CONNECTION, close);
        self.complete(response, &id, None, is_domain)
    }

    /// Adds the headers that every response has, and counts the response.
    fn complete(
        &self,
        mut response: Response<AnswerBody>,
        id: &InvocationId,
        origin: Option<HeaderValue>,
        is_domain: bool,
    ) -> Response<AnswerBody> {
        let shared = &*self.shared;
        // On the events API and on a domain, a function serves a site of its own, and chooses the headers itself.
        let needs_nosniff = self.listener != Listener::Events && !is_domain;
        if needs_nosniff && !response.headers().is_empty() {
            response
                .headers_mut()
                .remove(header::X_CONTENT_TYPE_OPTIONS);
        }
        // `FieldLines` mark the response of an invocation with this ID, and already name its node where required.
        if let Some(lines) = response.extensions_mut().get_mut::<FieldLines>() {
            lines.push_with(&headers::INVOCATION, |value| {
                value.extend_from_slice(id.as_str().as_bytes());
            });
            if needs_nosniff {
                lines.push(&header::X_CONTENT_TYPE_OPTIONS, &NOSNIFF);
            }
        } else {
            let fields = response.headers_mut();
            fields
                .entry(headers::INVOCATION)
                .or_insert_with(|| headers::text(id.as_str()));
            if !is_domain {
                fields
                    .entry(headers::NODE)
                    .or_insert_with(|| shared.node_name.clone());
            }
            if needs_nosniff {
                fields.insert(header::X_CONTENT_TYPE_OPTIONS, NOSNIFF);
            }
        }
        let is_client_error = response.status().is_client_error();
        let fields = response.headers_mut();
        if is_client_error && fields.contains_key(headers::ERROR) {
            fields.insert(
                headers::API,
                HeaderValue::from_static(self.listener.label()),
            );
        }
        if let Some(hsts) = self.hsts.as_ref().filter(|_| !is_domain) {
            fields.insert(header::STRICT_TRANSPORT_SECURITY, hsts.clone());
        }
        if let Some(origin) = origin {
            cors::allow(fields, origin);
        }
        // A draining node still responds, but asks clients to reconnect elsewhere, so that no connection is in use
        // when it closes them.
        let is_ending = self.ends_keep_alive.is_cancelled()
            || matches!(
                shared.node.readiness(),
                Readiness::Draining | Readiness::Drained
            );
        // An accepted upgrade needs its own value of the header.
        if is_ending && response.status() != StatusCode::SWITCHING_PROTOCOLS {
            let fields = response.headers_mut();
            fields.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        self.meters.count(response.status());
        response
    }

    /// Sends a request through the router, with auditing and redaction for viewers. The client and caller must be in
    /// the request's extensions.
    async fn route(&self, id: &InvocationId, request: Request<Body>) -> Response<AnswerBody> {
        let (mut parts, body) = request.into_parts();
        let shape = self.shape(parts.uri.path());
        let is_viewer = viewers::is_viewer(&parts);
        let entry = PendingEntry::begin(&self.shared, self.listener, &mut parts);
        let request = Request::from_parts(parts, body);
        let mut response = self.call_router(id, request, shape).await;
        if let Some(entry) = entry {
            entry.finish(&mut response).await;
        }
        if is_viewer && let Err(error) = viewers::hide_credentials(&mut response).await {
            return self.render(&error, id, shape);
        }
        response
    }

    async fn filter_log_events(
        &self,
        id: &InvocationId,
        body: &[u8],
        sender: LambdaCaller,
    ) -> Result<Response<AnswerBody>, Error> {
        let is_viewer = sender.caller.is_viewer(&sender.caller.home_space());
        let mut response =
            gateway_lambda::filter_log_events(&self.shared, id, body, sender).await?;
        if is_viewer {
            viewers::hide_credentials(&mut response).await?;
        }
        Ok(response)
    }

    async fn call_router(
        &self,
        id: &InvocationId,
        request: Request<Body>,
        shape: ErrorFormat,
    ) -> Response<AnswerBody> {
        let Ok(mut response) = self.router.clone().oneshot(request).await;
        let Some(error) = response.extensions_mut().remove::<Error>() else {
            for (name, value) in headers::OF_DOCUMENTS {
                response.headers_mut().entry(name).or_insert(value);
            }
            return response.map(AnswerBody::Routed);
        };
        // The error of an execution has the execution's id, as its logs do.
        let execution = response.headers_mut().remove(headers::INVOCATION);
        let execution_id = execution
            .as_ref()
            .and_then(|value| value.to_str().ok()?.parse().ok());
        let mut answer = self.render(&error, execution_id.as_ref().unwrap_or(id), shape);
        if let Some(execution) = execution {
            answer.headers_mut().insert(headers::INVOCATION, execution);
        }
        // Ignored input may be the cause of the error.
        for warning in response.headers().get_all(headers::WARNING) {
            answer
                .headers_mut()
                .append(headers::WARNING, warning.clone());
        }
        // The router knows which methods a path takes.
        if let Some(allow) = response.headers_mut().remove(header::ALLOW) {
            answer.headers_mut().insert(header::ALLOW, allow);
        }
        answer
    }

    /// Audits a change that the guard denied to an authenticated caller.
    fn audit_refusal(&self, parts: &mut Parts, sender: &Sender, response: &Response<AnswerBody>) {
        if parts.extensions.get::<Caller>().is_some() {
            sender.name_client(parts);
            if let Some(mut entry) = PendingEntry::begin(&self.shared, self.listener, parts) {
                entry.note_response(response);
            }
        }
    }

    /// The error format of the API that a path belongs to.
    fn shape(&self, path: &str) -> ErrorFormat {
        match self.listener {
            Listener::Functions | Listener::Inner if gateway_lambda::is_path(path) => {
                ErrorFormat::Aws
            }
            Listener::Functions | Listener::Inner => ErrorFormat::Functions,
            Listener::Events | Listener::Config | Listener::Http | Listener::Https => {
                ErrorFormat::EventGateway
            }
        }
    }

    fn render(&self, error: &Error, id: &InvocationId, shape: ErrorFormat) -> Response<AnswerBody> {
        if error.code() == ErrorCode::Internal {
            tracing::error!(request = %id, ?error, "request failed");
        }
        error.answer(shape, id, self.shared.node.name())
    }
}
