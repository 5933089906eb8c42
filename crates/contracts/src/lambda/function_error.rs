//! The error that a function raised, as its runtime reports it.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use protocol::FailureResponse;
use protocol::Reply;
use protocol::invocation::{AnswerRule, Body, Headers};
use protocol::text::truncate_middle;
use providers::Error;
use serde::Deserialize;
use serde_json::json;

/// The error that a function raised.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FunctionError {
    /// `Lambda-Runtime-Function-Error-Type`.
    pub(super) error_type: Option<String>,
    /// The error object, as the runtime wrote it.
    pub(super) body: Bytes,
}

/// The documented fields of AWS's error object.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Object {
    #[serde(default)]
    error_type: Option<String>,
    #[serde(default)]
    error_message: Option<String>,
}

/// The trailers of a streamed answer that failed before its end; the error object is in base64.
const TYPE_TRAILER: &str = "lambda-runtime-function-error-type";
const BODY_TRAILER: &str = "lambda-runtime-function-error-body";

/// The header with which AWS's Invoke API marks an error of the function, and its value.
const HEADER: &str = "x-amz-function-error";
const UNHANDLED: &str = "Unhandled";

/// The status of a function's error: Lambda has none, and the Event Gateway answered with 500.
const STATUS: u16 = 500;

/// How many bytes of an error object an error quotes: the head that carries it between nodes has 128 KiB, and contains it twice.
const MESSAGE_BYTES_MAX: usize = 32 * 1024;

/// How many characters of an error's message its description quotes.
const DESCRIPTION_CHARS_MAX: usize = 2048;

impl FunctionError {
    pub(super) fn new(error_type: Option<String>, body: Bytes) -> Self {
        Self {
            error_type: error_type.filter(|error_type| !error_type.is_empty()),
            body,
        }
    }

    /// Reads the error from the trailers of an answer, if there is one.
    pub(super) fn from_trailers<'a>(trailer: impl Fn(&str) -> Option<&'a str>) -> Option<Self> {
        let error_type = trailer(TYPE_TRAILER)?.to_owned();
        let body = trailer(BODY_TRAILER).unwrap_or_default();
        let body = STANDARD
            .decode(body)
            .unwrap_or_else(|_| body.as_bytes().to_vec());
        Some(Self {
            error_type: Some(error_type),
            body: body.into(),
        })
    }

    /// The outcome of the call. A caller that takes any answer gets the error object, and a header that marks it as an error.
    ///
    /// # Errors
    /// [`Error::Failed`] for all others.
    pub(super) fn into_reply(self, rule: AnswerRule) -> Result<Reply, Error> {
        match rule {
            AnswerRule::Whole => Ok(Reply {
                status: STATUS,
                content_type: Some("application/json".to_owned()),
                headers: Headers::from_iter([(HEADER, UNHANDLED)]),
                body: Body::Whole(self.body),
                ended: None,
            }),
            AnswerRule::Success | AnswerRule::Envelope | AnswerRule::Output => {
                Err(self.into_error())
            }
        }
    }

    /// The error object in JSON. One that is too large, or no object, is replaced by its type and description.
    pub(super) fn to_object(&self) -> String {
        let text = error_text(&self.body);
        let parsed = serde_json::from_str::<Object>(&text);
        if text.starts_with('{') && parsed.is_ok() {
            return text;
        }
        let whole: Object = serde_json::from_slice(&self.body).unwrap_or_default();
        let error_type = whole.error_type.as_deref().or(self.error_type.as_deref());
        let error_type = format!("{:.256}", error_type.unwrap_or("Runtime.Unknown"));
        json!({"errorType": error_type, "errorMessage": describe(self)}).to_string()
    }

    /// The call's error, with the error object up to `MESSAGE_BYTES_MAX`.
    pub(super) fn into_error(self) -> Error {
        let text = error_text(&self.body);
        let why = if text.is_empty() {
            describe(&self)
        } else {
            text.clone()
        };
        Error::Failed {
            why,
            answered: Some(FailureResponse {
                status: STATUS,
                said: text,
                retry_after_ms: None,
            }),
        }
    }
}

