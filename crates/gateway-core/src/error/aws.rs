//! Errors in AWS Lambda's format. AWS clients turn their type, status and body into exceptions.

use http::{HeaderName, HeaderValue, Response, StatusCode, header};
use protocol::{Component, Effect, ErrorCode, Failure, InvocationId};
use serde_json::json;

use super::{BodyFormat, Error, ErrorFormat};
use crate::answer_body::AnswerBody;

/// The header that names the error's type.
const ERROR_TYPE: HeaderName = HeaderName::from_static("x-amzn-errortype");

/// The types of errors that AWS's clients know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    AccessDenied,
    CallbackTimeout,
    CodeStorageExceeded,
    DurableExecutionAlreadyStarted,
    ExpiredToken,
    IncompleteSignature,
    InvalidParameterValue,
    InvalidRequestContent,
    InvalidSignature,
    MethodNotAllowed,
    MissingAuthenticationToken,
    PolicyLengthExceeded,
    PreconditionFailed,
    ProvisionedConcurrencyConfigNotFound,
    RequestEntityTooLarge,
    ResourceConflict,
    ResourceNotFound,
    Service,
    TooManyRequests,
    UnknownOperation,
    UnrecognizedClient,
    Validation,
}

impl Kind {
    /// The name and status, as in the service's model and its list of common errors.
    fn name_and_status(self) -> (&'static str, u16) {
        match self {
            Self::AccessDenied => ("AccessDeniedException", 403),
            Self::CodeStorageExceeded => ("CodeStorageExceededException", 400),
            Self::CallbackTimeout => ("CallbackTimeoutException", 400),
            Self::DurableExecutionAlreadyStarted => {
                ("DurableExecutionAlreadyStartedException", 409)
            }
            Self::ExpiredToken => ("ExpiredTokenException", 403),
            Self::IncompleteSignature => ("IncompleteSignatureException", 400),
            Self::InvalidParameterValue => ("InvalidParameterValueException", 400),
            Self::InvalidRequestContent => ("InvalidRequestContentException", 400),
            Self::InvalidSignature => ("InvalidSignatureException", 403),
            Self::MethodNotAllowed => ("MethodNotAllowedException", 405),
            Self::MissingAuthenticationToken => ("MissingAuthenticationTokenException", 403),
            Self::PolicyLengthExceeded => ("PolicyLengthExceededException", 400),
            Self::ProvisionedConcurrencyConfigNotFound => {
                ("ProvisionedConcurrencyConfigNotFoundException", 404)
            }
            Self::PreconditionFailed => ("PreconditionFailedException", 412),
            Self::RequestEntityTooLarge => ("RequestEntityTooLargeException", 413),
            Self::ResourceConflict => ("ResourceConflictException", 409),
            Self::ResourceNotFound => ("ResourceNotFoundException", 404),
            Self::Service => ("ServiceException", 500),
            Self::TooManyRequests => ("TooManyRequestsException", 429),
            Self::UnknownOperation => ("UnknownOperationException", 404),
            Self::UnrecognizedClient => ("UnrecognizedClientException", 403),
            Self::Validation => ("ValidationException", 400),
        }
    }

    /// The matching error code of Hearth.
    fn code(self) -> ErrorCode {
        match self {
            Self::AccessDenied => ErrorCode::Forbidden,
            Self::CodeStorageExceeded => ErrorCode::InvalidRequest,
            Self::ExpiredToken
            | Self::IncompleteSignature
            | Self::InvalidSignature
            | Self::MissingAuthenticationToken
            | Self::UnrecognizedClient => ErrorCode::Unauthorized,
            Self::InvalidParameterValue | Self::InvalidRequestContent | Self::Validation => {
                ErrorCode::InvalidRequest
            }
            Self::MethodNotAllowed => ErrorCode::MethodNotAllowed,
            Self::CallbackTimeout
            | Self::DurableExecutionAlreadyStarted
            | Self::PreconditionFailed
            | Self::ResourceConflict => ErrorCode::Conflict,
            Self::RequestEntityTooLarge => ErrorCode::PayloadTooLarge,
            Self::ResourceNotFound => ErrorCode::FunctionNotFound,
            Self::PolicyLengthExceeded => ErrorCode::InvalidRequest,
            Self::ProvisionedConcurrencyConfigNotFound | Self::UnknownOperation => {
                ErrorCode::NotFound
            }
            Self::Service => ErrorCode::Internal,
            Self::TooManyRequests => ErrorCode::RateLimited,
        }
    }

