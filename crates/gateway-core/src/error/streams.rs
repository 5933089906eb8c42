//! The errors of uploads, WebSockets and slow clients.

use std::time::Duration;

use http::StatusCode;
use protocol::{Component, Effect, ErrorCode, Failure};

use super::{BodyFormat, Error};

const BUFFER_HINT: &str = "send a Content-Length, or use a domain with `buffer = false`";

impl Error {
    /// A streamed body is over the limit with this name.
    pub fn upload_too_large(bytes_max: u64, limit: &str) -> Self {
        let message = format!("the request's body is larger than {bytes_max} bytes ({limit})");
        Self::refused(
            StatusCode::PAYLOAD_TOO_LARGE,
            ErrorCode::PayloadTooLarge,
            message,
        )
    }

    /// A body without a length is over the limit for one buffer.
    pub fn too_large_to_buffer(bytes_max: u64) -> Self {
        let message = format!(
            "a body without a length can have at most {bytes_max} bytes (limits.buffer_max): {BUFFER_HINT}"
        );
        Self::refused(
            StatusCode::PAYLOAD_TOO_LARGE,
            ErrorCode::PayloadTooLarge,
            message,
        )
        .public()
    }

    /// A body without a length cannot be collected now.
    pub fn buffer_full() -> Self {
        let message = format!(
            "the buffer for bodies without a length is full (limits.buffer_max): try again later, {BUFFER_HINT}"
        );
        Self::refused(
            StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::Overloaded,
            message,
        )
        .public()
    }

    /// The function holds so much of a resource that the rest is reserved for other functions. The status is not 503, for
    /// which a load balancer may avoid the whole node. The clients of a domain see the message, so it has no names.
    pub(crate) fn function_share_exhausted(what: &str) -> Self {
        let message = format!("the function has reached its share of this node's {what}");
        Self::refused(
            StatusCode::TOO_MANY_REQUESTS,
            ErrorCode::FunctionBusy,
            message,
        )
        .public()
    }

    /// The function has run, but its response fits neither into memory nor on disk.
    pub(crate) fn response_not_kept(bytes: u64) -> Self {
        let message = format!(
            "the response of {bytes} bytes was discarded, because unread responses fill this node's memory (limits.bodies_max) and disk buffer (limits.buffer_max)"
        );
        let code = ErrorCode::Interrupted;
        let failure = Failure::new(code, Component::Gateway, Effect::Interrupted, message);
        Self::new(StatusCode::BAD_GATEWAY, failure).public()
    }

    fn public(self) -> Self {
        Self {
            body_format: BodyFormat::Public,
            ..self
        }
    }

    /// A streamed body took too long.
    pub fn upload_slow(timeout: Duration) -> Self {
        let message =
            format!("the request's body stalled for {timeout:?} (limits.upload_idle_timeout)");
        Self::refused(
            StatusCode::REQUEST_TIMEOUT,
            ErrorCode::DeadlineExceeded,
            message,
        )
    }

    /// The node has reached its WebSocket limit.
    pub(crate) fn too_many_websockets(websockets_max: usize) -> Self {
        let message = format!(
            "{websockets_max} WebSockets are open on this node (limits.websockets_max, limits.connections_max)"
        );
        Self::refused(
            StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::Overloaded,
            message,
        )
    }
}
