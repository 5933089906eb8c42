//! Calls a route's function without building an event, when no plugin, subscriber or authorizer needs one.
//!
//! A `raw` function gets the request with its body unparsed. For the envelope format, the body is copied only once.

use gateway_core::{AnswerBody, Error};
use http::{HeaderMap, Method, Response};
use protocol::Subscription;
use protocol::event::EncodedEvent;
use protocol::function::EventFormat;
use protocol::invocation::AnswerRule;

use super::TypedRequest;
use super::authorizer::AuthorizedCaller;
use crate::call::{Cause, FunctionCall};
use crate::response::ResponseFormat;

impl TypedRequest<'_> {
    /// Whether the function of a route or an authorizer gets the body as the data of an event.
    pub(crate) fn needs_payload(&mut self, route: &Subscription) -> bool {
        !self.has_format(route, EventFormat::Raw) || self.has_authorizer(route)
    }

    /// Whether the function of a route gets the envelope of an `http` event, with no authorization added to it.
    pub(crate) fn needs_only_envelope(&mut self, route: &Subscription) -> bool {
        !route.is_typed()
            && !self.has_authorizer(route)
            && route.jwt.is_none()
            && self.arrival.unreadable().is_none()
            && self.has_format(route, EventFormat::Envelope)
    }

    /// Handles a request that [needs no payload](Self::needs_payload).
    pub(crate) async fn answer_raw(
        &mut self,
        route: &Subscription,
        fields: HeaderMap,
    ) -> Result<Response<AnswerBody>, Error> {
        let arrival = self.arrival;
        let failed = |error: Error| error.with_fields(fields.clone());
        self.check_token(route).map_err(failed)?;
        let callee = self.select(route).map_err(failed)?;
        let mut encoded = arrival
            .as_sent(self.shared, callee.function)
            .map_err(failed)?;
        encoded
            .call
            .headers
            .extend(AuthorizedCaller::by_token(self.token.as_ref()).header());
        encoded.call.answer = AnswerRule::Whole;
        // The response to HEAD has no body to stream.
        encoded.call.may_stream = arrival.parts.method != Method::HEAD;
        self.answer_encoded(route, encoded, fields).await
    }

    /// Calls the function of a route with a request that is already authorized and in the function's format.
    pub(crate) async fn answer_encoded(
        &mut self,
        route: &Subscription,
        encoded: EncodedEvent,
        fields: HeaderMap,
    ) -> Result<Response<AnswerBody>, Error> {
        let arrival = self.arrival;
        let failed = |error: Error| error.with_fields(fields.clone());
        let callee = self.select(route).map_err(failed)?;
        let format = ResponseFormat::of(callee.function);
        let call = FunctionCall {
            shared: self.shared,
            id: self.id,
            in_flight: &arrival.in_flight,
            fields: &arrival.parts.headers,
            cause: Cause::Request(arrival),
            space: &route.space,
            function_id: &route.function_id,
            version: callee.version,
            is_latest_named: false,
            begun: None,
        };
        let http = arrival.http_summary(format != ResponseFormat::Http);
        let completed = call.run_for(encoded, Some(http)).await.map_err(failed)?;
        self.respond(route, completed, format, fields)
    }

    fn has_format(&mut self, route: &Subscription, format: EventFormat) -> bool {
        let callee = self.select(route);
        callee.is_ok_and(|callee| callee.function.event_format() == format)
    }
}
