//! Decodes queued content, and renders payloads and results for display. JSON stays JSON, other text becomes a string,
//! and binary data becomes base64. Long values are truncated.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use protocol::api::ExecutionResult;
use protocol::destination::Content;
use protocol::event::{HTTP, is_json};
use protocol::media_type::is_binary;
use protocol::subscription::HTTP_REQUEST;
use protocol::{Component, Effect, ErrorCode, Event, ExecutionId, Failure, Space};
use queue::Delivery;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

/// A payload or result, rendered as JSON.
#[derive(Debug)]
pub struct ReadableContent {
    pub value: Box<RawValue>,
    /// `base64` for binary data.
    pub encoding: Option<String>,
    pub truncated: bool,
}

/// The content of a delivery that stands in for one that could not be queued. [`decode`] fails with its reason.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Placeholder {
    pub(crate) reason: Failure,
}

impl Placeholder {
    pub(crate) fn encode(&self) -> Bytes {
        let encoded = rmp_serde::to_vec_named(self).expect("a failure can be serialized");
        encoded.into()
    }
}

/// The beginning of the input of a job or event that waits for another attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct InputExcerpt {
    content_type: String,
    /// The length of the whole input.
    bytes: usize,
    /// In base64, because a record with deeply nested JSON could not be decoded.
    start: String,
}

impl InputExcerpt {
    const BYTES_MAX: usize = 1024;

    pub(crate) fn new(input: &[u8], content_type: &str) -> Self {
        let mut start = &input[..input.len().min(Self::BYTES_MAX)];
        // Text must not look like binary data because its last character was cut.
        if let Err(error) = std::str::from_utf8(start)
            && error.error_len().is_none()
        {
            start = &start[..error.valid_up_to()];
        }
        Self {
            content_type: content_type.to_owned(),
            bytes: input.len(),
            start: BASE64_STANDARD.encode(start),
        }
    }

    /// Returns `None` for an HTTP request, whose headers may contain credentials.
    pub(crate) fn of_event(event: &Event) -> Option<Self> {
        let is_request = matches!(event.event_type.as_str(), HTTP | HTTP_REQUEST);
        (!is_request).then(|| Self::new(event.data.bytes(), &event.data_type))
    }

    /// Renders the excerpt for the API.
    pub fn to_content(&self) -> Content {
        let start = BASE64_STANDARD.decode(&self.start).unwrap_or_default();
        Content {
            bytes: self.bytes as u64,
            truncated: start.len() < self.bytes,
            ..payload(&start, &self.content_type, usize::MAX)
        }
    }
}

/// Renders up to `bytes_max` bytes as JSON.
///
/// # Errors
/// Fails if the content type is JSON but the bytes are not valid JSON.
pub fn shown(
    bytes: &[u8],
    content_type: Option<&str>,
    bytes_max: usize,
) -> Result<ReadableContent, serde_json::Error> {
    let is_whole = bytes.len() <= bytes_max;
    let mut encoding = None;
    let may_be_text = !content_type.is_some_and(is_binary);
    let value = if may_be_text && bytes.is_empty() {
        to_raw_value(&())
    } else if may_be_text && content_type.is_some_and(is_json) {
        let json: &RawValue = serde_json::from_slice(bytes)?;
        if is_whole {
            Ok(json.to_owned())
        } else {
            to_raw_value(truncate(json.get(), bytes_max))
        }
    } else if may_be_text && let Ok(text) = std::str::from_utf8(bytes) {
        to_raw_value(truncate(text, bytes_max))
    } else {
        encoding = Some("base64".to_owned());
        let start = &bytes[..bytes.len().min(bytes_max)];
        to_raw_value(&BASE64_STANDARD.encode(start))
    };
    Ok(ReadableContent {
        value: value.expect("a string can be serialized"),
        encoding,
        truncated: !is_whole,
    })
}

