//! The errors that clients see. Only this module knows their status codes, bodies and headers.

use std::time::Duration;

use actors::invoker::FailedInvocation;
use axum::response::IntoResponse;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use limits::{LimitExceeded, RateLimitStatus};
use protocol::{Component, Effect, ErrorCode, Failure, Function, Reason};
use store::retry::ContentionError;

use crate::headers;

mod access;
mod answer;
mod aws;
mod batch;
mod jwt;
mod lambda_proxy;
mod other_service;
mod records;
mod streams;
#[cfg(test)]
mod tests;
mod visitor;

pub use aws::Kind as AwsKind;
pub use other_service::OtherService;

/// Event Gateway's message for a failed call.
const CALL_FAILED: &str = "Function call failed. Please check logs.";

/// Event Gateway's messages for credentials that AWS rejects, by AWS error code.
const CALL_FAILED_WITH: [(&str, &str); 3] = [
    (
        "AccessDeniedException",
        "Function call failed with AccessDeniedException. The credentials of the function are not allowed to call it.",
    ),
    (
        "UnrecognizedClientException",
        "Function call failed with UnrecognizedClientException. The credentials of the function are not valid.",
    ),
    (
        "ExpiredTokenException",
        "Function call failed with ExpiredTokenException. The session token of the function has expired.",
    ),
];

/// The format of an API's error bodies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorFormat {
    /// `{"error","code","component","node","invocation"}`.
    Functions,
    /// `{"errors":[{"message"}]}` and a newline, as Event Gateway.
    EventGateway,
    /// AWS Lambda's format, with an error type that AWS clients recognize.
    Aws,
}

/// Lets a single error override the API's body format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BodyFormat {
    /// The format of the API that was called.
    Api,
    /// The plain text of Event Gateway's router, for an unknown path or method.
    Plain,
    /// `{"ready":false,"why"}`.
    NotReady,
    /// `{"error"}` and a newline, for routes without a space.
    Spaceless,
    /// An AWS Lambda error.
    Aws(aws::Kind),
    /// Like [`Self::Api`], but a domain's client also sees the message, which tells it what to do.
    Public,
}

/// An error to send to a client.
#[derive(Debug, Clone)]
pub struct Error {
    status: StatusCode,
    failure: Failure,
    body_format: BodyFormat,
    /// Additional response headers, such as `allow`.
    fields: Option<Box<HeaderMap>>,
    /// The body was not JSON.
    is_undecodable: bool,
}

impl Error {
    fn new(status: StatusCode, failure: Failure) -> Self {
        Self {
            status,
            failure,
            body_format: BodyFormat::Api,
            fields: None,
            is_undecodable: false,
        }
    }

    fn refused(status: StatusCode, code: ErrorCode, message: impl Into<String>) -> Self {
        Self::new(
            status,
            Failure::new(code, Component::Gateway, Effect::Refused, message),
        )
    }

    fn with_reason(mut self, reason: Reason) -> Self {
        self.failure.reason = Some(reason);
        self
    }

    /// The field with this path is invalid.
    pub fn invalid_field(path: &str, message: String) -> Self {
        let mut error = Self::invalid(message);
        error.failure = error.failure.with_field(path);
        error
    }

