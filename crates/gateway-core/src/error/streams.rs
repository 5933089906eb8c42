//! The errors of uploads and WebSockets.

use std::time::Duration;

use http::StatusCode;
use protocol::ErrorCode;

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
