//! Reads the JSON of a response before it is sent.

use bytes::Bytes;
use gateway_core::AnswerBody;
use http::{Response, header};
use http_body::Body;
use http_body_util::BodyExt;

pub(super) fn is_json(response: &Response<AnswerBody>) -> bool {
    let content_type = response.headers().get(header::CONTENT_TYPE);
    content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/json"))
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
