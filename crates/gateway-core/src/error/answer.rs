//! The body and headers of an error, in the format of the API that was called.

use http::{HeaderValue, Response, StatusCode, header};
use protocol::{Effect, ErrorCode, InvocationId, api};

use super::{BodyFormat, Error, ErrorFormat};
use crate::answer_body::AnswerBody;
use crate::headers;

impl Error {
    /// Builds the error response.
    pub fn answer(
        &self,
        shape: ErrorFormat,
        invocation: &InvocationId,
        node_name: &str,
    ) -> Response<AnswerBody> {
        let node = self.failure.node.as_deref().unwrap_or(node_name);
        let content_type = match self.body_format {
            BodyFormat::Plain => HeaderValue::from_static("text/plain; charset=utf-8"),
            BodyFormat::Api
            | BodyFormat::Public
            | BodyFormat::NotReady
            | BodyFormat::Spaceless
            | BodyFormat::Aws(_) => headers::JSON,
        };
        let mut response = Response::new(AnswerBody::full(self.body(shape, invocation, node)));
        *response.status_mut() = self.status;
        let fields = response.headers_mut();
        if let Some(more) = &self.fields {
            fields.extend((**more).clone());
        }
        fields.insert(header::CONTENT_TYPE, content_type);
        fields.insert(headers::NODE, headers::text(node));
        headers::describe_error(fields, &self.failure);
        if self.status == StatusCode::UNAUTHORIZED {
            fields
                .entry(header::WWW_AUTHENTICATE)
                .or_insert_with(|| HeaderValue::from_static("Bearer"));
        }
        if let Some(seconds) = self.retry_after_seconds() {
            fields.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        }
        if shape == ErrorFormat::Aws {
            self.set_aws_error_headers(&mut response);
        }
        response
    }

    /// The value of `retry-after`. 429 and 503 always have one; other errors if the failure has one.
    pub(super) fn retry_after_seconds(&self) -> Option<u64> {
        let is_shed = matches!(
            self.status,
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE
        );
        match self.failure.retry_after_ms {
            Some(milliseconds) => Some(milliseconds.div_ceil(1000).max(1)),
            None => is_shed.then_some(1),
        }
    }

    pub(super) fn body(
        &self,
        shape: ErrorFormat,
        invocation: &InvocationId,
        node: &str,
    ) -> Vec<u8> {
        let encoded = match (self.body_format, shape) {
            (_, ErrorFormat::Aws) => serde_json::to_vec(&self.aws_body()),
            (BodyFormat::Plain, _) if self.status == StatusCode::NOT_FOUND => {
                return "404 page not found\n".into();
            }
            (BodyFormat::Plain, _) => return "Method Not Allowed\n".into(),
            (BodyFormat::NotReady, _) => serde_json::to_vec(
                &serde_json::json!({ "ready": false, "why": self.failure.message }),
            ),
            (BodyFormat::Spaceless, _) => {
                serde_json::to_vec(&serde_json::json!({ "error": self.failure.message }))
            }
            (BodyFormat::Api | BodyFormat::Public | BodyFormat::Aws(_), ErrorFormat::Functions) => {
                let response = self.failure.answered.as_deref();
                let response = response.filter(|_| self.failure.code == ErrorCode::FunctionFailed);
                serde_json::to_vec(&api::InvokeError {
                    error: self.functions_message(),
                    code: self.failure.code.to_string(),
                    component: self.failure.component.to_string(),
                    node: node.to_owned(),
                    invocation: invocation.to_string(),
                    reason: self.failure.reason,
                    field: self.failure.field.as_deref().cloned(),
                    function_status: response.map(|response| response.status),
                    function_body: response.map(|response| response.said.clone()),
                })
            }
            (
                BodyFormat::Api | BodyFormat::Public | BodyFormat::Aws(_),
                ErrorFormat::EventGateway,
            ) => serde_json::to_vec(&api::Errors::one(&self.failure.message)),
        };
        let mut body = encoded.expect("strings and lists of strings can be written as JSON");
        if shape == ErrorFormat::EventGateway {
            body.push(b'\n');
        }
        body
    }

    /// The message in the functions API, which has a fixed text for an unknown function and says if the function may have run.
    pub(super) fn functions_message(&self) -> String {
        let message = &self.failure.message;
        match (self.failure.code, self.failure.effect) {
            (ErrorCode::FunctionNotFound, _) => "Function not found".to_owned(),
            (_, Effect::Interrupted) if !message.contains("may have run") => {
                format!("{message}; the function may have run")
            }
            _ => message.clone(),
        }
    }
}
