//! Calls authorizers. An event type's authorizer decides whether an event may be delivered, and a subscription's
//! decides whether a request may reach its function.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use catalog::Registry;
use gateway_core::GatewayState;
use oidc::VerifiedToken;
use protocol::event::EncodedEvent;
use protocol::event::Payload;
use protocol::event::cloudevents::STRUCTURED_TYPE;
use protocol::invocation::{AnswerRule, Call};
use protocol::json::escape_non_ascii;
use protocol::subscription::EventType;
use protocol::{Event, FunctionId, InvocationId, Space};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use tokio::time::{Instant, timeout_at};

use crate::arrival::BufferedRequest;
use crate::call::{Cause, FunctionCall};

/// The header with the result of an authorizer, for functions whose event format has no field for it.
const AUTHORIZATION: &str = "x-hearth-authorization";

/// The maximum size of an authorizer's result. Many web servers allow only 8 KiB for all request headers.
const AUTHORIZATION_BYTES_MAX: usize = 4096;

/// The decision of an authorizer.
#[derive(Clone)]
pub(super) enum Verdict {
    /// There is no authorizer.
    NoAuthorizer,
    /// The event may be delivered, with this authorization.
    Authorized(Arc<Value>),
    /// The event may not be delivered.
    Refused,
    /// The authorizer failed or timed out.
    Undecided,
}

/// The request and its event, on which authorizers decide.
pub(crate) struct AuthorizerCall<'a> {
    pub(crate) shared: &'a GatewayState,
    pub(crate) id: &'a InvocationId,
    pub(crate) arrival: &'a BufferedRequest,
    pub(crate) registry: &'a Registry,
    pub(crate) event: &'a Event,
    /// Whether the event is part of a batch.
    pub(crate) is_batch: bool,
    /// The deadline of the authorizers, if a client waits.
    pub(crate) until: Option<Instant>,
}

/// The permission to call a subscription's function.
#[derive(Default)]
pub(crate) struct AuthorizedCaller {
    /// The result of the authorizer, if there is one.
    pub(crate) authorizer_result: Option<Arc<Value>>,
    /// When the request began, if there is an authorizer.
    pub(crate) begun: Option<Instant>,
    /// The verified token of the request.
    pub(crate) token: Option<Arc<VerifiedToken>>,
}

/// Caches the authorizer's result for each space, so that it is called once per event.
#[derive(Default)]
pub(super) struct Authorizers(BTreeMap<Space, Verdict>);

#[derive(Serialize)]
struct AuthorizerRequest<'a> {
    event: &'a RawValue,
    request: &'a RawValue,
}

#[derive(Deserialize)]
struct AuthorizerResponse {
    authorization: Option<Authorization>,
    error: Option<Value>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Authorization {
    principal_id: String,
    #[serde(default)]
    context: Option<BTreeMap<String, String>>,
}

impl Authorizers {
    /// Decides for the subscriptions of a space.
    pub(super) async fn authorize(
        &mut self,
        authorizer_call: &AuthorizerCall<'_>,
        space: &Space,
    ) -> Verdict {
        let Some(authorizer) = authorizer_call.authorizer(space) else {
            return Verdict::NoAuthorizer;
        };
        if let Some(verdict) = self.0.get(space) {
            return verdict.clone();
        }
        let verdict = authorizer_call.decide(space, &authorizer).await;
        self.0.insert(space.clone(), verdict.clone());
        verdict
    }
}

impl AuthorizedCaller {
    /// The permission of a request for which no authorizer is called.
    pub(crate) fn by_token(token: Option<&Arc<VerifiedToken>>) -> Self {
        Self {
            token: token.cloned(),
            ..Self::default()
        }
    }

    /// Adds the claims and scopes of the token to the result of an authorizer.
    pub(crate) fn by_authorizer(
        mut authorizer_result: Option<Arc<Value>>,
        begun: Instant,
        token: Option<&Arc<VerifiedToken>>,
    ) -> Self {
        if let Some((authorizer_result, token)) = authorizer_result.as_mut().zip(token) {
            for name in ["claims", "scopes"] {
                Arc::make_mut(authorizer_result)[name] = token.authorization()[name].clone();
            }
        }
        Self {
            authorizer_result,
            begun: Some(begun),
            token: token.cloned(),
        }
    }

    /// The caller's identity, as passed to the function.
    pub(crate) fn authorization(&self) -> Option<&Value> {
        self.authorizer_result
            .as_deref()
            .or_else(|| Some(self.token.as_ref()?.authorization()))
    }

    /// [`Self::authorization`] as JSON for a header value.
    pub(crate) fn json(&self) -> Option<Cow<'_, str>> {
        match &self.authorizer_result {
            Some(authorizer_result) => {
                Some(escape_non_ascii(&authorizer_result.to_string()).into())
            }
            None => Some(self.token.as_ref()?.authorization_json().into()),
        }
    }

    /// The header with the result of the authorizer. Clients cannot send it, since the node drops their headers with this prefix.
    pub(crate) fn header(&self) -> Option<(String, Bytes)> {
        let value = self.json()?.into_owned();
        Some((AUTHORIZATION.to_owned(), value.into()))
    }
}

