//! Reads the JSON of a response before it is sent.

use bytes::Bytes;
use gateway_core::AnswerBody;
use http::{Response, header};
use http_body::Body;
use http_body_util::BodyExt;

pub(super) fn is_json(response: &Response<AnswerBody>) -> bool {
    has_type(response, ["application/json", "application/x-amz-json"])
}

/// Whether a response has a JSON value in each line or event.
pub(super) fn is_json_lines(response: &Response<AnswerBody>) -> bool {
    has_type(response, ["application/x-ndjson", "text/event-stream"])
}

fn has_type(response: &Response<AnswerBody>, types: [&str; 2]) -> bool {
    let content_type = response.headers().get(header::CONTENT_TYPE);
    content_type.is_some_and(|value| {
        types
            .iter()
            .any(|prefix| value.as_bytes().starts_with(prefix.as_bytes()))
    })
}

/// Copies a body that a handler has built in memory; `None` for a stream.
pub(super) async fn copy(body: &mut AnswerBody) -> Option<Bytes> {
    body.size_hint().exact()?;
    let mut whole = Vec::new();
    while let Some(frame) = body.frame().await {
        whole.extend_from_slice(&frame.ok()?.into_data().ok()?);
    }
    let whole = Bytes::from(whole);
    *body = AnswerBody::full(whole.clone());
    Some(whole)
}
