//! Typed subscriptions, as in Event Gateway's last versions. An event can have one synchronous subscriber and any
//! number of asynchronous ones, and the event type's authorizer guards them all. For plain requests, typed and untyped
//! subscriptions can also have their own authorizer.

use std::borrow::Cow;
use std::sync::Arc;

use actors::invoker::CompletedInvocation;
use background::emit::Emission;
use catalog::Registry;
use gateway_core::{AnswerBody, Error, GatewayState, qualified, spans, warnings};
use http::{HeaderMap, Method, Response, StatusCode};
use protocol::event::Payload;
use protocol::event::cloudevents::{self, Mode};
use protocol::subscription::HTTP_REQUEST;
use protocol::{
    Event, Function, FunctionId, InvocationId, Qualifier, Space, Subscription, Version,
};
use serde_json::Value;
use tokio::time::Instant;

pub(crate) mod authorizer;
mod direct;
mod function;

use self::authorizer::{AuthorizedCaller, AuthorizerCall, Authorizers, Verdict};
use crate::arrival::{BufferedRequest, Params};
use crate::queueing;
use crate::response::{self, ResponseFormat};

/// The subscriptions that an event is queued for, each with the event that it gets.
type Recipients<'e> = Vec<(Arc<Subscription>, Cow<'e, Event>)>;

/// A request whose event typed subscriptions may get.
pub(crate) struct TypedRequest<'a> {
    pub(crate) shared: &'a GatewayState,
    pub(crate) id: &'a InvocationId,
    pub(crate) arrival: &'a BufferedRequest,
    pub(crate) registry: &'a Registry,
    /// The space whose subscriptions count; `None` if the request names none.
    pub(crate) space: Option<&'a Space>,
    /// The verified token, if the route requires one.
    pub(crate) token: Option<Arc<oidc::VerifiedToken>>,
    authorizers: Authorizers,
    is_batch: bool,
    /// When the request was read. Time spent in authorizers counts against the function's deadline.
    begun: Instant,
    until: Option<Instant>,
    /// The function version that responds, once selected.
    callee: Option<Callee<'a>>,
}

/// The record that a subscription calls for one request.
#[derive(Clone, Copy)]
struct Callee<'a> {
    function: &'a Function,
    /// `None` for the current record.
    version: Option<Version>,
}

impl<'a> TypedRequest<'a> {
    pub(crate) fn new(
        shared: &'a GatewayState,
        id: &'a InvocationId,
        arrival: &'a BufferedRequest,
        registry: &'a Registry,
        space: Option<&'a Space>,
    ) -> Self {
        Self {
            shared,
            id,
            arrival,
            registry,
            space,
            authorizers: Authorizers::default(),
            is_batch: false,
            begun: Instant::now(),
            until: None,
            token: None,
            callee: None,
        }
    }

    /// Sets the authorizers' deadline from the timeouts of the function that responds.
    pub(crate) fn limit(&mut self, subscription: &Subscription) {
        if self.has_authorizer(subscription)
            && let Ok(callee) = self.select(subscription)
        {
            let timeout = callee.function.limits().timeout;
            let start_timeout = callee.function.start_timeout(self.shared.start_timeout);
            self.until = Some(self.begun + timeout + start_timeout);
        }
    }

