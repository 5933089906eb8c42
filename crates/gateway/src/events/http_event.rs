//! `http` events: a request is routed by method and path to one function, whose response the client gets.

use std::borrow::Cow;
use std::sync::Arc;

use actors::invoker::Completed;
use catalog::Registry;
use http::header;
use http::{HeaderMap, Method, Response, StatusCode};
use protocol::event::{DEFAULT_DATA_TYPE, Encoded, HttpData, Payload};
use protocol::function::EventFormat;
use protocol::invocation::{AnswerRule, Call};
use protocol::{Event, Function, InvocationId, Space, Subscription, event};

use super::call::FunctionCall;
use super::cors::{self, Rules};
use super::request_headers::{event_headers, passed_headers};
use super::response::AnswerFormat;
use super::target::{self, Target};
use super::typed::{Admitted, TypedRequest};
use super::{Arrival, custom, dispatch, lambda_request, plugins, response};
use crate::body::{self, AnswerBody};
use crate::error::Error;
use crate::headers;
use crate::surface::Shared;

/// Answers an `http` event.
pub(super) async fn answer(
    shared: &Shared,
    id: &InvocationId,
    arrival: &mut Arrival,
) -> Result<Response<AnswerBody>, Error> {
    shared.events.received_http.increment(1);
    let mut payload = arrival.payload()?;
    if arrival.is_trusted {
        plugins::run_received_plugins(shared, id, arrival, &mut payload).await?;
        if shared.emitter.has_received_subscribers() {
            let event = arrival.http_event(shared, id, payload.clone(), None);
            arrival.notify_received(shared, &event);
        }
    }
    let arrival = &*arrival;
    let Arrival { parts, target, .. } = arrival;
    let registry = shared.node.registry();
    if !registry.is_loaded {
        return Err(Error::not_loaded());
    }
    let requested_method = cors::preflight_method(&parts.method, &parts.headers);
    let method = match requested_method {
        Some(requested) => requested
            .to_str()
            .unwrap_or_default()
            .to_ascii_uppercase()
            .into(),
        None => Cow::Borrowed(parts.method.as_str()),
    };
    let space = named_space(&parts.headers)?;
    let route_path = target.route_path();
    let paths = Paths {
        with_label: &route_path,
        as_sent: &target.escaped_path,
    };
    let default_space = shared.guard.requires_token().then(Space::default_space);
    let matched = find(
        &registry,
        &method,
        target,
        space.as_ref(),
        default_space.as_ref(),
        &paths,
    );
    let scope = space.as_ref().or(default_space.as_ref());
    let mut typed_request = TypedRequest::new(shared, id, arrival, &registry, scope);
    let queued = match requested_method {
        None => typed_request.request_subscribers(),
        Some(_) => Vec::new(),
    };
    let is_queued = !queued.is_empty();
    if let Some((subscription, _)) = matched.as_ref().filter(|_| requested_method.is_none()) {
        typed_request.limit(subscription);
    }
    if is_queued {
        Box::pin(typed_request.queue_request(queued, &payload)).await?;
    }
    let rules = found_rules(&registry, matched.as_ref(), scope, &method, &route_path);
    if requested_method.is_some() {
        let answered = answer_preflight(shared, arrival, matched.as_ref(), rules.as_ref())?;
        if let Some(answer) = answered {
            return Ok(answer);
        }
    }
    let fields = rules.map_or_else(HeaderMap::new, |rules| {
        rules.actual(&parts.method, &parts.headers)
    });
    match matched {
        Some((subscription, params)) => {
            let answered = typed_request
                .answer_request(&subscription, params, payload, fields)
                .await;
            shared.events.processed_http(&subscription.space);
            answered
        }
        None if is_queued => {
            let mut response = custom::with_status(StatusCode::ACCEPTED);
            response.headers_mut().extend(fields);
            Ok(response)
        }
        None => Err(Error::not_found("resource not found").with_fields(fields)),
    }
}

/// Answers a preflight, unless the function gets it like any other request.
fn answer_preflight(
    shared: &Shared,
    arrival: &Arrival,
    matched: Option<&(Arc<Subscription>, Params)>,
    rules: Option<&Rules<'_, String>>,
) -> Result<Option<Response<AnswerBody>>, Error> {
    if let Some(rules) = rules {
        let space = matched.map(|matched| matched.0.space.as_str());
        shared.events.processed(space.unwrap_or_default(), "http");
        return Ok(Some(preflight(rules.preflight(&arrival.parts.headers))));
    }
    match matched {
        // Without rules no page is allowed anything. A typed subscription is for another method than that of a preflight, and an
        // authorizer could not decide, since a preflight has no credentials.
        Some((subscription, _))
            if subscription.is_typed() || subscription.authorizer_id.is_some() =>
        {
            Ok(Some(custom::with_status(StatusCode::ACCEPTED)))
        }
        Some(_) if !arrival.is_trusted => Err(Error::unauthorized()),
        _ => Ok(None),
    }
}

