//! The errors of uploads and WebSockets.

use std::time::Duration;

use http::StatusCode;
use protocol::ErrorCode;

use super::Error;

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
