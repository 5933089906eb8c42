//! `http` events: a request is routed by method and path to one function, whose response the client gets.

use std::borrow::Cow;
use std::sync::Arc;

use catalog::Registry;
use gateway_core::access::named_space;
use gateway_core::{AnswerBody, Error, GatewayState, headers, warnings};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use protocol::event::Payload;
use protocol::{InvocationId, Qualifier, Space, Subscription};

use crate::arrival::{BufferedRequest, Params};
use crate::cors::{self, Rules};
use crate::jwt::CredentialPolicy;
use crate::target::Target;
use crate::typed::TypedRequest;
use crate::{jwt, plugins, response};

/// Handles an `http` event.
pub(crate) async fn answer(
    shared: &GatewayState,
    id: &InvocationId,
    arrival: &mut BufferedRequest,
) -> Result<Response<AnswerBody>, Error> {
    shared.events.received_http.increment(1);
    let mut payload = None;
    let is_observed = shared.emitter.is_observed();
    if is_observed {
        payload = Some(Box::pin(notify_observers(shared, id, arrival)).await?);
    }
    let arrival = &*arrival;
    let BufferedRequest { parts, target, .. } = arrival;
    let registry = shared.node.registry();
    if !registry.is_loaded {
        return Err(Error::not_loaded());
    }
    let requested_method = cors::preflight_method(&parts.method, &parts.headers);
    let method = routed_method(parts, requested_method);
    let space = named_space(&parts.headers)?;
    let route_path = target.route_path();
    let paths = Paths {
        with_label: &route_path,
        as_sent: &target.escaped_path,
    };
    if requested_method.is_some()
        && space.is_none()
        && let Some(answer) = preflight_of_any_space(shared, &registry, parts, &method, &route_path)
    {
        return Ok(answer);
    }
    let default_space = shared.requires_token.then(Space::default_space);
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
    let route = matched.as_ref().map(|(route, _)| route);
    if requested_method.is_none() {
        typed_request.token = jwt::token_for_route(shared, route, parts).await?;
    }
    let queued = match requested_method {
        None => typed_request.request_subscribers(),
        Some(_) => Vec::new(),
    };
    let is_queued = !queued.is_empty();
    if let Some((subscription, _)) = matched.as_ref().filter(|_| requested_method.is_none()) {
        typed_request.limit(subscription);
    }
    if payload.is_none()
        && (is_queued || route.is_none_or(|route| typed_request.needs_payload(route)))
    {
        payload = Some(read_payload(shared, arrival)?);
    }
    if let Some(payload) = payload.as_ref().filter(|_| is_queued) {
        Box::pin(typed_request.queue_request(queued, payload)).await?;
    }
    let rules = find_cors_rules(
        &registry,
        route.map(Arc::as_ref),
        scope,
        &method,
        &route_path,
    );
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
            let answered = match payload {
                Some(payload)
                    if !is_observed && typed_request.needs_only_envelope(&subscription) =>
                {
                    let envelope = arrival.http_envelope(id, payload, params);
                    typed_request
                        .answer_encoded(&subscription, envelope, fields)
                        .await
                }
                Some(payload) => {
                    typed_request
                        .answer_request(&subscription, params, payload, fields)
                        .await
                }
                None => typed_request.answer_raw(&subscription, fields).await,
            };
            shared.events.processed_http(&subscription.space);
            match CredentialPolicy::of(subscription.jwt.as_deref(), &parts.headers) {
                Some(policy) => policy.apply(answered),
                None => answered,
            }
        }
        None if is_queued => {
            let mut response = response::empty(StatusCode::ACCEPTED);
            response.headers_mut().extend(fields);
            Ok(response)
        }
        None => Err(not_found(&registry, parts, scope, &route_path).with_fields(fields)),
    }
}