    /// Builds the error body. AWS's model capitalizes `Message` for some types. So does AWS's front end, for two types
    /// that have no `Type`.
    fn body(self, message: &str, reason: Option<&str>) -> serde_json::Value {
        match self {
            Self::CallbackTimeout
            | Self::DurableExecutionAlreadyStarted
            | Self::ResourceNotFound => json!({"Type": "User", "Message": message}),
            Self::Service => json!({"Type": "Service", "Message": message}),
            Self::TooManyRequests => {
                json!({"Type": "User", "message": message, "Reason": reason})
            }
            Self::InvalidParameterValue
            | Self::InvalidRequestContent
            | Self::PolicyLengthExceeded
            | Self::CodeStorageExceeded
            | Self::PreconditionFailed
            | Self::ProvisionedConcurrencyConfigNotFound
            | Self::ResourceConflict => json!({"Type": "User", "message": message}),
            Self::AccessDenied | Self::RequestEntityTooLarge => json!({"Message": message}),
            Self::ExpiredToken
            | Self::IncompleteSignature
            | Self::InvalidSignature
            | Self::MethodNotAllowed
            | Self::MissingAuthenticationToken
            | Self::UnknownOperation
            | Self::UnrecognizedClient
            | Self::Validation => json!({"message": message}),
        }
    }
}

impl Error {
    /// An error with a type that AWS's clients know.
    pub fn aws(kind: Kind, message: impl Into<String>) -> Self {
        let (_, status) = kind.name_and_status();
        let failure = Failure::new(kind.code(), Component::Gateway, Effect::Refused, message);
        let status = StatusCode::from_u16(status).expect("the table has valid statuses");
        Self {
            body_format: BodyFormat::Aws(kind),
            ..Self::new(status, failure)
        }
    }

    /// No supported operation of AWS Lambda has this path.
    pub fn no_such_operation(path: &str) -> Self {
        let message = format!(
            "there is no operation at {path}; see docs/lambda/compatibility.md for the supported AWS Lambda operations"
        );
        Self::aws(Kind::UnknownOperation, message)
    }

    /// Builds the response in the format of CloudWatch Logs, whose clients read the error type from the body.
    pub fn answer_cloudwatch(&self, id: &InvocationId, node: &str) -> Response<AnswerBody> {
        let mut response = self.answer(ErrorFormat::Aws, id, node);
        let name = match self.aws_kind() {
            Kind::InvalidParameterValue | Kind::Validation => "InvalidParameterException",
            Kind::Service => "ServiceUnavailableException",
            Kind::TooManyRequests => "ThrottlingException",
            kind => kind.name_and_status().0,
        };
        let body = json!({"__type": name, "message": self.failure.message});
        *response.body_mut() = AnswerBody::full(body.to_string());
        let fields = response.headers_mut();
        fields.insert(ERROR_TYPE, HeaderValue::from_static(name));
        let content_type = HeaderValue::from_static("application/x-amz-json-1.1");
        fields.insert(header::CONTENT_TYPE, content_type);
        response
    }

    /// The type for AWS's clients.
    fn aws_kind(&self) -> Kind {
        match (self.body_format, self.failure.code) {
            (BodyFormat::Aws(kind), _) => kind,
            (_, ErrorCode::InvalidRequest | ErrorCode::Vetoed) => Kind::InvalidParameterValue,
            (_, ErrorCode::Unauthorized) => Kind::UnrecognizedClient,
            (_, ErrorCode::Forbidden) => Kind::AccessDenied,
            (_, ErrorCode::FunctionNotFound | ErrorCode::NotFound) => Kind::ResourceNotFound,
            (_, ErrorCode::MethodNotAllowed) => Kind::MethodNotAllowed,
            (_, ErrorCode::Conflict) if self.status == StatusCode::PRECONDITION_FAILED => {
                Kind::PreconditionFailed
            }
            (_, ErrorCode::Conflict) => Kind::ResourceConflict,
            (_, ErrorCode::PayloadTooLarge) if self.failure.effect == Effect::Refused => {
                Kind::RequestEntityTooLarge
            }
            (_, ErrorCode::FunctionBusy | ErrorCode::RateLimited) => Kind::TooManyRequests,
            // 404 means that the client tried to store a record with a missing image. During a call, that is a service
            // error.
            (_, ErrorCode::ImageNotFound) if self.status == StatusCode::NOT_FOUND => {
                Kind::InvalidParameterValue
            }
            _ => Kind::Service,
        }
    }

    /// The status for the error type. Service errors keep their original status, which tells clients whether to retry.
    fn aws_status(&self) -> StatusCode {
        let kind = self.aws_kind();
        let (_, status) = kind.name_and_status();
        match kind {
            Kind::Service if self.status.is_server_error() => self.status,
            _ => StatusCode::from_u16(status).expect("the table has valid statuses"),
        }
    }

