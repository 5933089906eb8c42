//! Maps AWS errors to provider errors.

mod errors;

use std::time::Duration;

use protocol::FailureResponse;
use protocol::time::duration_ms;
use serde_json::Value;

use self::errors::{Class, classify};
use super::Call;
use crate::Error;
use crate::http::client::{ApiResponse, retry_hints};
use providers::headers::retry_after;

/// Characters of an error that are quoted.
const MESSAGE_CHARS_MAX: usize = 512;

/// Makes the error of an answer that is no success.
pub(super) fn to_error(call: &Call<'_>, response: &ApiResponse) -> Error {
    let (code, message) = read(response);
    let status = response.status;
    let summary = match (code.as_str(), message.as_str()) {
        ("", "") => format!("status {status}"),
        ("", message) => format!("status {status}: {message}"),
        (code, "") => code.to_owned(),
        (code, message) => format!("{code}: {message}"),
    };
    let why = format!("{}: {summary}", call.location());
    match classify(&code, status, &message) {
        Class::Busy => {
            let pause = retry_after(retry_hints(&response.headers).as_deref());
            let milliseconds = |pause: Duration| duration_ms(pause);
            Error::Throttled {
                why,
                retry_after_ms: pause.map(milliseconds),
            }
        }
        // Leave `answered` unset, so that a queued delivery is retried.
        Class::Transient => Error::Refused {
            why,
            answered: None,
        },
        Class::Permanent => Error::Refused {
            why,
            answered: Some(FailureResponse {
                status,
                said: summary,
                retry_after_ms: None,
            }),
        },
        Class::TooLarge => Error::PayloadTooLarge { why },
        Class::WrongPayload => Error::PayloadRefused { why },
        Class::MayHaveRun => Error::Interrupted { why },
    }
}

/// Whether a request that got this error may succeed later.
pub(super) fn is_transient(code: &str, status: u16, message: &str) -> bool {
    matches!(
        classify(code, status, message),
        Class::Busy | Class::Transient | Class::MayHaveRun
    )
}

/// Returns an error's code and message: from the header of the REST protocol, else from the body, which is the same in both
/// protocols (<https://smithy.io/2.0/aws/protocols/aws-json-1_1-protocol.html#operation-error-serialization>). A proxy in front
/// of a service may answer in XML.
pub(super) fn read(response: &ApiResponse) -> (String, String) {
    let text = String::from_utf8_lossy(&response.body);
    let body: Option<Value> = serde_json::from_str(&text).ok();
    let field = |names: [&str; 2], tag: &str| {
        let in_json = |body: &Value| {
            let value = names.iter().find_map(|name| body.get(name)?.as_str());
            value.map(str::to_owned)
        };
        match &body {
            Some(body) => in_json(body),
            None => xml_element_text(&text, tag).map(str::to_owned),
        }
    };
    let header = response.headers.get("x-amzn-errortype");
    let header = header.and_then(|value| value.to_str().ok());
    let code = header.map(str::to_owned);
    let code = code.or_else(|| field(["__type", "code"], "Code"));
    let code = code.unwrap_or_default();
    // `namespace#Code:http://…`
    let code = code.split(':').next().unwrap_or_default();
    let code = code.rsplit('#').next().unwrap_or_default();
    let message = field(["message", "Message"], "Message").unwrap_or_else(|| text.into_owned());
    let message = message.trim().chars().take(MESSAGE_CHARS_MAX).collect();
    (code.to_owned(), message)
}

/// The text of the first element of that name.
fn xml_element_text<'a>(text: &'a str, tag: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(&format!("<{tag}>"))?;
    rest.split_once("</").map(|(inner, _)| inner)
}

#[cfg(test)]
mod tests;
