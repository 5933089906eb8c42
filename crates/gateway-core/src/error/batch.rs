//! The errors of a batch of asynchronous invocations, and of its items.

use std::time::Duration;

use http::StatusCode;
use protocol::{Effect, ErrorCode, api};

use super::Error;

impl Error {
    /// Prefixes the message with the item's index, if that item caused the error.
    pub(crate) fn in_item(mut self, index: usize) -> Self {
        if matches!(
            self.failure.code,
            ErrorCode::InvalidRequest | ErrorCode::PayloadTooLarge
        ) {
            self.failure.message = format!("items[{index}]: {}", self.failure.message);
            self.failure = self.failure.with_field(format!("items[{index}]"));
        }
        self
    }

    /// Whether the same request may be accepted later.
    pub(crate) fn is_temporary(&self) -> bool {
        self.status == StatusCode::TOO_MANY_REQUESTS || self.status.is_server_error()
    }

    /// The error for the later items in the group of the item that failed.
    pub(crate) fn for_rest_of_group(&self, index: usize) -> Self {
        let mut error = self.clone();
        error.failure.effect = Effect::Refused;
        error.failure.message =
            format!("not submitted, because items[{index}] of the same group was not accepted");
        error
    }

    /// The batch timed out before this item was submitted.
    pub(crate) fn batch_timed_out(timeout: Duration) -> Self {
        Self::refused(
            StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::Overloaded,
            format!("not submitted, because the batch timed out after {timeout:?}"),
        )
    }

    /// Formats the error for an item's result.
    pub(crate) fn item_body(&self) -> api::BatchError {
        api::BatchError {
            status: self.status.as_u16(),
            code: self.failure.code.to_string(),
            message: self.functions_message(),
            retry_after_seconds: self.retry_after_seconds(),
        }
    }
}