    /// The request is invalid.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::refused(StatusCode::BAD_REQUEST, ErrorCode::InvalidRequest, message)
    }

    /// A function record failed validation.
    pub fn invalid_function(tail: &protocol::function::Invalid) -> Self {
        Self::invalid(format!(
            "Function doesn't validate. Validation error: {tail}"
        ))
    }

    /// A subscription failed validation.
    pub fn invalid_subscription(why: &protocol::subscription::Invalid) -> Self {
        match why {
            protocol::subscription::Invalid::Validation(tail) => Self::invalid(format!(
                "Subscription doesn't validate. Validation error: {tail}"
            )),
            protocol::subscription::Invalid::UnknownFunction(id) => {
                catalog::Error::UnknownFunction(id.clone()).into()
            }
            protocol::subscription::Invalid::UnknownAuthorizer(id) => {
                catalog::Error::UnknownSubscriptionAuthorizer(id.clone()).into()
            }
        }
    }

    /// An event type failed validation.
    pub fn invalid_event_type(why: &protocol::event_type::Invalid) -> Self {
        match why {
            protocol::event_type::Invalid::Validation(tail) => Self::invalid(format!(
                "Event Type doesn't validate. Validation error: {tail}"
            )),
            protocol::event_type::Invalid::UnknownAuthorizer => {
                catalog::Error::UnknownAuthorizer.into()
            }
        }
    }

    /// Marks the body of a record as not being JSON.
    pub fn undecodable(self) -> Self {
        Self {
            is_undecodable: true,
            ..self
        }
    }

    /// Whether the body of a record was not JSON.
    pub fn is_undecodable(&self) -> bool {
        self.is_undecodable
    }

    /// The same error in the format of the routes without a space.
    pub fn spaceless(self) -> Self {
        match self.body_format {
            BodyFormat::Api => Self {
                body_format: BodyFormat::Spaceless,
                ..self
            },
            _ => self,
        }
    }

    /// The body is over the limit.
    pub(crate) fn body_too_large(bytes_max: u64) -> Self {
        let message =
            format!("the request's body is larger than {bytes_max} bytes (limits.body_max)");
        Self::refused(
            StatusCode::PAYLOAD_TOO_LARGE,
            ErrorCode::PayloadTooLarge,
            message,
        )
    }

    /// The body took too long.
    pub fn body_slow(timeout: Duration) -> Self {
        let message = format!("the request's body stalled for {timeout:?} (limits.body_timeout)");
        Self::refused(
            StatusCode::REQUEST_TIMEOUT,
            ErrorCode::DeadlineExceeded,
            message,
        )
    }

    /// The connection failed before the end of the body.
    pub fn body_broken(why: &dyn std::error::Error) -> Self {
        Self::invalid(format!("the request's body cannot be read: {why}"))
    }

    /// A plain HTTP request reached a TLS listener.
    pub fn plain_http() -> Self {
        Self::invalid("this listener speaks HTTPS: begin the URL with https://")
            .with_reason(Reason::TlsRequired)
    }

    /// The functions API has no such path.
    pub fn no_such_path(path: &str) -> Self {
        let message = format!(
            "there is nothing at {path}; functions are run with POST /invoke, or at /function/NAME"
        );
        Self::refused(StatusCode::NOT_FOUND, ErrorCode::NotFound, message)
    }

    /// A file of the API documentation page cannot be rendered.
    pub fn page(why: &dyn std::error::Error) -> Self {
        let message = format!("the page cannot be shown: {why}");
        Self::refused(
            StatusCode::INTERNAL_SERVER_ERROR,
            ErrorCode::Internal,
            message,
        )
    }

    /// The path does not support the method.
    pub fn method_not_allowed(allow: &'static str) -> Self {
        let message = format!("this path only accepts {allow}");
        let mut fields = HeaderMap::new();
        fields.insert(header::ALLOW, HeaderValue::from_static(allow));
        Self::refused(
            StatusCode::METHOD_NOT_ALLOWED,
            ErrorCode::MethodNotAllowed,
            message,
        )
        .with_fields(fields)
    }

    /// The config API has no such path. The text matches Event Gateway's router.
    pub fn plain_not_found() -> Self {
        let error = Self::refused(StatusCode::NOT_FOUND, ErrorCode::NotFound, "no such path");
        Self {
            body_format: BodyFormat::Plain,
            ..error
        }
    }

    /// The path does not support the method. The router adds the `allow` header.
    pub fn method_not_taken(method: &Method) -> Self {
        let message = format!("this path does not accept {method}");
        Self::refused(
            StatusCode::METHOD_NOT_ALLOWED,
            ErrorCode::MethodNotAllowed,
            message,
        )
    }

    /// The user already has a function with this name.
    pub fn taken(name: &str) -> Self {
        let message = format!("name is \"{name}\", but a function with this name already exists");
        Self::refused(StatusCode::CONFLICT, ErrorCode::Conflict, message)
    }

    /// The request would have this consequence, and the client has not confirmed it.
    pub fn unconfirmed(consequence: impl Into<String>) -> Self {
        Self::refused(StatusCode::CONFLICT, ErrorCode::Conflict, consequence)
            .with_reason(Reason::ConfirmationRequired)
    }

    /// The task that handled a request was lost.
    pub fn lost() -> Self {
        let failure = Failure::new(
            ErrorCode::Internal,
            Component::Gateway,
            Effect::Interrupted,
            "the invocation was lost because of an internal error; see the node's log for the cause",
        );
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, failure)
    }

    /// A config API path does not support the method. The text matches Event Gateway's router.
    pub fn plain_method_not_allowed() -> Self {
        let error = Self::refused(
            StatusCode::METHOD_NOT_ALLOWED,
            ErrorCode::MethodNotAllowed,
            "no such method",
        );
        Self {
            body_format: BodyFormat::Plain,
            ..error
        }
    }

    /// Something other than a function does not exist.
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::refused(StatusCode::NOT_FOUND, ErrorCode::NotFound, message)
    }

    /// A function that is not registered, as the config API words it.
    pub fn function_not_found(id: &str) -> Self {
        catalog::Error::not_found::<Function>(id).into()
    }

    /// `limits.in_flight_max` is reached.
    pub(crate) fn in_flight(in_flight_max: u64) -> Self {
        let message = format!(
            "{in_flight_max} invocations are in flight on this node (limits.in_flight_max)"
        );
        Self::refused(
            StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::Overloaded,
            message,
        )
    }

    /// A user, space or client has reached its share of a limit.
    pub(crate) fn share_exhausted(holder: &str, what: &str) -> Self {
        let message = format!("{holder} has reached its share of this node's {what}");
        Self::refused(
            StatusCode::TOO_MANY_REQUESTS,
            ErrorCode::RateLimited,
            message,
        )
    }

    /// Non-admin callers together have reached their share of a limit.
    pub(crate) fn reserved_for_admins(what: &str) -> Self {
        let message = format!("this node reserves the rest of its {what} for admins");
        Self::refused(
            StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::Overloaded,
            message,
        )
    }

    /// The node has reached its limit of live streams.
    pub fn too_many_streams(streams_max: usize) -> Self {
        let message = format!("this node has reached its limit of {streams_max} open live streams");
        Self::refused(
            StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::Overloaded,
            message,
        )
    }

    /// `limits.bodies_max` is exhausted.
    pub(crate) fn body_budget_exhausted(bytes_max: u64) -> Self {
        let message = format!(
            "request bodies in flight on this node have reached the limit of {bytes_max} bytes (limits.bodies_max)"
        );
        Self::refused(
            StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::Overloaded,
            message,
        )
    }

    /// The node is not ready for requests.
    pub fn not_ready(code: ErrorCode, why: &str) -> Self {
        let error = Self::refused(StatusCode::SERVICE_UNAVAILABLE, code, why);
        Self {
            body_format: BodyFormat::NotReady,
            ..error
        }
    }

    /// The node is draining and accepts no more requests.
    pub fn draining() -> Self {
        Self::refused(
            StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::Draining,
            "Service Unavailable",
        )
    }

    /// The node has not loaded functions and subscriptions yet.
    pub fn not_loaded() -> Self {
        let message = "this node has not loaded the subscriptions yet: neither the store nor a snapshot was read";
        Failure::new(
            ErrorCode::StoreUnavailable,
            Component::Store,
            Effect::Refused,
            message,
        )
        .into()
    }

    /// Returns the underlying failure, without the HTTP status and headers.
    pub fn into_failure(self) -> Failure {
        self.failure
    }

    /// The authorizer of an event type neither allowed nor denied an event. The cause is logged, but not sent to the client.
    pub fn authorizer_failed(event_type: &str) -> Self {
        let message = format!(
            "the event was not accepted, because the authorizer of event type {event_type:?} failed; the node's log has the cause"
        );
        let status = StatusCode::SERVICE_UNAVAILABLE;
        Self::refused(status, ErrorCode::Unreachable, message)
    }

    /// A web page of another site sent an event to a node without authentication.
    pub fn foreign_page(origin: &str) -> Self {
        let message = format!(
            "origin {origin:?} may not send events to a node without authentication, expected a page on localhost or an origin that a CORS configuration allows"
        );
        Self::refused(StatusCode::FORBIDDEN, ErrorCode::Forbidden, message)
    }

    /// The authorizer of an event type or subscription rejected an event. The reason is logged, but not sent to the
    /// client.
    pub fn not_authorized(event_type: &str) -> Self {
        let message =
            format!("Authorization of event type {event_type:?} failed. Please check logs.");
        Self::refused(StatusCode::FORBIDDEN, ErrorCode::Forbidden, message)
    }

    /// The caller exceeded a limit.
    pub fn exceeded(exceeded: &LimitExceeded) -> Self {
        Self::from(Failure::from(exceeded)).rate_limit_status(exceeded.rate_limit_status.as_ref())
    }

    /// Adds the headers of a rate limit's status.
    pub fn rate_limit_status(self, rate_limit_status: Option<&RateLimitStatus>) -> Self {
        let Some(rate_limit_status) = rate_limit_status else {
            return self;
        };
        let mut fields = HeaderMap::new();
        headers::rate_limit(&mut fields, rate_limit_status);
        self.with_fields(fields)
    }

    /// The function call for an event failed. The reason is logged, but not sent to the client.
    pub fn function_call(failed: FailedInvocation) -> Self {
        let mut failure = failed.failure;
        let is_refused = failure.effect == Effect::Refused;
        let status = match failure.code {
            ErrorCode::PayloadTooLarge if is_refused => StatusCode::PAYLOAD_TOO_LARGE,
            ErrorCode::FunctionBusy | ErrorCode::RateLimited => StatusCode::TOO_MANY_REQUESTS,
            ErrorCode::Overloaded | ErrorCode::Draining | ErrorCode::EngineUnavailable => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        if status != StatusCode::PAYLOAD_TOO_LARGE {
            failure.message = call_failed(&failure).to_owned();
        }
        let mut fields = HeaderMap::new();
        fields.insert(headers::ROUTE, headers::route(failed.is_forwarded));
        if let Some(timing) = headers::server_timing(&failed.phases) {
            fields.insert(headers::SERVER_TIMING, timing);
        }
        let rate_limit_status = failed.rate_limit_status;
        Self::new(status, failure)
            .with_fields(fields)
            .rate_limit_status(rate_limit_status.as_ref())
    }

    /// A function's response to an event is malformed.
    pub fn malformed_answer(why: &dyn std::error::Error, node: &str) -> Self {
        let failure = Failure::new(
            ErrorCode::MalformedAnswer,
            Component::Function,
            Effect::Finished,
            why.to_string(),
        );
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, failure.at_node(node))
    }

    /// Adds response headers.
    pub fn with_fields(mut self, fields: HeaderMap) -> Self {
        self.fields.get_or_insert_default().extend(fields);
        self
    }

    /// The code of the error.
    pub fn code(&self) -> ErrorCode {
        self.failure.code
    }
}

