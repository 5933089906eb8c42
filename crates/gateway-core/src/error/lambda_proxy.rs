//! Errors of function URLs and of the formats of AWS's gateways.

use http::StatusCode;
use protocol::Failure;

use super::{AwsKind, CALL_FAILED, Error};

impl Error {
    /// A function URL does not exist, or the caller may not use it. The response does not reveal which.
    pub fn url_forbidden() -> Self {
        Self::aws(AwsKind::AccessDenied, "Forbidden")
    }

    /// The event for a request to a function URL is too large.
    pub fn url_event_too_large(bytes: usize, bytes_max: u64) -> Self {
        let message = format!(
            "the request is {bytes} bytes when encoded as an event, expected at most {bytes_max} (lambda.payload_max)"
        );
        Self::aws(AwsKind::RequestEntityTooLarge, message)
    }

    /// A stream failed before the client got any of it. The cause is in the log.
    pub fn stream_failed(failure: Failure) -> Self {
        let message = CALL_FAILED.to_owned();
        Self::new(StatusCode::BAD_GATEWAY, Failure { message, ..failure })
    }

    /// Reports a failed function with 502, as REST APIs, load balancers and function URLs of AWS do.
    pub fn bad_gateway(mut self) -> Self {
        if self.status == StatusCode::INTERNAL_SERVER_ERROR {
            self.status = StatusCode::BAD_GATEWAY;
        }
        self
    }
}
