//! Errors for the clients of a domain: only a status code and reason phrase, as from any reverse proxy.

use std::time::Duration;

use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use protocol::time::duration_ms;
use protocol::{ErrorCode, InvocationId};

use super::{BodyFormat, Error};
use crate::answer_body::AnswerBody;
use crate::headers;

impl Error {
    /// The request lacks the correct password. The challenge makes browsers prompt for it.
    pub fn password_required(host: &str) -> Self {
        let challenge = headers::text(&format!(r#"Basic realm="{host}", charset="UTF-8""#));
        let message = "this domain requires a user and password";
        Self::refused(StatusCode::UNAUTHORIZED, ErrorCode::Unauthorized, message).with_fields(
            HeaderMap::from_iter([(header::WWW_AUTHENTICATE, challenge)]),
        )
    }

    /// The client has sent too many wrong passwords, and may try again after `wait`.
    pub fn too_many_passwords(wait: Duration) -> Self {
        let message = "this address has sent too many wrong passwords";
        let mut error = Self::refused(
            StatusCode::TOO_MANY_REQUESTS,
            ErrorCode::RateLimited,
            message,
        );
        error.failure.retry_after_ms = Some(duration_ms(wait));
        error
    }

    /// A domain or route has restrictions that this node cannot enforce.
    pub fn unenforceable(restrictions: &str) -> Self {
        let message = format!(
            "this node cannot enforce a restriction of the route ({restrictions}); `hearth doctor` shows the cause"
        );
        Self::refused(
            StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::Unreachable,
            message,
        )
    }

    /// Builds the response for a domain's client. The cause and component are logged, but not revealed.
    pub fn answer_visitor(&self, id: &InvocationId) -> Response<AnswerBody> {
        let status = match (self.status, self.failure.code) {
            (status, ErrorCode::Internal) => {
                tracing::error!(request = %id, error = %self.failure, "request failed");
                status
            }
            (StatusCode::INTERNAL_SERVER_ERROR, ErrorCode::DeadlineExceeded) => {
                StatusCode::GATEWAY_TIMEOUT
            }
            (StatusCode::INTERNAL_SERVER_ERROR, _) => StatusCode::BAD_GATEWAY,
            (status, _) => status,
        };
        tracing::debug!(request = %id, %status, error = %self.failure, "request to a domain failed");
        let body = if self.body_format == BodyFormat::Public {
            format!("{status}\n{}\n", self.failure.message)
        } else {
            format!("{status}\n")
        };
        let mut response = Response::new(AnswerBody::full(body));
        *response.status_mut() = status;
        let fields = response.headers_mut();
        if let Some(more) = &self.fields {
            fields.extend((**more).clone());
            fields.remove(headers::ROUTE);
            fields.remove(headers::SERVER_TIMING);
        }
        let text = HeaderValue::from_static("text/plain; charset=utf-8");
        fields.insert(header::CONTENT_TYPE, text);
        if let Some(seconds) = self.retry_after_seconds() {
            fields.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        }
        response
    }
}
