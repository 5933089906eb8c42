//! CORS for the functions and config APIs. Event subscriptions have their own rules.

use gateway_core::{AnswerBody, headers};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};

/// Responds to a preflight from an allowed origin. No credential is required, because browsers send none.
pub(super) fn preflight() -> Response<AnswerBody> {
    let mut response = Response::new(AnswerBody::full(""));
    *response.status_mut() = StatusCode::NO_CONTENT;
    let fields = response.headers_mut();
    fields.insert(
        header::ACCESS_CONTROL_ALLOW_METHODS,
        HeaderValue::from_static("GET, HEAD, POST, PUT, PATCH, DELETE"),
    );
    fields.insert(
        header::ACCESS_CONTROL_ALLOW_HEADERS,
        HeaderValue::from_static(
            "authorization, content-type, idempotency-key, if-match, if-none-match, prefer, space, traceparent, tracestate",
        ),
    );
    fields.insert(
        header::ACCESS_CONTROL_MAX_AGE,
        HeaderValue::from_static("600"),
    );
    response
}

/// Lets a page from an allowed origin read the response.
pub(super) fn allow(fields: &mut HeaderMap, origin: HeaderValue) {
    fields.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    fields.insert(
        header::ACCESS_CONTROL_EXPOSE_HEADERS,
        HeaderValue::from_static(headers::EXPOSED),
    );
    fields.append(header::VARY, HeaderValue::from_static("origin"));
}