    /// Sets the AWS error type and status on a response.
    pub(super) fn set_aws_error_headers(&self, response: &mut Response<AnswerBody>) {
        let (name, _) = self.aws_kind().name_and_status();
        *response.status_mut() = self.aws_status();
        let fields = response.headers_mut();
        fields.insert(ERROR_TYPE, HeaderValue::from_static(name));
        fields.remove(header::WWW_AUTHENTICATE);
    }

    /// The body in AWS's format.
    pub(super) fn aws_body(&self) -> serde_json::Value {
        let message = match self.body_format {
            BodyFormat::Aws(_) => self.failure.message.clone(),
            _ => self.functions_message(),
        };
        self.aws_kind().body(&message, self.throttle_reason())
    }

    /// The `Reason` for too many requests, by AWS's model.
    fn throttle_reason(&self) -> Option<&'static str> {
        let limit = self.failure.field().unwrap_or_default();
        let is_function_limit = limit.starts_with("function.");
        let is_rate_limit = limit.ends_with(".rate");
        match self.failure.code {
            ErrorCode::FunctionBusy => Some("ReservedFunctionConcurrentInvocationLimitExceeded"),
            ErrorCode::RateLimited => Some(match (is_function_limit, is_rate_limit) {
                (true, false) => "ReservedFunctionConcurrentInvocationLimitExceeded",
                (true, true) => "FunctionInvocationRateLimitExceeded",
                (false, true) => "CallerRateLimitExceeded",
                (false, false) => "ConcurrentInvocationLimitExceeded",
            }),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ErrorFormat;

    fn check(code: ErrorCode, effect: Effect, status: u16, name: &str) {
        let failure = Failure::new(code, Component::Provider, effect, "why");
        let answer = Error::from(failure).answer(ErrorFormat::Aws, &"i".parse().unwrap(), "n1");
        let error_type = answer.headers()[&ERROR_TYPE].to_str().unwrap();
        assert_eq!(
            (answer.status().as_u16(), error_type),
            (status, name),
            "{code} {effect:?}"
        );
    }

    #[test]
    fn error_codes_map_to_aws_types() {
        use ErrorCode as Code;
        check(
            Code::InvalidRequest,
            Effect::Refused,
            400,
            "InvalidParameterValueException",
        );
        check(
            Code::FunctionNotFound,
            Effect::Refused,
            404,
            "ResourceNotFoundException",
        );
        check(
            Code::Conflict,
            Effect::Refused,
            409,
            "ResourceConflictException",
        );
        check(
            Code::PayloadTooLarge,
            Effect::Refused,
            413,
            "RequestEntityTooLargeException",
        );
        check(
            Code::FunctionBusy,
            Effect::Refused,
            429,
            "TooManyRequestsException",
        );
        check(
            Code::Forbidden,
            Effect::Refused,
            403,
            "AccessDeniedException",
        );
        check(
            Code::Unauthorized,
            Effect::Refused,
            403,
            "UnrecognizedClientException",
        );
        check(Code::Overloaded, Effect::Refused, 503, "ServiceException");
        check(
            Code::Interrupted,
            Effect::Interrupted,
            502,
            "ServiceException",
        );
        check(Code::Internal, Effect::Refused, 500, "ServiceException");
    }

    #[test]
    fn aws_error_bodies_match_model() {
        let body = Error::aws(Kind::ResourceNotFound, "why").aws_body();
        assert_eq!(body, json!({"Type": "User", "Message": "why"}));
        let body = Error::aws(Kind::ResourceConflict, "why").aws_body();
        assert_eq!(body, json!({"Type": "User", "message": "why"}));
        let body = Error::aws(Kind::InvalidSignature, "why").aws_body();
        assert_eq!(body, json!({"message": "why"}));
    }

    #[test]
    fn throttling_error_names_exceeded_limit() {
        let function =
            || limits::Subject::Function("default".parse().unwrap(), "f".parse().unwrap());
        let caller = || limits::Subject::Caller("ada".to_owned());
        let at_once = limits::LimitKind::Concurrent(3);
        let rate = limits::LimitKind::Rate(limits::Rate {
            per_second: std::num::NonZeroU32::MIN,
            burst: std::num::NonZeroU32::MIN,
        });
        for (subject, what, expected) in [
            (
                function(),
                at_once,
                "ReservedFunctionConcurrentInvocationLimitExceeded",
            ),
            (function(), rate, "FunctionInvocationRateLimitExceeded"),
            (caller(), at_once, "ConcurrentInvocationLimitExceeded"),
            (caller(), rate, "CallerRateLimitExceeded"),
        ] {
            let exceeded = limits::LimitExceeded {
                subject,
                what,
                rate_limit_status: None,
                retry_after: std::time::Duration::ZERO,
            };
            let reworded = Failure {
                message: "reworded".to_owned(),
                ..Failure::from(&exceeded)
            };
            assert_eq!(Error::from(reworded).throttle_reason(), Some(expected));
        }
    }
}