impl AuthorizerCall<'_> {
    fn authorizer(&self, space: &Space) -> Option<FunctionId> {
        let name: EventType = self.event.event_type.parse().ok()?;
        let registered = self.registry.event_type(space, &name)?;
        registered.record.authorizer_id.clone()
    }

    /// Calls an authorizer. Returns `None` if it denies access or cannot be called. The reason is logged, but not sent
    /// to the client.
    pub(crate) async fn authorize(
        &self,
        space: &Space,
        authorizer: &FunctionId,
    ) -> Option<Arc<Value>> {
        match self.decide(space, authorizer).await {
            Verdict::Authorized(authorization) => Some(authorization),
            Verdict::NoAuthorizer | Verdict::Refused | Verdict::Undecided => None,
        }
    }

    async fn decide(&self, space: &Space, authorizer: &FunctionId) -> Verdict {
        let response = self.call(space, authorizer).await;
        let (verdict, why) = match response.map(|response| read_authorization(&response)) {
            Ok(Ok(authorization)) => return Verdict::Authorized(Arc::new(authorization)),
            Ok(Err(why)) => (Verdict::Refused, why),
            Err(why) => (Verdict::Undecided, why),
        };
        let invocation = self.id;
        let event_type = &self.event.event_type;
        tracing::info!(%space, function = %authorizer, %invocation, event_type, why, "event not authorized, and not delivered");
        verdict
    }

    /// Returns the body of the authorizer's response.
    async fn call(&self, space: &Space, authorizer: &FunctionId) -> Result<Bytes, String> {
        let call = FunctionCall {
            shared: self.shared,
            // Use a new invocation ID, because the request's ID belongs to the function that responds.
            id: &InvocationId::random(),
            in_flight: &self.arrival.in_flight,
            fields: &self.arrival.parts.headers,
            cause: Cause::Event(self.event),
            space,
            function_id: authorizer,
            version: None,
            is_latest_named: false,
            begun: None,
        };
        let encoded = self.encoded().map_err(|error| error.to_string())?;
        call.admit(&encoded).map_err(|error| {
            format!("the authorizer cannot be called: {}", error.into_failure())
        })?;
        let invoking = call.invoke(encoded);
        let invoked = match self.until {
            Some(until) => timeout_at(until, invoking)
                .await
                .map_err(|_| "the deadline of the request has passed".to_owned())?,
            None => invoking.await,
        };
        let completed = invoked.map_err(|failed| {
            let failure = failed.failure;
            format!("the authorizer cannot be called: {failure}")
        })?;
        Ok(completed.reply.body.expect_whole().clone())
    }

    /// Encodes `{"event","request"}`. The request includes its body, as in an `http.request` event.
    fn encoded(&self) -> serde_json::Result<EncodedEvent> {
        let arrival = self.arrival;
        let body = if self.is_batch {
            // Sending the whole batch with each of its events would take quadratic time.
            let event = self.event.to_structured();
            Payload::Json([&b"["[..], &event, b"]"].concat().into())
        } else {
            arrival
                .payload()
                .unwrap_or_else(|_| Payload::Bytes(arrival.body.clone()))
        };
        let request = arrival.http_event(self.id, body, None).data;
        let event = self.event.to_version_01();
        let authorizer_request = AuthorizerRequest {
            event: serde_json::from_slice(&event)?,
            request: serde_json::from_slice(request.bytes())?,
        };
        let payload = serde_json::to_vec(&authorizer_request)?;
        Ok(EncodedEvent {
            payload: Bytes::from(payload),
            content_type: STRUCTURED_TYPE.to_owned(),
            call: Call {
                answer: AnswerRule::Envelope,
                ..Call::default()
            },
        })
    }
}

/// Reads an authorizer's response. Anything but a valid authorization denies access.
fn read_authorization(response: &[u8]) -> Result<Value, String> {
    let response: AuthorizerResponse = serde_json::from_slice(response)
        .map_err(|error| format!("the authorizer's response cannot be parsed: {error}"))?;
    match (response.error, response.authorization) {
        (Some(error), _) => Err(match error.get("message").and_then(Value::as_str) {
            Some(message) => format!("the authorizer denied access: {message}"),
            None => "the authorizer denied access without a message".to_owned(),
        }),
        (None, Some(authorization)) => {
            let authorization =
                serde_json::to_value(authorization).map_err(|error| error.to_string())?;
            let bytes = authorization.to_string().len();
            if bytes <= AUTHORIZATION_BYTES_MAX {
                Ok(authorization)
            } else {
                Err(format!(
                    "authorization has {bytes} bytes, expected at most {AUTHORIZATION_BYTES_MAX}"
                ))
            }
        }
        (None, None) => {
            Err("the authorizer's response has neither authorization nor error".to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn authorization_header_is_ascii_json() {
        let authorizer_result = serde_json::json!({"principalId": "J\u{fc}rgen \u{7f}\n\u{1f600}", "context": {"a": "\"b\\"}});
        let admitted = AuthorizedCaller {
            token: None,
            authorizer_result: Some(Arc::new(authorizer_result.clone())),
            begun: None,
        };
        let (name, value) = admitted.header().unwrap();
        assert_eq!(name, "x-hearth-authorization");
        assert!(value.iter().all(|byte| (b' '..=b'~').contains(byte)));
        assert_eq!(
            serde_json::from_slice::<Value>(&value).unwrap(),
            authorizer_result
        );
        assert!(AuthorizedCaller::default().header().is_none());
    }
}
