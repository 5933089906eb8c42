//! Redacts credentials from responses to viewers, who could otherwise use them. Redaction works on the JSON, so it
//! covers every route.

use accounts::Caller;
use axum::body::Body;
use futures_util::TryStreamExt;
use gateway_core::{AnswerBody, Error};
use http::request::Parts;
use http::{Response, header};
use protocol::{Component, Effect, ErrorCode, Failure, redaction};
use serde_json::Value;

use super::json;
use crate::auth::management::space_of;

/// Whether the caller of a request is a viewer of its space.
pub(super) fn is_viewer(parts: &Parts) -> bool {
    let caller = parts.extensions.get::<Caller>();
    caller.is_some_and(|caller| {
        space_of(parts.uri.path(), caller).is_some_and(|space| caller.is_viewer(&space))
    })
}

/// Hides the credentials in a JSON response.
///
/// # Errors
/// When the body cannot be checked, and so must not be sent.
pub(super) async fn hide_credentials(response: &mut Response<AnswerBody>) -> Result<(), Error> {
    if json::is_json_lines(response) {
        response.headers_mut().remove(header::CONTENT_LENGTH);
        let body = std::mem::replace(response.body_mut(), AnswerBody::full(""));
        let pieces = Body::new(body).into_data_stream();
        let pieces = pieces.map_ok(|piece| redaction::redact_lines(&piece));
        *response.body_mut() = AnswerBody::Routed(Body::from_stream(pieces));
    }
    if !json::is_json(response) {
        return Ok(());
    }
    let body = json::copy(response.body_mut()).await;
    let body = body.ok_or_else(unchecked)?;
    response.headers_mut().remove(header::CONTENT_LENGTH);
    if !body.is_empty() {
        let mut value: Value = serde_json::from_slice(&body).map_err(|_| unchecked())?;
        redaction::redact(&mut value);
        *response.body_mut() = AnswerBody::full(format!("{value}\n"));
    }
    Ok(())
}

fn unchecked() -> Error {
    let message = "the response cannot be checked for credentials, so only members can read it";
    let code = ErrorCode::Internal;
    Failure::new(
        code,
        Component::Gateway,
        Effect::Refused,
        message.to_owned(),
    )
    .into()
}