/// The error for a request without a route. HEAD does not fall back to GET, which would run a function for requests that it has not
/// subscribed to.
fn not_found(registry: &Registry, parts: &Parts, space: Option<&Space>, path: &str) -> Error {
    let mut fields = HeaderMap::new();
    if parts.method == Method::HEAD
        && registry
            .subscriptions
            .http_route(registry.scope(space), "GET", path)
            .is_some()
    {
        let warning =
            "this path has a route for GET, but none for HEAD: add a route with the method HEAD";
        warnings::append(&mut fields, [warning]);
    }
    Error::not_found("resource not found").with_fields(fields)
}

/// Passes a request to the plugins and subscribers of received events. Returns its body after their changes.
async fn notify_observers(
    shared: &GatewayState,
    id: &InvocationId,
    arrival: &mut BufferedRequest,
) -> Result<Payload, Error> {
    let mut payload = read_payload(shared, arrival)?;
    if arrival.is_trusted {
        plugins::run_received_plugins(shared, id, arrival, &mut payload).await?;
        if shared.emitter.has_received_subscribers() {
            let event = arrival.http_event(id, payload.clone(), None);
            arrival.notify_received(shared, &event);
        }
    }
    Ok(payload)
}

fn read_payload(shared: &GatewayState, arrival: &BufferedRequest) -> Result<Payload, Error> {
    match arrival.payload() {
        // Leave malformed JSON for the function to handle.
        Err(_) if is_taken_as_sent(shared, arrival) => {
            Ok(Payload::Bytes(arrival.plain_body()?.clone()))
        }
        payload => payload,
    }
}

fn is_taken_as_sent(shared: &GatewayState, arrival: &BufferedRequest) -> bool {
    let parts = &arrival.parts;
    let registry = shared.node.registry();
    named_space(&parts.headers)
        .is_ok_and(|space| has_raw_route(shared, &registry, parts, &arrival.target, space.as_ref()))
}

/// Whether the request's route leads to a function that receives requests unchanged. Alias weights are ignored, so that
/// identical requests are classified alike.
pub(crate) fn has_raw_route(
    shared: &GatewayState,
    registry: &Registry,
    parts: &Parts,
    target: &Target,
    space: Option<&Space>,
) -> bool {
    let registered = route_of(shared, registry, parts, target, space).and_then(|route| {
        let space = &route.space;
        let id = &route.function_id;
        let qualifier = route
            .alias
            .clone()
            .map_or(Qualifier::Latest, Qualifier::Alias);
        let header = |name: &str| parts.headers.get(name).map(HeaderValue::as_bytes);
        let version = registry.resolve(space, id, &qualifier, header, f64::INFINITY);
        registry.at(space, id, version.ok()?)
    });
    registered.is_some_and(|registered| registered.function.event_format().is_request_as_sent())
}

/// The subscription that would handle a request as an `http` event.
pub(crate) fn route_of(
    shared: &GatewayState,
    registry: &Registry,
    parts: &Parts,
    target: &Target,
    space: Option<&Space>,
) -> Option<Arc<Subscription>> {
    let method = routed_method(parts, cors::preflight_method(&parts.method, &parts.headers));
    let route_path = target.route_path();
    let paths = Paths {
        with_label: &route_path,
        as_sent: &target.escaped_path,
    };
    let default_space = shared.requires_token.then(Space::default_space);
    let matched = find(
        registry,
        &method,
        target,
        space,
        default_space.as_ref(),
        &paths,
    );
    matched.map(|(route, _)| route)
}

/// The method that a request is routed by: for a preflight, the one that it asks for.
fn routed_method<'a>(parts: &'a Parts, requested: Option<&HeaderValue>) -> Cow<'a, str> {
    match requested {
        Some(requested) => {
            let requested = requested.to_str().unwrap_or_default();
            Cow::Owned(requested.to_ascii_uppercase())
        }
        None => Cow::Borrowed(parts.method.as_str()),
    }
}