/// Describes the error in one line: `ValueError: no such thing`.
pub(super) fn describe(error: &FunctionError) -> String {
    let object: Object = serde_json::from_slice(&error.body).unwrap_or_default();
    let error_type = object.error_type.or_else(|| error.error_type.clone());
    let message = object
        .error_message
        .unwrap_or_else(|| error_text(&error.body));
    let line = match (error_type, message.is_empty()) {
        (Some(error_type), true) => error_type,
        (Some(error_type), false) => format!("{error_type}: {message}"),
        (None, true) => "no reason was given".to_owned(),
        (None, false) => message,
    };
    truncate_middle(&line, DESCRIPTION_CHARS_MAX)
}

/// The error of a function whose runtime has no program to start.
pub fn invalid_entrypoint(message: &str) -> Error {
    let error_type = "Runtime.InvalidEntrypoint";
    let why = format!("{error_type}: {message}");
    Error::InitFailed {
        cause: why.clone(),
        why,
        object: Some(json!({"errorType": error_type, "errorMessage": message}).to_string()),
        reason: None,
    }
}

fn error_text(body: &[u8]) -> String {
    let end = body.len().min(MESSAGE_BYTES_MAX);
    String::from_utf8_lossy(&body[..end]).trim().to_owned()
}

#[cfg(test)]
mod tests {
    use protocol::{Effect, ErrorCode};

    use super::*;

    fn error(error_type: Option<&str>, body: &'static str) -> FunctionError {
        FunctionError {
            error_type: error_type.map(str::to_owned),
            body: Bytes::from_static(body.as_bytes()),
        }
    }

    fn check(error_type: Option<&str>, body: &'static str, expected: &str) {
        assert_eq!(describe(&error(error_type, body)), expected);
    }

    #[test]
    fn error_is_described_by_its_type_and_message() {
        let object = r#"{"errorType":"ValueError","errorMessage":"no such thing","stackTrace":[]}"#;
        check(Some("Function.X"), object, "ValueError: no such thing");
        check(Some("Runtime.X"), "no json", "Runtime.X: no json");
        check(Some("Runtime.X"), "", "Runtime.X");
        check(None, "", "no reason was given");
        check(None, r#"{"errorMessage":"m"}"#, "m");
    }

    #[test]
    fn error_object_is_valid_json_of_limited_size() {
        let object = r#"{"errorType":"E","errorMessage":"m","stackTrace":["a"]}"#;
        assert_eq!(error(None, object).to_object(), object);
        let large = json!({"errorType": "E", "errorMessage": "m".repeat(MESSAGE_BYTES_MAX)});
        for (error, error_type) in [
            (error(Some("Runtime.X"), "no json"), "Runtime.X"),
            (error(None, "[]"), "Runtime.Unknown"),
            (FunctionError::new(None, large.to_string().into()), "E"),
        ] {
            let text = error.to_object();
            assert!(text.len() < MESSAGE_BYTES_MAX);
            let object: serde_json::Value = serde_json::from_str(&text).unwrap();
            assert_eq!(object["errorType"], error_type);
        }
    }

    #[test]
    fn all_callers_get_the_whole_error_object() {
        let object = r#"{"errorType":"E","errorMessage":"m","stackTrace":["a"]}"#;
        let reply = error(None, object).into_reply(AnswerRule::Whole).unwrap();
        assert_eq!(reply.body.expect_whole(), object);
        assert_eq!(
            reply.headers.to_pairs(),
            [("x-amz-function-error".to_owned(), Bytes::from("Unhandled"))]
        );
        for rule in [
            AnswerRule::Success,
            AnswerRule::Envelope,
            AnswerRule::Output,
        ] {
            let failed = error(None, object).into_reply(rule).unwrap_err();
            assert_eq!(failed.code(), ErrorCode::FunctionFailed);
            assert_eq!(failed.effect(), Effect::Finished);
            assert_eq!(failed.to_string(), format!("the function failed: {object}"));
            let Error::Failed { answered, .. } = failed else {
                unreachable!("it failed")
            };
            let answered = answered.unwrap();
            assert_eq!((answered.status, answered.said.as_str()), (500, object));
        }
    }

    #[test]
    fn error_is_read_from_the_trailers() {
        let body = STANDARD.encode(r#"{"errorType":"E"}"#);
        let trailers = |name: &str| match name {
            TYPE_TRAILER => Some("Function.E"),
            BODY_TRAILER => Some(body.as_str()),
            _ => None,
        };
        let expected = error(Some("Function.E"), r#"{"errorType":"E"}"#);
        assert_eq!(FunctionError::from_trailers(trailers), Some(expected));
        assert_eq!(FunctionError::from_trailers(|_| None), None);
    }
}
