//! One API on one listener: from a request's head to the complete response.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ::events::Emitter;
use accounts::Caller;
use actors::invoker::Completed;
use actors::view::Readiness;
use axum::Router;
use bytes::Bytes;
use catalog::Catalog;
use catalog::quotas::Admitted;
use config::settings::{LambdaSettings, Network};
use http::{HeaderMap, HeaderValue, Method, Request, Response, header};
use http1::server::{FieldLines, Incoming};
use monitor::Monitor;
use protocol::{ErrorCode, InvocationId};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::ServiceExt;

use crate::auth::Guard;
use crate::body::{self, AnswerBody};
use crate::edge::{Certificate, EdgeLimits, Listener, OpenFiles, Sender, unserved_upgrade};
use crate::error::{Error, Shape};
use crate::inner::{self, Callers};
use crate::invoke::{self, Propagate};
use crate::meters::{EventMeters, InvocationMeters, ListenerMeters};
use crate::node::Node;
use crate::shares::{Holder, SharePermit, Shares};
use crate::{aws, cors, events, functions, headers, webhook};

/// Renders the metrics in the format of Prometheus.
pub type RenderMetrics = Arc<dyn Fn() -> String + Send + Sync>;

/// Keeps browsers from taking a function's result for a page or a script.
const NOSNIFF: HeaderValue = HeaderValue::from_static("nosniff");