/// The rules for pages of other origins: those of the subscription, else those of the CORS configuration for the method and path.
fn found_rules<'a>(
    registry: &'a Registry,
    matched: Option<&'a (Arc<Subscription>, Params)>,
    scope: Option<&Space>,
    method: &str,
    route_path: &'a str,
) -> Option<Rules<'a, String>> {
    let subscription = matched.map(|(subscription, _)| &**subscription);
    match subscription.and_then(|subscription| subscription.cors.as_ref()) {
        Some(cors) => Some(cors.into()),
        None if registry.cors.is_empty() => None,
        None => {
            let space = subscription.map(|subscription| &subscription.space);
            let record = registry.cors.find(space.or(scope), method, route_path);
            record.map(|cors| Rules::from(&**cors))
        }
    }
}

/// The response to a preflight.
pub(super) fn preflight(fields: HeaderMap) -> Response<AnswerBody> {
    let mut response = Response::new(AnswerBody::full(""));
    *response.status_mut() = StatusCode::OK;
    *response.headers_mut() = fields;
    response
}

/// The space that a header names.
///
/// # Errors
/// When the name is invalid.
pub(super) fn named_space(fields: &HeaderMap) -> Result<Option<Space>, Error> {
    let Some(value) = fields
        .get(dispatch::SPACE)
        .filter(|value| !value.is_empty())
    else {
        return Ok(None);
    };
    let name = String::from_utf8_lossy(value.as_bytes());
    let space = name.parse::<Space>();
    space
        .map(Some)
        .map_err(|error| Error::invalid(format!("Space header: {error}")))
}

/// The paths a request may be routed by.
struct Paths<'a> {
    /// With the label of a hosted domain before it.
    with_label: &'a str,
    as_sent: &'a str,
}

/// Parameters by name, not decoded.
pub(super) type Params = Option<Vec<(String, String)>>;

/// Finds the subscription of a request in the space that the request or its host names. Without either, that is `default_space`,
/// or the space that subscribed first.
fn find(
    registry: &Registry,
    method: &str,
    target: &Target,
    named: Option<&Space>,
    default_space: Option<&Space>,
    paths: &Paths<'_>,
) -> Option<(Arc<Subscription>, Params)> {
    let find_in = |space: Option<&Space>, path: &str| {
        let matched = registry.subscriptions.http_route(space, method, path)?;
        let subscription = Arc::clone(matched.subscription);
        // A subscription may be loaded before its function, and removed after it. Without the function it is ignored.
        registry.function(&subscription.space, &subscription.function_id)?;
        // The route `/` has no parameters.
        let params = (subscription.path != "/").then(|| {
            let params = matched.params.iter();
            params
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect()
        });
        Some((subscription, params))
    };
    if named.is_some() {
        return find_in(named, paths.with_label);
    }
    // The label of a hosted domain is always the first segment of the path, and names the space if there is one of that name.
    let Some(label) = &target.label else {
        return find_in(default_space, paths.with_label);
    };
    let labelled: Option<Space> = label.parse().ok();
    let first = match default_space {
        Some(_) => labelled
            .as_ref()
            .and_then(|space| find_in(Some(space), paths.with_label)),
        None => find_in(None, paths.with_label),
    };
    first.or_else(|| find_in(Some(labelled.as_ref()?), paths.as_sent))
}

