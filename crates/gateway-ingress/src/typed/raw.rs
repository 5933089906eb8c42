//! Passes a request to a function with the format `raw` when nothing reads its event: the body is not parsed, and no event is made.

use gateway_core::{AnswerBody, Error};
use http::{HeaderMap, Method, Response};
use protocol::Subscription;
use protocol::function::EventFormat;
use protocol::invocation::AnswerRule;

use super::TypedRequest;
use super::authorizer::AuthorizedCaller;
use crate::call::{Cause, FunctionCall};
use crate::response::ResponseFormat;

impl TypedRequest<'_> {
    /// Whether the function of a route or an authorizer gets the request as an event.
    pub(crate) fn needs_event(&mut self, route: &Subscription) -> bool {
        let callee = self.select(route);
        !callee.is_ok_and(|callee| callee.function.event_format() == EventFormat::Raw)
            || self.has_authorizer(route)
    }

    /// Handles a request that [needs no event](Self::needs_event).
    pub(crate) async fn answer_raw(
        &mut self,
        route: &Subscription,
        fields: HeaderMap,
    ) -> Result<Response<AnswerBody>, Error> {
        let shared = self.shared;
        let arrival = self.arrival;
        let failed = |error: Error| error.with_fields(fields.clone());
        self.check_token(route).map_err(failed)?;
        let callee = self.select(route).map_err(failed)?;
        let mut encoded = arrival.as_sent(shared, callee.function).map_err(failed)?;
        encoded
            .call
            .headers
            .extend(AuthorizedCaller::by_token(self.token.as_ref()).header());
        encoded.call.answer = AnswerRule::Whole;
        // The response to HEAD has no body to stream.
        encoded.call.may_stream = arrival.parts.method != Method::HEAD;
        let call = FunctionCall {
            shared,
            id: self.id,
            fields: &arrival.parts.headers,
            cause: Cause::Request(arrival),
            space: &route.space,
            function_id: &route.function_id,
            version: callee.version,
            begun: None,
        };
        let completed = call
            .run_for(encoded, Some(arrival.http_summary(false)))
            .await
            .map_err(failed)?;
        self.respond(route, completed, ResponseFormat::Http, fields)
    }
}