/// Converts the payload of a notification; invalid JSON is converted as text or bytes.
pub fn payload(bytes: &[u8], content_type: &str, bytes_max: usize) -> Content {
    let content_type = Some(content_type).filter(|name| !name.is_empty());
    let ReadableContent {
        value,
        encoding,
        truncated,
    } = shown(bytes, content_type, bytes_max)
        .or_else(|_| shown(bytes, None, bytes_max))
        .expect("only a JSON content type can fail");
    Content {
        content_type: content_type.map(str::to_owned),
        bytes: bytes.len() as u64,
        truncated,
        value,
        encoding,
        url: None,
    }
}

/// The inverse of [`shown`] for a result that is not truncated. Whitespace around JSON is not restored.
pub(crate) fn original_bytes(result: &ExecutionResult) -> Option<Bytes> {
    let json = result.value.get();
    if result.bytes == 0 {
        return Some(Bytes::new());
    }
    if result.encoding.is_none() && result.content_type.as_deref().is_some_and(is_json) {
        return Some(Bytes::copy_from_slice(json.as_bytes()));
    }
    let text: String = serde_json::from_str(json).ok()?;
    match result.encoding {
        Some(_) => BASE64_STANDARD.decode(text).ok().map(Bytes::from),
        None => Some(text.into()),
    }
}

/// The path that returns an execution's whole result.
pub(crate) fn result_path(space: &Space, id: ExecutionId) -> String {
    format!("/v1/spaces/{space}/executions/{id}/result")
}

/// The path that returns a failed execution's whole payload.
pub(crate) fn payload_path(space: &Space, id: ExecutionId) -> String {
    format!("/v1/spaces/{space}/executions/{id}/payload")
}

/// Decodes the content of a delivery. `kind` describes it in the error message.
pub(crate) fn decode<T: DeserializeOwned>(delivery: &Delivery, kind: &str) -> Result<T, Failure> {
    rmp_serde::from_slice(&delivery.event).map_err(|error| {
        if let Ok(Placeholder { reason }) = rmp_serde::from_slice(&delivery.event) {
            return reason;
        }
        let message = format!("the queued {kind} cannot be decoded: {error}");
        let code = ErrorCode::Internal;
        let queue = Component::Queue;
        Failure::new(code, queue, Effect::Refused, message)
    })
}

/// Truncates the value of a result.
pub(crate) fn bounded(result: ExecutionResult, bytes_max: u64) -> ExecutionResult {
    let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
    let json = result.value.get();
    if json.len() <= bytes_max {
        return result;
    }
    // Base64 decodes in groups of four characters.
    let bytes_max = match result.encoding {
        Some(_) => bytes_max & !3,
        None => bytes_max,
    };
    // Cuts a string's text, and the JSON text of any other value.
    let text = serde_json::from_str::<String>(json);
    let text = text.as_deref().unwrap_or(json);
    let value = to_raw_value(truncate(text, bytes_max)).expect("a string can be serialized");
    let truncated = result.truncated || text.len() > bytes_max;
    ExecutionResult {
        truncated,
        value,
        ..result
    }
}

/// Truncates to at most `bytes_max` bytes, at a character boundary.
fn truncate(text: &str, bytes_max: usize) -> &str {
    &text[..text.floor_char_boundary(bytes_max)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn declared_bytes_are_base64_even_if_they_are_text() {
        let binary = "application/octet-stream; charset=binary";
        for (bytes, content_type, value, encoding) in [
            ("abc", binary, r#""YWJj""#, Some("base64")),
            ("", binary, r#""""#, Some("base64")),
            ("abc", "application/octet-stream", r#""abc""#, None),
        ] {
            let content = shown(bytes.as_bytes(), Some(content_type), 16).unwrap();
            assert_eq!(content.value.get(), value);
            assert_eq!(content.encoding.as_deref(), encoding);
        }
    }

    #[test]
    fn excerpt_of_long_text_ends_with_a_whole_character() {
        let text = format!("\"{}\"", "é".repeat(2000));
        let content = InputExcerpt::new(text.as_bytes(), "application/json").to_content();
        let shown: String = serde_json::from_str(content.value.get()).unwrap();
        assert_eq!(shown, text[..1023]);
        assert_eq!((content.bytes, content.truncated), (4002, true));
    }
}
