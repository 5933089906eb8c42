//! Calls a subscription's function, and converts its reply to the client's response.

use actors::invoker::CompletedInvocation;
use gateway_core::{AnswerBody, Error, GatewayState};
use http::{HeaderMap, Method, Response};
use protocol::function::EventFormat;
use protocol::invocation::AnswerRule;
use protocol::{Event, Subscription};

use super::authorizer::AuthorizedCaller;
use super::{Callee, TypedRequest};
use crate::call::{Cause, FunctionCall};
use crate::response::{self, ResponseFormat};
use crate::{lambda_request, plugins};

/// Calls the function with the event in the function's format.
pub(super) async fn run(
    request: &TypedRequest<'_>,
    subscription: &Subscription,
    callee: Callee<'_>,
    event: &Event,
    admitted: &AuthorizedCaller,
) -> Result<(CompletedInvocation, ResponseFormat), Error> {
    let shared = request.shared;
    let id = request.id;
    let arrival = request.arrival;
    let Callee { function, version } = callee;
    let format = function.event_format();
    let space = &subscription.space;
    let function_id = &subscription.function_id;
    let invoking = plugins::run_invoking_plugins(shared, arrival, event, space, function_id).await;
    let (arrival, event) = invoking
        .changed
        .as_ref()
        .map_or((arrival, event), |changed| (&changed.0, &changed.1));
    let call = FunctionCall {
        shared,
        id,
        in_flight: &request.arrival.in_flight,
        fields: &arrival.parts.headers,
        cause: Cause::Event(event),
        space,
        function_id,
        version,
        is_latest_named: false,
        begun: admitted.begun,
    };
    invoking.outcome.map_err(|failure| call.refused(failure))?;
    let is_request = subscription.is_http();
    // The event of a request contains the body, so the body must be readable.
    if is_request
        && !format.is_request_as_sent()
        && let Some(why) = arrival.unreadable()
    {
        return Err(why.clone());
    }
    let mut encoded = match (format, format.lambda_proxy()) {
        (EventFormat::Raw, _) if is_request => arrival.as_sent(shared, function)?,
        (_, Some(proxy)) => {
            let authorization = admitted.authorization();
            lambda_request::encode(proxy, arrival, shared, subscription, event, authorization)
        }
        _ => arrival.encode(shared, event, function, subscription.is_typed())?,
    };
    if format != EventFormat::Envelope {
        encoded.call.headers.extend(admitted.header());
    }
    let answers = ResponseFormat::of(function);
    if answers == ResponseFormat::Http {
        encoded.call.answer = AnswerRule::Whole;
        // The response to HEAD has no body to stream.
        encoded.call.may_stream = arrival.parts.method != Method::HEAD;
    }
    let http = arrival.http_summary(answers != ResponseFormat::Http);
    let completed = call.run_for(encoded, Some(http)).await;
    Ok((completed.map_err(|error| answers.failed(error))?, answers))
}

/// Converts the function's reply to the client's response.
pub(super) fn client_response(
    shared: &GatewayState,
    mut completed: CompletedInvocation,
    format: ResponseFormat,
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
