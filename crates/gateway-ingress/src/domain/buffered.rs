//! Serves a domain whose function receives requests as events, which requires buffering the body.

use std::sync::Arc;

use gateway_core::{AnswerBody, Error, GatewayState, InFlight, body};
use http::request::Parts;
use http::{HeaderMap, Method, Response};
use http1::server::Incoming;
use protocol::event::{EncodedEvent, Payload};
use protocol::function::EventFormat;
use protocol::invocation::{AnswerRule, Body, Call};
use protocol::{Event, InvocationId};
use support::clock::now_ms;

use super::Callee;
use crate::arrival::{BufferedRequest, CompressedBody};
use crate::call::{Cause, FunctionCall};
use crate::dispatch::Kind;
use crate::response::{self, ResponseFormat};
use crate::target::Target;
use crate::{plugins, proxy};

/// Reads the body, and calls the function. Leaves the permit for the response in `in_flight`.
pub(super) async fn answer(
    shared: &Arc<GatewayState>,
    id: &InvocationId,
    callee: &Callee<'_>,
    parts: Parts,
    mut body: Incoming,
    in_flight: &mut InFlight,
) -> Result<Response<AnswerBody>, Error> {
    let domain = callee.domain;
    let admission = Target::read(&parts).and_then(|target| {
        let permit = shared
            .in_flight
            .enter_function(&domain.space, &domain.function_id)?;
        Ok((target, permit))
    });
    let (target, permit) = match admission {
        Ok(admitted) => admitted,
        Err(error) => {
            body::discard(&parts.headers, &mut body).await;
            return Err(error);
        }
    };
    let body = body::read_incoming(&parts.headers, &mut body, &shared.limits).await?;
    let mut arrival = BufferedRequest {
        compressed: CompressedBody::read(&Kind::Http, &parts.headers, &body, &shared.limits),
        parts,
        target,
        body,
        received_at_ms: now_ms(),
        is_trusted: true,
        in_flight: permit,
    };
    let answered = run(shared, id, callee, &mut arrival).await;
    *in_flight = arrival.in_flight;
    answered
}

/// Plugins and subscribers of system events see the request as an `http` event.
async fn run(
    shared: &GatewayState,
    id: &InvocationId,
    callee: &Callee<'_>,
    arrival: &mut BufferedRequest,
) -> Result<Response<AnswerBody>, Error> {
    // Leave malformed JSON for the function to handle.
    let mut payload = arrival
        .payload()
        .unwrap_or_else(|_| Payload::Bytes(arrival.body.clone()));
    plugins::run_received_plugins(shared, id, arrival, &mut payload).await?;
    let arrival = &*arrival;
    let in_flight = &arrival.in_flight;
    let mut event = arrival.http_event(id, payload, None);
    if shared.emitter.has_received_subscribers() {
        arrival.notify_received(shared, &event);
    }
    if let Some(authorization) = callee.admitted.json() {
        event.set_request_authorization(&authorization);
    }
    let space = &callee.domain.space;
    let function_id = &callee.domain.function_id;
    let invoking = plugins::run_invoking_plugins(shared, arrival, &event, space, function_id).await;
    let changed = invoking.changed.as_ref();
    let (arrival, event) = changed.map_or((arrival, &event), |changed| (&changed.0, &changed.1));
    let call = FunctionCall {
        shared,
        id,
        in_flight,
        fields: &arrival.parts.headers,
        cause: Cause::Event(event),
        space,
        function_id,
        version: callee.version,
        is_latest_named: false,
        begun: callee.admitted.begun,
    };
    invoking.outcome.map_err(|failure| call.refused(failure))?;
    let format = ResponseFormat::of(&callee.function);
    let is_head = arrival.parts.method == Method::HEAD;
    let mut encoded = encode(shared, callee, arrival, event)?;
    encoded.call.is_visit = true;
    encoded.call.is_body_untimed = callee.domain.is_body_untimed();
    if format == ResponseFormat::Http {
        encoded.call.answer = AnswerRule::Whole;
        encoded.call.may_stream = !is_head;
    }
    let http_summary = arrival.http_summary(format != ResponseFormat::Http);
    let mut completed = call.run_for(encoded, Some(http_summary)).await?;
    let mut reply = std::mem::take(&mut completed.reply);
    reply.body = match reply.body {
        Body::Stream(stream) if callee.domain.is_buffered() => Body::Stream(proxy::read_ahead(
            shared,
            proxy::buffer_owner(space, function_id, &arrival.parts),
            stream,
        )),
        body => body,
    };
    let mut fields = HeaderMap::new();
    let has_debug_headers = callee.domain.has_debug_headers();
    let lines = shared.description_for_visitor(&mut fields, &completed, has_debug_headers);
    lines.insert_into(&mut fields);
    response::for_visitor(format, reply, fields, is_head).map_err(|why| {
        tracing::info!(%space, function = %function_id, invocation = %id, error = %why, "function's answer is malformed");
        Error::malformed_answer(&why, &completed.node)
    })
}

fn encode(
    shared: &GatewayState,
    callee: &Callee<'_>,
    arrival: &BufferedRequest,
    event: &Event,
) -> Result<EncodedEvent, Error> {
    let format = callee.function.event_format();
    let mut encoded = match (format.lambda_proxy(), arrival.unreadable()) {
        (Some(proxy), _) => {
            let mut request = arrival.as_lambda_request(shared, &event.id);
            request.authorization = callee.admitted.authorization();
            EncodedEvent {
                payload: proxy.encode(&request),
                content_type: "application/json".to_owned(),
                call: Call::default(),
            }
        }
        (None, Some(why)) => return Err(why.clone()),
        (None, None) => arrival.encode(shared, event, &callee.function, false)?,
    };
    if format != EventFormat::Envelope {
        encoded.call.headers.extend(callee.admitted.header());
    }
    Ok(encoded)
}