    /// Selects the version that responds. Later calls return the same version.
    fn select(&mut self, subscription: &Subscription) -> Result<Callee<'a>, Error> {
        if let Some(callee) = self.callee {
            return Ok(callee);
        }
        let registry = self.registry;
        let space = &subscription.space;
        let id = &subscription.function_id;
        let version = match &subscription.alias {
            Some(alias) => {
                let alias = Qualifier::Alias(alias.clone());
                let fields = &self.arrival.parts.headers;
                qualified::resolve(registry, space, id, &alias, fields)?
            }
            None => None,
        };
        let registered = registry.at(space, id, version);
        let registered = registered.ok_or_else(|| Error::not_found("resource not found"))?;
        let callee = Callee {
            function: &registered.function,
            version,
        };
        self.callee = Some(callee);
        Ok(callee)
    }

    /// Queues an emitted event for its subscribers, and then calls its synchronous subscriber, if any.
    pub(crate) async fn emitted(mut self, event: &Event) -> Result<Response<AnswerBody>, Error> {
        let sync_subscriber = self.sync_subscriber(event);
        if let Some(subscription) = &sync_subscriber {
            self.limit(subscription);
        }
        let emission = Emission {
            event,
            typed: self.queued(event).await?,
            // A custom event comes with POST.
            is_custom: self.arrival.parts.method == Method::POST,
            is_unreadable: self.arrival.unreadable().is_some(),
        };
        let warning = self.unsubscribed_warning(&emission);
        let shared = self.shared;
        let arrival = self.arrival;
        queueing::queue(shared, arrival, &[emission], self.space, &event.event_type).await?;
        match sync_subscriber {
            Some(subscription) => {
                self.answer(&subscription, event, None, HeaderMap::new())
                    .await
            }
            None => Ok(warnings::attach(
                response::empty(StatusCode::ACCEPTED),
                warning,
            )),
        }
    }

    /// The warning for an event that nothing subscribes to. A subscription counts even if its filter or authorizer drops the event.
    pub(crate) fn unsubscribed_warning(&self, emission: &Emission<'_>) -> Option<String> {
        let name = &emission.event.event_type;
        if emission.event.is_system() {
            return Some(reserved_warning(name));
        }
        if !emission.typed.is_empty() {
            return None;
        }
        let path = self.arrival.target.event_path();
        let mut custom =
            self.registry
                .subscriptions
                .subscribers(self.registry.scope(self.space), name, &path);
        if custom.next().is_some() || self.has_subscribers(emission.event) {
            return None;
        }
        let (space, remedy) = match self.space {
            Some(space) => (space.as_str(), ""),
            None => ("default", ", or name its space in the Space header"),
        };
        Some(format!(
            "event {name:?} has no subscribers at path {path:?} in space {space}, so no function runs: check its name with `hearth subscription list`{remedy}"
        ))
    }

    /// Whether an emitted event has a synchronous subscriber.
    pub(crate) fn has_sync_subscriber(&self, event: &Event) -> bool {
        self.sync_subscriber(event).is_some()
    }

    /// Like [`Self::queued`], for the next event of a batch. Verdicts on earlier events do not apply to it.
    pub(crate) async fn queued_from_batch<'e>(
        &mut self,
        event: &'e Event,
    ) -> Result<Recipients<'e>, Error> {
        self.is_batch = true;
        self.authorizers = Authorizers::default();
        self.queued(event).await
    }

    /// The subscriptions that an emitted event is queued for.
    async fn queued<'e>(&mut self, event: &'e Event) -> Result<Recipients<'e>, Error> {
        let subscribers = self.subscribers(&event.event_type);
        self.authorized(event, subscribers).await
    }

    /// Whether there are subscriptions for an event that came with another method than POST.
    pub(crate) fn has_subscribers(&self, event: &Event) -> bool {
        self.has_sync_subscriber(event) || !self.subscribers(&event.event_type).is_empty()
    }

    /// Queues a plain request for its subscribers.
    ///
    /// # Errors
    /// Fails if the queue is full, or the event type's authorizer fails.
    pub(crate) async fn queue_request(
        &mut self,
        subscribers: Vec<Arc<Subscription>>,
        body: &Payload,
    ) -> Result<(), Error> {
        let mut event = self.request_event(body, None);
        spans::link_event(self.shared, &mut event, &self.arrival.parts.headers);
        let typed = self.authorized(&event, subscribers).await?;
        let emission = Emission {
            event: &event,
            typed,
            is_custom: false,
            is_unreadable: self.arrival.unreadable().is_some(),
        };
        let emitted = self.shared.emitter.emit(&[emission], None, "").await;
        emitted.map_err(|error| self.arrival.not_emitted(error))
    }

    /// Handles a plain request by calling the function of a typed or untyped subscription.
    pub(crate) async fn answer_request(
        &mut self,
        subscription: &Subscription,
        params: Params,
        body: Payload,
        fields: HeaderMap,
    ) -> Result<Response<AnswerBody>, Error> {
        // Authorizers receive the same event for typed and untyped subscriptions, so that one authorizer works for
        // both.
        let needs_other_event = !subscription.is_typed() && subscription.authorizer_id.is_some();
        let authorizer_event = needs_other_event
            .then(|| Box::new(self.with_claims(self.request_event(&body, params.clone()))));
        let event = self.with_claims(if subscription.is_typed() {
            self.request_event(&body, params)
        } else {
            self.arrival.http_event(self.id, body, params)
        });
        self.answer(subscription, &event, authorizer_event.as_deref(), fields)
            .await
    }

    fn with_claims(&self, mut event: Event) -> Event {
        if let Some(token) = &self.token {
            event.set_request_authorization(token.authorization_json());
        }
        event
    }

    /// The subscriptions that plain requests to this method and path are queued for.
    pub(crate) fn request_subscribers(&self) -> Vec<Arc<Subscription>> {
        // Runs for every request, so it allocates nothing while there are no subscribers.
        if self.registry.subscriptions.knows(HTTP_REQUEST) {
            self.subscribers(HTTP_REQUEST)
        } else {
            Vec::new()
        }
    }

    fn subscribers(&self, event_type: &str) -> Vec<Arc<Subscription>> {
        let subscriptions = &self.registry.subscriptions;
        if !subscriptions.knows(event_type) {
            return Vec::new();
        }
        let path = self.arrival.target.event_path();
        let method = self.arrival.parts.method.as_str();
        let subscribers = subscriptions.async_subscribers(
            self.registry.scope(self.space),
            event_type,
            method,
            &path,
        );
        subscribers.cloned().collect()
    }

    fn sync_subscriber(&self, event: &Event) -> Option<Arc<Subscription>> {
        let subscriptions = &self.registry.subscriptions;
        if !subscriptions.knows(&event.event_type) {
            return None;
        }
        let path = self.arrival.target.route_path();
        let method = self.arrival.parts.method.as_str();
        let matched = subscriptions.sync_route(
            self.registry.scope(self.space),
            &event.event_type,
            method,
            &path,
        )?;
        let subscription = matched.subscription;
        // A subscription without its function is ignored.
        self.registry
            .function(&subscription.space, &subscription.function_id)?;
        Some(Arc::clone(subscription))
    }

    /// The subscribers that the authorizer allows. Fails if it reaches no decision, because an accepted event must
    /// not be dropped.
    async fn authorized<'e>(
        &mut self,
        event: &'e Event,
        subscribers: Vec<Arc<Subscription>>,
    ) -> Result<Recipients<'e>, Error> {
        let mut allowed = Vec::with_capacity(subscribers.len());
        for subscription in subscribers {
            match self.verdict(&subscription, event).await {
                Verdict::NoAuthorizer => allowed.push((subscription, Cow::Borrowed(event))),
                Verdict::Authorized(authorization) => {
                    allowed.push((subscription, authorized(event, Some(&authorization))));
                }
                Verdict::Refused => {}
                Verdict::Undecided => return Err(Error::authorizer_failed(&event.event_type)),
            }
        }
        Ok(allowed)
    }

    /// The decision of the event type's authorizer on an event, for the subscriptions of a space.
    async fn verdict(&mut self, subscription: &Subscription, event: &Event) -> Verdict {
        // Move the cache out, so that the call can borrow `self`. Only one task handles a request.
        let mut authorizers = std::mem::take(&mut self.authorizers);
        let verdict = authorizers
            .authorize(&self.authorizer_call(event), &subscription.space)
            .await;
        self.authorizers = authorizers;
        verdict
    }

    fn authorizer_call<'q>(&'q self, event: &'q Event) -> AuthorizerCall<'q> {
        AuthorizerCall {
            shared: self.shared,
            id: self.id,
            arrival: self.arrival,
            registry: self.registry,
            event,
            is_batch: self.is_batch,
            until: self.until,
        }
    }

    /// Whether an authorizer is called before a subscription's function.
    fn has_authorizer(&self, subscription: &Subscription) -> bool {
        subscription.authorizer_id.is_some() || self.authorizer_of_type(subscription).is_some()
    }

    fn authorizer_of_type(&self, subscription: &Subscription) -> Option<&'a FunctionId> {
        if !subscription.is_typed() {
            return None;
        }
        let space = &subscription.space;
        let name = &subscription.event;
        let registered = self.registry.event_type(space, name)?;
        registered.record.authorizer_id.as_ref()
    }

    /// Calls the event type's authorizer, and then the subscription's, which receives the first one's result.
    async fn admitted(
        &mut self,
        subscription: &Subscription,
        event: &Event,
    ) -> Result<AuthorizedCaller, Error> {
        let refused = || Error::not_authorized(subscription.event.as_str());
        let of_type = self.authorizer_of_type(subscription);
        let mut authorization = match of_type {
            Some(_) => match self.verdict(subscription, event).await {
                Verdict::NoAuthorizer => None,
                Verdict::Authorized(authorization) => Some(authorization),
                Verdict::Refused | Verdict::Undecided => return Err(refused()),
            },
            None => None,
        };
        // An authorizer that is named twice is called once.
        let own = subscription.authorizer_id.as_ref();
        if let Some(authorizer) = own.filter(|id| of_type != Some(*id)) {
            let event = authorized(event, authorization.as_deref());
            let authorizer_call = self.authorizer_call(&event);
            let answer = authorizer_call
                .authorize(&subscription.space, authorizer)
                .await;
            authorization = Some(answer.ok_or_else(refused)?);
        }
        Ok(AuthorizedCaller::by_authorizer(
            authorization,
            self.begun,
            self.token.as_ref(),
        ))
    }

    /// Calls a subscription's function if the authorizers allow it. They receive `authorizer_event`, which defaults to
    /// `event`.
    async fn answer(
        &mut self,
        subscription: &Subscription,
        event: &Event,
        authorizer_event: Option<&Event>,
        fields: HeaderMap,
    ) -> Result<Response<AnswerBody>, Error> {
        let answered = self.answered(subscription, event, authorizer_event).await;
        match answered {
            Ok((completed, format)) => self.respond(subscription, completed, format, fields),
            Err(error) => Err(error.with_fields(fields)),
        }
    }

    fn respond(
        &self,
        subscription: &Subscription,
        completed: CompletedInvocation,
        format: ResponseFormat,
        fields: HeaderMap,
    ) -> Result<Response<AnswerBody>, Error> {
        let method = &self.arrival.parts.method;
        let mut response =
            function::client_response(self.shared, completed, format, method, fields)?;
        if let Some(callee) = self.callee.filter(|_| subscription.alias.is_some()) {
            qualified::set_version_header(response.headers_mut(), callee.version);
        }
        Ok(response)
    }

    fn check_token(&self, subscription: &Subscription) -> Result<(), Error> {
        if subscription.jwt.is_some() && self.token.is_none() {
            return Err(Error::jwt_required());
        }
        Ok(())
    }

    async fn answered(
        &mut self,
        subscription: &Subscription,
        event: &Event,
        authorizer_event: Option<&Event>,
    ) -> Result<(CompletedInvocation, ResponseFormat), Error> {
        self.check_token(subscription)?;
        let admitted = if self.has_authorizer(subscription) {
            // Boxed, to keep the future of requests without an authorizer small.
            let event = authorizer_event.unwrap_or(event);
            Box::pin(self.admitted(subscription, event)).await?
        } else {
            AuthorizedCaller::by_token(self.token.as_ref())
        };
        let event = authorized(event, admitted.authorizer_result.as_deref());
        let callee = self.select(subscription)?;
        function::run(self, subscription, callee, &event, &admitted).await
    }

    /// A plain request as an event of the type `http.request`, which contains forms as text.
    fn request_event(&self, body: &Payload, params: Params) -> Event {
        let body = match body.form_text(self.arrival.content_type().unwrap_or_default()) {
            Some(text) => {
                let json = serde_json::to_vec(text).expect("a text can be written as JSON");
                Payload::Json(json.into())
            }
            None => body.clone(),
        };
        let event = self.arrival.http_event(self.id, body, params);
        Event {
            event_type: HTTP_REQUEST.to_owned(),
            data_type: "application/json".to_owned(),
            ..event
        }
    }
}

/// The warning for a client's event that has the name of a system event.
pub(crate) fn reserved_warning(name: &str) -> String {
    format!("event {name:?} was dropped, because its name is reserved for system events")
}

/// The event with the result of an authorizer.
fn authorized<'e>(event: &'e Event, authorization: Option<&Value>) -> Cow<'e, Event> {
    match authorization {
        Some(authorization) => {
            let mut event = event.clone();
            event.set_authorization(authorization);
            Cow::Owned(event)
        }
        None => Cow::Borrowed(event),
    }
}

/// The event in a request with another method than POST; `None` when it has no valid one.
pub(crate) fn parse_cloud_event(arrival: &BufferedRequest, mode: Mode) -> Option<Event> {
    let now = arrival.received_at_ms;
    match mode {
        Mode::Structured => cloudevents::read_structured(arrival.plain_body().ok()?, now).ok(),
        Mode::Binary | Mode::BinaryVersion01 => arrival.read_binary(mode).ok(),
        Mode::Batch => None,
    }
}
