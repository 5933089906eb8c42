//! Errors for the clients of a domain: only a status code and reason phrase, as from any reverse proxy.

use http::{HeaderValue, Response, StatusCode, header};
use protocol::{ErrorCode, InvocationId};

use super::Error;
use crate::answer_body::AnswerBody;
use crate::headers;

impl Error {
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
        let mut response = Response::new(AnswerBody::full(format!("{status}\n")));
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