/// Responds to a preflight. Returns `None` if it should be routed like any other request.
fn answer_preflight(
    shared: &GatewayState,
    arrival: &BufferedRequest,
    matched: Option<&(Arc<Subscription>, Params)>,
    rules: Option<&Rules<'_, String>>,
) -> Result<Option<Response<AnswerBody>>, Error> {
    let route = matched.map(|(route, _)| &**route);
    if let Some(fields) = preflight_fields(route, rules, &arrival.parts.headers) {
        let space = route.map(|route| route.space.as_str());
        shared.events.processed(space.unwrap_or_default(), "http");
        return Ok(Some(response::preflight(fields)));
    }
    match matched {
        // Without CORS rules, allow nothing. The function cannot handle the preflight: a typed subscription is for a
        // different method, and an authorizer has no credentials to check.
        Some((subscription, _))
            if subscription.is_typed()
                || subscription.authorizer_id.is_some()
                || subscription.jwt.is_some() =>
        {
            Ok(Some(response::empty(StatusCode::ACCEPTED)))
        }
        Some(_) if !arrival.is_trusted => Err(Error::unauthorized()),
        _ => Ok(None),
    }
}

/// Responds to a preflight that announces a `Space` header, whose value browsers do not reveal, if the route of any space
/// allows the request. The most permissive route decides, so that one space cannot block another's pages.
fn preflight_of_any_space(
    shared: &GatewayState,
    registry: &Registry,
    parts: &Parts,
    method: &str,
    route_path: &str,
) -> Option<Response<AnswerBody>> {
    if !cors::announces_header(&parts.headers, &headers::SPACE) {
        return None;
    }
    let routes = registry.subscriptions.http_routes(method, route_path);
    let answers = routes.filter_map(|route| {
        let rules = find_cors_rules(registry, Some(route), None, method, route_path);
        let fields = preflight_fields(Some(route), rules.as_ref(), &parts.headers)?;
        let is_allowed = fields.contains_key(header::ACCESS_CONTROL_ALLOW_ORIGIN);
        is_allowed.then_some((route, fields))
    });
    let (route, fields) = answers
        .max_by_key(|(_, fields)| fields.contains_key(header::ACCESS_CONTROL_ALLOW_CREDENTIALS))?;
    shared.events.processed(route.space.as_str(), "http");
    Some(response::preflight(fields))
}

/// The headers of the response to a preflight, if the route's `jwt.origins` or CORS rules cover it.
fn preflight_fields(
    route: Option<&Subscription>,
    rules: Option<&Rules<'_, String>>,
    request: &HeaderMap,
) -> Option<HeaderMap> {
    let required = route.and_then(|route| route.jwt.as_deref());
    required
        .and_then(|required| jwt::listed_preflight(required, request))
        .or_else(|| Some(rules?.preflight(request)))
}

/// The subscription's CORS rules, or else the CORS configuration for the method and path.
fn find_cors_rules<'a>(
    registry: &'a Registry,
    subscription: Option<&'a Subscription>,
    scope: Option<&Space>,
    method: &str,
    route_path: &'a str,
) -> Option<Rules<'a, String>> {
    let mut rules = match subscription.and_then(|subscription| subscription.cors.as_ref()) {
        Some(cors) => Rules::from(cors),
        None if registry.cors.is_empty() => return None,
        None => {
            let space = subscription.map(|subscription| &subscription.space);
            Rules::from(&**registry.cors.find(space.or(scope), method, route_path)?)
        }
    };
    let required = subscription.and_then(|subscription| subscription.jwt.as_deref());
    rules.allow_credentials &= !required.is_some_and(CredentialPolicy::applies_to);
    Some(rules)
}

/// The paths a request may be routed by.
struct Paths<'a> {
    /// The path prefixed with the label of a hosted domain.
    with_label: &'a str,
    as_sent: &'a str,
}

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
        let matched = registry
            .subscriptions
            .http_route(registry.scope(space), method, path)?;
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
    let in_labelled = |path: &str| find_in(Some(labelled.as_ref()?), path);
    let in_any = match default_space {
        Some(_) => None,
        None => find_in(None, paths.with_label),
    };
    in_any
        .or_else(|| in_labelled(paths.with_label))
        .or_else(|| in_labelled(paths.as_sent))
}