/// Calls the function with the event in the function's format.
pub(super) async fn run(
    request: &TypedRequest<'_>,
    subscription: &Subscription,
    event: &Event,
    admitted: &Admitted,
) -> Result<(Completed, AnswerFormat), Error> {
    let (shared, id, arrival) = (request.shared, request.id, request.arrival);
    let registered = request
        .registry
        .function(&subscription.space, &subscription.function_id);
    let registered = registered.ok_or_else(|| Error::not_found("resource not found"))?;
    let function = &registered.function;
    let format = function.event_format();
    let (space, function_id) = (&subscription.space, &subscription.function_id);
    let invoking = plugins::run_invoking_plugins(shared, arrival, event, space, function_id).await;
    let (arrival, event) = invoking
        .changed
        .as_ref()
        .map_or((arrival, event), |changed| (&changed.0, &changed.1));
    let call = FunctionCall {
        shared,
        id,
        fields: &arrival.parts.headers,
        event,
        space,
        function_id,
        version: None,
        begun: admitted.begun,
    };
    invoking.outcome.map_err(|failure| call.refused(failure))?;
    let is_request = subscription.is_http();
    let is_as_sent = format == EventFormat::Raw || format.lambda_proxy().is_some();
    // The event of a request contains the body, so the body must be readable.
    if is_request
        && !is_as_sent
        && let Some(why) = arrival.unreadable()
    {
        return Err(why.clone());
    }
    let mut encoded = match (format, format.lambda_proxy()) {
        (EventFormat::Raw, _) if is_request => arrival.as_sent(shared, function)?,
        (_, Some(proxy)) => {
            let authorization = admitted.said.as_deref();
            lambda_request::encode(proxy, arrival, shared, (subscription, event), authorization)
        }
        _ => arrival.encode(shared, event, function, subscription.is_typed())?,
    };
    if format != EventFormat::Envelope {
        encoded.call.headers.extend(admitted.header());
    }
    let answers = AnswerFormat::of(function);
    if answers == AnswerFormat::Own {
        encoded.call.answer = AnswerRule::Whole;
        // The response to HEAD has no body to stream.
        encoded.call.may_stream = arrival.parts.method != Method::HEAD;
    }
    let completed = call.run(encoded).await;
    Ok((completed.map_err(|error| answers.failed(error))?, answers))
}

/// Makes the client's response from that of the function.
pub(super) fn client_response(
    shared: &Shared,
    mut completed: Completed,
    format: AnswerFormat,
    method: &Method,
    fields: HeaderMap,
) -> Result<Response<AnswerBody>, Error> {
    let is_of_head = method == Method::HEAD;
    let reply = std::mem::take(&mut completed.reply);
    let outcome = response::from_reply(format, reply, fields.clone(), is_of_head);
    let mut response = outcome.map_err(|why| {
        format.failed(Error::malformed_answer(&why, &completed.node).with_fields(fields))
    })?;
    let lines = shared.description(response.headers_mut(), &completed);
    response.extensions_mut().insert(lines);
    Ok(response)
}

impl Arrival {
    /// The event as functions and subscribers of system events get it.
    pub(super) fn http_event(
        &self,
        shared: &Shared,
        id: &InvocationId,
        body: Payload,
        params: Params,
    ) -> Event {
        let data = HttpData {
            headers: self.joined_headers(shared),
            query: target::query(&self.parts.uri),
            body,
            host: &self.target.host,
            path: &self.target.path,
            method: self.parts.method.as_str(),
            params,
        };
        Event {
            id: id.as_str().to_owned(),
            event_type: event::HTTP.to_owned(),
            received_at_ms: self.received_at_ms,
            data: data.to_payload(),
            data_type: self.data_type(),
            attributes: event::Attributes {
                source: self.target.escaped_path.clone(),
                is_transformed: true,
                chain: self.chain(),
                ..event::Attributes::default()
            },
        }
    }

    /// Notifies the subscribers of received events.
    pub(super) fn notify_received(&self, shared: &Shared, event: &Event) {
        let headers = || event_headers(&self.parts.headers, shared);
        let path = self.target.event_path();
        shared.emitter.received(&path, event, headers);
    }

    /// The unchanged request, for a function with the format `raw`. A function that gets no headers gets the body decompressed.
    fn as_sent(&self, shared: &Shared, function: &Function) -> Result<Encoded, Error> {
        let fields = &self.parts.headers;
        let payload = match function.takes_compressed_data() {
            true => self.body.clone(),
            false => body::plain(fields, self.body.clone(), &shared.limits)?,
        };
        let target = self.parts.uri.path_and_query();
        let target = target.map_or("/", |target| target.as_str());
        Ok(Encoded {
            payload,
            content_type: self.content_type().unwrap_or_default().to_owned(),
            call: Call {
                method: self.parts.method.as_str().to_owned(),
                target: match target.starts_with('/') {
                    true => target.to_owned(),
                    false => format!("/{target}"),
                },
                headers: passed_headers(fields, &self.target.host, shared),
                ..Call::default()
            },
        })
    }

    /// The media type of the data in the envelope.
    pub(super) fn data_type(&self) -> String {
        let content_type = self.parts.headers.get(header::CONTENT_TYPE);
        match content_type.filter(|value| !value.is_empty()) {
            Some(value) => headers::lossy(value).into_owned(),
            None => DEFAULT_DATA_TYPE.to_owned(),
        }
    }
}