/// Event Gateway's message for this failure.
fn call_failed(failure: &Failure) -> &'static str {
    let answer = failure.answered.as_ref().map(|answered| &answered.said);
    let code = answer.and_then(|answer| answer.split(':').next());
    // A temporary error is not recorded as the function's response, so its code appears only in the message.
    let is_code = |known: &str| match code {
        Some(code) => code == known,
        None => failure.message.split(": ").any(|part| part == known),
    };
    let is_refusal = failure.effect == Effect::Refused && failure.component == Component::Provider;
    let known = CALL_FAILED_WITH
        .iter()
        .find(|(known, _)| is_refusal && is_code(known));
    known.map_or(CALL_FAILED, |(_, message)| message)
}

impl From<ContentionError> for Error {
    fn from(error: ContentionError) -> Self {
        Self::refused(StatusCode::CONFLICT, ErrorCode::Conflict, error.to_string())
    }
}

/// The status of a failed invocation.
impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        let status = match failure.code {
            ErrorCode::InvalidRequest | ErrorCode::Vetoed => StatusCode::BAD_REQUEST,
            ErrorCode::Unauthorized => StatusCode::UNAUTHORIZED,
            ErrorCode::Forbidden => StatusCode::FORBIDDEN,
            ErrorCode::FunctionNotFound | ErrorCode::NotFound => StatusCode::NOT_FOUND,
            ErrorCode::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
            ErrorCode::Conflict => StatusCode::CONFLICT,
            // An oversized response is the function's fault; an oversized payload is the caller's.
            ErrorCode::PayloadTooLarge if failure.effect != Effect::Refused => {
                StatusCode::BAD_GATEWAY
            }
            ErrorCode::PayloadTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            ErrorCode::FunctionBusy | ErrorCode::RateLimited => StatusCode::TOO_MANY_REQUESTS,
            ErrorCode::Overloaded
            | ErrorCode::Draining
            | ErrorCode::EngineUnavailable
            | ErrorCode::StoreUnavailable => StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::DeadlineExceeded | ErrorCode::Expired => StatusCode::GATEWAY_TIMEOUT,
            ErrorCode::FunctionFailed
            | ErrorCode::MalformedAnswer
            | ErrorCode::StartFailed
            | ErrorCode::ImageNotFound
            | ErrorCode::Unreachable
            | ErrorCode::Interrupted
            | ErrorCode::Cancelled
            | ErrorCode::PeerProtocol => StatusCode::BAD_GATEWAY,
            ErrorCode::Internal | ErrorCode::PluginFailed => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self::new(status, failure)
    }
}

/// Passes a handler's error on as an extension, because only the listener's `Surface` knows the body format and request
/// ID.
impl IntoResponse for Error {
    fn into_response(self) -> axum::response::Response {
        let mut response = axum::response::Response::default();
        *response.status_mut() = self.status;
        response.extensions_mut().insert(self);
        response
    }
}