/// The state that the three APIs of a node share.
pub(crate) struct Shared {
    pub(crate) node: Arc<dyn Node>,
    /// Schemes and ports of the functions, events and config API.
    pub(crate) places: [(&'static str, u16); 3],
    /// The node's name as a header's value.
    pub(crate) node_name: HeaderValue,
    pub(crate) guard: Guard,
    pub(crate) limits: EdgeLimits,
    /// Bounds the requests of each user and space.
    pub(crate) shares: Shares,
    /// Tracks how many more files the process may open.
    pub(crate) open_files: OpenFiles,
    /// Proxies whose headers are trusted to name the client.
    pub(crate) trusted_proxies: Arc<[Network]>,
    /// Senders of events whose webhook handshake is accepted.
    pub(crate) webhook_origins: Vec<String>,
    /// Settings of AWS Lambda's API.
    pub(crate) lambda: LambdaSettings,
    /// One permit for each client invocation that may be in flight.
    pub(crate) in_flight: Semaphore,
    pub(crate) propagate: Option<Propagate>,
    pub(crate) render_metrics: RenderMetrics,
    pub(crate) invocations: InvocationMeters,
    pub(crate) events: EventMeters,
    /// Queues events for their subscribers.
    pub(crate) emitter: Arc<Emitter>,
    /// Reports what the cluster is doing.
    pub(crate) monitor: OnceLock<Arc<Monitor>>,
    /// Checks the queues of event source mappings.
    pub(crate) sqs: OnceLock<Arc<dyn ::events::sources::SqsApi>>,
    /// How long work may wait in the queue, unless its function says otherwise.
    pub(crate) queued_age_max: Duration,
    /// How long an instance may take to become ready.
    pub(crate) start_timeout: Duration,
    /// Tasks that may outlive their client. A node that shuts down waits for them as for connections.
    pub(crate) tasks: TaskTracker,
    /// Cancelled when the node stops accepting clients, which ends responses that would go on for ever.
    pub(crate) closing: CancellationToken,
}

impl Shared {
    /// The monitor, unless the edge was built without one.
    pub(crate) fn monitor(&self) -> Result<&Arc<Monitor>, Error> {
        self.monitor.get().ok_or_else(Error::plain_not_found)
    }

    /// Reads and changes records.
    pub(crate) fn catalog(&self) -> &Catalog {
        self.node.catalog()
    }

    /// Adds the headers that say where and how an invocation ran.
    pub(crate) fn describe(&self, fields: &mut HeaderMap, completed: &Completed) {
        self.description(fields, completed).insert_into(fields);
    }

    /// Does the same for a response whose headers nothing reads any more: the returned lines go into its extensions.
    pub(crate) fn description(&self, fields: &mut HeaderMap, completed: &Completed) -> FieldLines {
        let mut lines = FieldLines::default();
        match completed.node != *self.node.name() {
            true => lines.push(&headers::NODE, &headers::text(&completed.node)),
            false => lines.push(&headers::NODE, &self.node_name),
        }
        lines.push(&headers::START, &headers::start(completed.start));
        lines.push(&headers::ROUTE, &headers::route(completed.is_forwarded));
        if completed.phases.named().next().is_some() {
            lines.push_with(&headers::SERVER_TIMING, |value| {
                headers::write_phases(value, &completed.phases);
            });
        }
        // In the map, where the status of a stricter limit may replace it.
        if let Some(rate_limit_status) = &completed.rate_limit_status {
            headers::rate_limit(fields, rate_limit_status);
        }
        lines
    }
}

/// Reads and drops the body of a request.
async fn discard(request: Request<Incoming>) {
    let (parts, mut body) = request.into_parts();
    body::discard(&parts.headers, &mut body).await;
}

/// One API on one listener.
pub(crate) struct Surface {
    pub(crate) listener: Listener,
    pub(crate) shared: Arc<Shared>,
    pub(crate) meters: ListenerMeters,
    /// Cancelled when the listener stops accepting.
    pub(crate) closing: CancellationToken,
    /// The certificate for TLS, if connections use it.
    pub(crate) certificate: Option<Arc<Certificate>>,
    /// The header that tells browsers how long to connect by TLS only.
    hsts: Option<HeaderValue>,
    /// Identifies the callers of the inner listener; `None` on the others.
    callers: Option<Arc<dyn Callers>>,
    router: Router,
}

impl Surface {
    /// Makes the surface of a listener for clients.
    pub(crate) fn new(
        listener: Listener,
        shared: &Arc<Shared>,
        router: Router<Arc<Shared>>,
    ) -> Self {
        Self {
            listener,
            shared: Arc::clone(shared),
            meters: ListenerMeters::new(listener.label()),
            closing: shared.closing.clone(),
            certificate: None,
            hsts: None,
            callers: None,
            router: router.with_state(Arc::clone(shared)),
        }
    }

    /// With a certificate, accepts TLS only, and tells browsers to use nothing else for the time `hsts`.
    pub(crate) fn with_certificate(
        self,
        certificate: Option<Arc<Certificate>>,
        hsts: Option<Duration>,
    ) -> Self {
        let hsts = hsts.filter(|_| certificate.is_some());
        Self {
            certificate,
            hsts: hsts.map(|age| headers::text(&format!("max-age={}", age.as_secs()))),
            ..self
        }
    }

    /// The surface of the inner listener, which is closed after those of clients.
    pub(crate) fn inner(shared: &Arc<Shared>, callers: Arc<dyn Callers>) -> Self {
        Self {
            closing: CancellationToken::new(),
            callers: Some(callers),
            ..Self::new(Listener::Inner, shared, functions::router())
        }
    }

    /// Answers one request. Handlers find the client in the request's extensions, except that of `POST /invoke`, which forwards
    /// no headers.
    pub(crate) async fn answer(
        &self,
        mut request: Request<Incoming>,
        sender: &Sender,
    ) -> Response<AnswerBody> {
        let shared = &*self.shared;
        let id = InvocationId::random();
        if self.listener == Listener::Events
            && let Some(url_id) = events::function_url::url_id(shared, &request)
        {
            sender.forward_client(&mut request);
            let response = Box::pin(events::function_url::answer(self, &id, url_id, request)).await;
            return self.complete(response, &id, None);
        }
        if !self.is_invoke(&request)
            && let Some(response) = self.answer_head(&request, &id)
        {
            // Boxed, to keep the future of the warm path small.
            Box::pin(discard(request)).await;
            return self.complete(response, &id, None);
        }
        if let Some(callers) = &self.callers {
            // Boxed, to keep the future of clients' requests small.
            let response = Box::pin(inner::answer(self, &**callers, &id, request, sender)).await;
            return self.complete(response, &id, None);
        }
        if self.listener == Listener::Functions && aws::is_path(request.uri().path()) {
            sender.name_client(&mut request);
            // Boxed, to keep the future of other paths small.
            let response = Box::pin(aws::answer(self, &id, request)).await;
            return self.complete(response, &id, None);
        }
        let (origin, checked) = match shared.guard.origin(self.listener, request.headers()) {
            Ok(origin) => (origin.cloned(), Ok(())),
            Err(error) => (None, Err(error)),
        };
        let may_be_preflight = origin.is_some() || self.listener == Listener::Events;
        let is_preflight =
            may_be_preflight && cors::is_preflight(request.method(), request.headers());
        // Browsers send no credentials with a preflight, and it runs no function.
        let checked = match checked {
            Ok(()) if is_preflight => Ok(None),
            Ok(()) => shared.guard.admit(self.listener, &mut request).await,
            Err(error) => Err(error),
        };
        let checked = match self.listener == Listener::Events && self.closing.is_cancelled() {
            true => Err(Error::draining()),
            false => checked,
        };
        let (checked, admitted) = match checked {
            Ok(Some(caller)) => match self.count(&caller).await {
                Ok(admitted) => (Ok(Some(caller)), admitted),
                Err(error) => (Err(error), Admitted::default()),
            },
            checked => (checked, Admitted::default()),
        };
        let share = match &checked {
            Ok(caller) if !is_preflight => self.enter_share(caller.as_ref(), request.headers()),
            _ => Ok(SharePermit::default()),
        };
        let (checked, share) = match share {
            Ok(share) => (checked, share),
            Err(error) => (Err(error), SharePermit::default()),
        };
        let mut response = match checked {
            Err(error) => {
                let shape = self.shape(request.uri().path());
                Box::pin(discard(request)).await;
                self.render(&error, &id, shape)
            }
            Ok(_) if self.listener == Listener::Events => {
                let is_trusted = !is_preflight || !shared.guard.requires_token();
                sender.forward_client(&mut request);
                events::answer(&self.shared, &id, request, is_trusted).await
            }
            Ok(_) if is_preflight => cors::preflight(),
            Ok(caller) if self.is_invoke(&request) => {
                let caller = invoke::CallerIdentity::Client(caller);
                invoke::answer(shared, &id, request, caller).await
            }
            Ok(caller) => {
                if let Some(caller) = caller {
                    request.extensions_mut().insert(caller);
                }
                sender.name_client(&mut request);
                Box::pin(self.route(&id, request)).await
            }
        };
        if let Some(rate_limit_status) = &admitted.rate_limit_status {
            headers::rate_limit(response.headers_mut(), rate_limit_status);
        }
        if admitted.holds_permit() {
            response = response.map(|body| AnswerBody::Counted(Box::new(body), admitted));
        }
        if share.is_counted() {
            response = response.map(|body| share.hold(body));
        }
        self.complete(response, &id, origin)
    }

    /// Counts a request for its caller. An event without a caller counts for its space.
    fn enter_share(
        &self,
        caller: Option<&Caller>,
        fields: &HeaderMap,
    ) -> Result<SharePermit, Error> {
        let shared = &self.shared;
        match (self.listener, caller) {
            (Listener::Config, _) => shared.shares.config.enter(caller.and_then(Holder::of)),
            (_, Some(caller)) => shared.enter_call(|| Holder::of(caller)),
            (Listener::Events, None) => shared.enter_call(|| {
                let space = fields.get(events::SPACE)?.to_str().ok()?;
                Some(Holder::Space(space.to_owned()))
            }),
            (_, None) => Ok(SharePermit::default()),
        }
    }

    /// Answers requests that need neither a credential nor a body: upgrades, and webhook handshakes of senders of events.
    fn answer_head<B>(
        &self,
        request: &Request<B>,
        id: &InvocationId,
    ) -> Option<Response<AnswerBody>> {
        let (fields, path) = (request.headers(), request.uri().path());
        let answered = match unserved_upgrade(fields) {
            Some(protocol) => Err(Error::upgrade(protocol)),
            None if self.listener != Listener::Events => return None,
            None if !webhook::is_handshake(request.method(), fields) => return None,
            // A function that is subscribed to the request answers the handshake itself.
            None if self.is_subscribed(request) => return None,
            None => webhook::answer(&self.shared.webhook_origins, fields),
        };
        Some(answered.unwrap_or_else(|error| self.render(&error, id, self.shape(path))))
    }

    /// Whether a function is subscribed to the request's method and path.
    fn is_subscribed<B>(&self, request: &Request<B>) -> bool {
        let registry = self.shared.node.registry();
        let has_route = |path: &str| {
            let method = request.method().as_str();
            let route = registry.subscriptions.http_route(None, method, path);
            route.is_some()
        };
        // The label of a hosted domain is the first segment of the path, or a space.
        has_route(request.uri().path())
            || events::route_path(request).is_some_and(|path| has_route(&path))
    }

    /// Counts a request against the limits of its user.
    pub(crate) async fn count(&self, caller: &Caller) -> Result<Admitted, Error> {
        let Some(quotas) = self.shared.node.quotas() else {
            return Ok(Admitted::default());
        };
        let limits = quotas.limits_of_request(caller);
        if limits.is_empty() {
            return Ok(Admitted::default());
        }
        let admitted = quotas.admit(limits).await;
        admitted.map_err(|exceeded| Error::exceeded(&exceeded))
    }

    /// Answers a request with an error, and closes its connection.
    pub(crate) async fn refuse(
        &self,
        request: Request<Incoming>,
        error: Error,
    ) -> Response<AnswerBody> {
        let id = InvocationId::random();
        let (parts, mut body) = request.into_parts();
        body::discard(&parts.headers, &mut body).await;
        let shape = self.shape(parts.uri.path());
        let mut response = self.render(&error, &id, shape);
        let close = HeaderValue::from_static("close");
        response.headers_mut().insert(header::CONNECTION, close);
        self.complete(response, &id, None)
    }

    /// Adds the headers that every response has, and counts the response.
    fn complete(
        &self,
        mut response: Response<AnswerBody>,
        id: &InvocationId,
        origin: Option<HeaderValue>,
    ) -> Response<AnswerBody> {
        let shared = &*self.shared;
        // On the events API a function serves a site of its own, and chooses the headers itself.
        let needs_nosniff = self.listener != Listener::Events;
        if needs_nosniff && !response.headers().is_empty() {
            response
                .headers_mut()
                .remove(header::X_CONTENT_TYPE_OPTIONS);
        }
        // A response with lines is that of an invocation with this id, and they name its node.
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
            fields
                .entry(headers::NODE)
                .or_insert_with(|| shared.node_name.clone());
            if needs_nosniff {
                fields.insert(header::X_CONTENT_TYPE_OPTIONS, NOSNIFF);
            }
        }
        let fields = response.headers_mut();
        if let Some(hsts) = &self.hsts {
            fields.insert(header::STRICT_TRANSPORT_SECURITY, hsts.clone());
        }
        if let Some(origin) = origin {
            cors::allow(fields, origin);
        }
        // A draining node still answers, but asks its clients to send the next request elsewhere, so that no connection is in
        // use when it closes them.
        let is_ending = self.closing.is_cancelled();
        if is_ending || shared.node.readiness() == Readiness::Draining {
            fields.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        self.meters.count(response.status());
        response
    }

    fn is_invoke(&self, request: &Request<Incoming>) -> bool {
        self.listener == Listener::Functions
            && request.method() == Method::POST
            && request.uri().path() == invoke::PATH
    }

    /// Sends a request through the router, as all but the warm path need. The client is in the request's extensions.
    pub(crate) async fn route<B>(
        &self,
        id: &InvocationId,
        request: Request<B>,
    ) -> Response<AnswerBody>
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<axum::BoxError>,
    {
        let shape = self.shape(request.uri().path());
        let request = request.map(axum::body::Body::new);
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
        // The router knows which methods a path takes.
        if let Some(allow) = response.headers_mut().remove(header::ALLOW) {
            answer.headers_mut().insert(header::ALLOW, allow);
        }
        answer
    }

    /// The error format of the API that a path belongs to.
    fn shape(&self, path: &str) -> Shape {
        match self.listener {
            Listener::Functions if aws::is_path(path) => Shape::Aws,
            Listener::Functions | Listener::Inner => Shape::Functions,
            Listener::Events | Listener::Config => Shape::EventGateway,
        }
    }

    fn render(&self, error: &Error, id: &InvocationId, shape: Shape) -> Response<AnswerBody> {
        if error.code() == ErrorCode::Internal {
            tracing::error!(request = %id, ?error, "request failed");
        }
        error.answer(shape, id, self.shared.node.name())
    }
}
