//! The handshake in which a sender asks for permission to deliver events, as Azure Event Grid does ("HTTP 1.1 Web Hooks for
//! Event Delivery" 1.0.2 of CloudEvents, section 4).

use gateway_core::{AnswerBody, Error};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, header};

const REQUEST_ORIGIN: HeaderName = HeaderName::from_static("webhook-request-origin");
const ALLOWED_ORIGIN: HeaderName = HeaderName::from_static("webhook-allowed-origin");
const ALLOWED_RATE: HeaderName = HeaderName::from_static("webhook-allowed-rate");

/// Whether a request is such a handshake.
pub(super) fn is_handshake(method: &Method, fields: &HeaderMap) -> bool {
    method == Method::OPTIONS && fields.contains_key(REQUEST_ORIGIN)
}

/// Accepts a sender listed in `listen.webhook_origins`. Approval is immediate, so no callback is needed. Any rate is
/// allowed, since rate limits belong to callers and functions.
///
/// # Errors
/// Rejects all other senders.
pub(super) fn answer(
    allowed: &[String],
    fields: &HeaderMap,
) -> Result<Response<AnswerBody>, Error> {
    let origin = fields.get(REQUEST_ORIGIN);
    let name = origin.and_then(|origin| origin.to_str().ok());
    let name = name.unwrap_or_default();
    let matches = |allowed: &String| allowed == "*" || allowed.eq_ignore_ascii_case(name);
    let Some(origin) = origin.filter(|_| !name.is_empty() && allowed.iter().any(matches)) else {
        return Err(Error::webhook_origin(name));
    };
    let mut response = Response::new(AnswerBody::full(""));
    let answer = response.headers_mut();
    answer.insert(ALLOWED_ORIGIN, origin.clone());
    answer.insert(ALLOWED_RATE, HeaderValue::from_static("*"));
    answer.insert(header::ALLOW, HeaderValue::from_static("OPTIONS, POST"));
    Ok(response)
}
