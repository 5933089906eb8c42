//! Reads a request to the events API, and passes it to the handler of its kind of event.

use std::sync::Arc;

use gateway_core::access::named_space;
use gateway_core::{AnswerBody, Error, ErrorFormat, GatewayState, Requester, body};
use http::request::Parts;
use http::{HeaderMap, Method, Response};
use http1::server::Incoming;
use protocol::InvocationId;
use protocol::event::cloudevents::Mode;
use support::clock::now_ms;

use crate::arrival::{BufferedRequest, CompressedBody};
use crate::dispatch::{self, Kind};
use crate::target::Target;
use crate::typed::{self, TypedRequest};
use crate::{cors, custom, http_event, precedence, response};

/// Handles a request to the events API. `is_trusted` is false if no credential was checked, as for a preflight.
pub async fn answer(
    shared: &Arc<GatewayState>,
    id: &InvocationId,
    parts: Parts,
    mut body: Incoming,
    is_trusted: bool,
    requester: Requester,
) -> Response<AnswerBody> {
    // Only a preflight is served without a credential, since it runs no function.
    if !is_trusted && cors::preflight_method(&parts.method, &parts.headers).is_none() {
        body::discard(&parts.headers, &mut body).await;
        return Error::unauthorized().answer(ErrorFormat::EventGateway, id, shared.node.name());
    }
    let kind = precedence::decide(shared, &parts);
    // The page that emitted a custom event may read the response, whatever the outcome.
    let fields = match &kind {
        Ok(Kind::CustomPreflight) => {
            body::discard(&parts.headers, &mut body).await;
            let fields = cors::of_custom_preflight(&*shared.node, &parts);
            return response::preflight(fields);
        }
        Ok(Kind::Http | Kind::HttpOrTyped(_) | Kind::HttpOrCloudEvents(_)) => HeaderMap::new(),
        Ok(Kind::Custom(_) | Kind::CloudEvents(_)) | Err(_) => {
            cors::of_custom(&*shared.node, &parts)
        }
    };
    let answered = match kind {
        Ok(kind) => read_and_answer(shared, id, parts, body, kind, is_trusted, requester).await,
        Err(error) => {
            body::discard(&parts.headers, &mut body).await;
            Err(Error::invalid(error.to_string()))
        }
    };
    let mut response = answered
        .unwrap_or_else(|error| error.answer(ErrorFormat::EventGateway, id, shared.node.name()));
    if !fields.is_empty() {
        response.headers_mut().extend(fields);
    }
    response
}

/// Whether the headers of a request declare an event, even an invalid one.
pub fn is_named(method: &Method, fields: &HeaderMap) -> bool {
    !matches!(dispatch::decide(method, fields), Ok(Kind::Http))
}

/// The path that finds the subscription of an `http` event, with the label of a hosted domain; `None` if it cannot be decoded.
pub fn route_path(parts: &Parts) -> Option<String> {
    let target = Target::of(&parts.uri, &parts.headers).ok()?;
    Some(target.route_path().into_owned())
}

async fn read_and_answer(
    shared: &Arc<GatewayState>,
    id: &InvocationId,
    parts: Parts,
    mut body: Incoming,
    kind: Kind,
    is_trusted: bool,
    requester: Requester,
) -> Result<Response<AnswerBody>, Error> {
    let admission = check_head(&parts, &kind)
        .and_then(|target| Ok((target, shared.in_flight.enter(requester)?)));
    let (target, in_flight) = match admission {
        Ok(admitted) => admitted,
        Err(error) => {
            body::discard(&parts.headers, &mut body).await;
            return Err(error);
        }
    };
    let body = body::read_incoming(&parts.headers, &mut body, &shared.limits).await?;
    let received_at_ms = now_ms();
    let compressed = CompressedBody::read(&kind, &parts.headers, &body, &shared.limits);
    let mut arrival = BufferedRequest {
        parts,
        target,
        body,
        compressed,
        received_at_ms,
        is_trusted,
        in_flight,
    };
    let answered = match kind {
        Kind::Custom(name) => Box::pin(custom::answer(shared, id, &arrival, name)).await,
        Kind::CloudEvents(mode) => {
            Box::pin(custom::answer_cloud_events(shared, id, &arrival, mode)).await
        }
        Kind::HttpOrTyped(mode) => Box::pin(answer_typed(shared, id, &mut arrival, mode)).await,
        Kind::HttpOrCloudEvents(mode) => {
            Box::pin(answer_on_route(shared, id, &mut arrival, mode)).await
        }
        Kind::CustomPreflight | Kind::Http => http_event::answer(shared, id, &mut arrival).await,
    };
    shared.in_flight.hold(&arrival.in_flight, answered?).await
}

/// Handles an event whose method only typed subscriptions accept. Without such a subscription, treats it as a plain
/// request.
async fn answer_typed(
    shared: &GatewayState,
    id: &InvocationId,
    arrival: &mut BufferedRequest,
    mode: Mode,
) -> Result<Response<AnswerBody>, Error> {
    let space = named_space(&arrival.parts.headers)?;
    let registry = shared.node.registry();
    let typed_request = TypedRequest::new(shared, id, arrival, &registry, space.as_ref());
    let event = typed::parse_cloud_event(arrival, mode);
    match event.filter(|event| typed_request.has_subscribers(event)) {
        Some(event) => {
            let fields = cors::of_typed(&*shared.node, &arrival.parts);
            let mut answer = custom::handle_event(shared, id, arrival, event)
                .await
                .map_err(|error| error.with_fields(fields.clone()))?;
            answer.headers_mut().extend(fields);
            Ok(answer)
        }
        None => http_event::answer(shared, id, arrival).await,
    }
}

/// Handles CloudEvents sent to a route's path. If none of them has a subscriber, treats the request as a plain one.
async fn answer_on_route(
    shared: &GatewayState,
    id: &InvocationId,
    arrival: &mut BufferedRequest,
    mode: Mode,
) -> Result<Response<AnswerBody>, Error> {
    if !precedence::carries_subscribed_event(shared, arrival, mode) {
        let fields = &arrival.parts.headers;
        let body = &arrival.body;
        arrival.compressed = CompressedBody::read(&Kind::Http, fields, body, &shared.limits);
        return http_event::answer(shared, id, arrival).await;
    }
    let fields = cors::of_custom(&*shared.node, &arrival.parts);
    let mut answer = custom::answer_cloud_events(shared, id, arrival, mode)
        .await
        .map_err(|error| error.with_fields(fields.clone()))?;
    answer.headers_mut().extend(fields);
    Ok(answer)
}

/// Runs the checks that need no body.
fn check_head(parts: &Parts, kind: &Kind) -> Result<Target, Error> {
    if let Kind::Custom(_) = kind {
        custom::check_method(&parts.method)?;
    }
    Target::read(parts)
}
