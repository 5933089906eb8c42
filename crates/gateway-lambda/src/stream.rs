//! `InvokeWithResponseStream`: streams the response in frames of `application/vnd.amazon.eventstream`.
//!
//! ```text
//! frame:  length u32 | length of headers u32 | CRC-32 of both u32 | headers | payload | CRC-32 of all before u32
//! header: length of name u8 | name | 7 | length of value u16 | value
//! ```
//!
//! See <https://smithy.io/2.0/aws/amazon-eventstream.html>; 7 is the type of strings.

use std::sync::Arc;

use accounts::Scope;
use axum::body::{Body, Bytes};
use axum::response::Response;
use bytes::{BufMut, BytesMut};
use futures_util::{StreamExt, stream};
use gateway_core::Error;
use gateway_core::spans::{note_failure, open_span};
use http::{HeaderMap, HeaderValue, header};
use protocol::Failure;
use protocol::invocation::{AnswerRule, Body as ReplyBody, Call, RedirectRule};
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;
use tracing::Instrument;

use crate::answer_headers::{EXECUTED_VERSION, FUNCTION_ERROR};
use crate::context::Context;
use crate::function_request::{FunctionRequest, QualifierQuery};
use crate::invoke;
use crate::log_tail;
use crate::name::FunctionRef;

const EVENT_STREAM: HeaderValue = HeaderValue::from_static("application/vnd.amazon.eventstream");

/// The headers of payload frames and of the final frame.
const CHUNK: [(&str, &str); 3] = [
    (":event-type", "PayloadChunk"),
    (":content-type", "application/octet-stream"),
    (":message-type", "event"),
];
const COMPLETE: [(&str, &str); 3] = [
    (":event-type", "InvokeComplete"),
    (":content-type", "application/json"),
    (":message-type", "event"),
];

/// Larger chunks are split, because clients buffer a whole frame.
const CHUNK_BYTES_MAX: usize = 1024 * 1024;

/// Invoke a function and stream its response (AWS Lambda's `InvokeWithResponseStream`).
#[utoipa::path(
    post,
    path = "/2021-11-15/functions/{name}/response-streaming-invocations",
    operation_id = "aws_invoke_with_response_stream",
    tag = "aws",
    params(
        ("name" = String, Path, description = "A name, a partial ARN or an ARN, with an optional qualifier"),
        QualifierQuery,
        ("x-amz-invocation-type" = Option<String>, Header, description = "`RequestResponse` or `DryRun`"),
        ("x-amz-log-type" = Option<String>, Header, description = "`Tail` returns the end of the log in the last frame"),
        ("x-amz-client-context" = Option<String>, Header, description = "Base64-encoded JSON, passed to functions with the `lambda` contract"),
    ),
    request_body(content = serde_json::Value, description = "The payload"),
    responses(
        (status = 200, description = "Frames with chunks of the response, followed by a final `InvokeComplete` frame", body = Vec<u8>, content_type = "application/vnd.amazon.eventstream"),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn invoke(
    function: FunctionRequest,
    fields: HeaderMap,
    payload: Bytes,
) -> Result<Response, Error> {
    let (context, named) = function.authorize_qualified(Scope::Invoke)?;
    let shared = Arc::clone(&context.shared);
    let called = invoke::find(&context, &named, &fields)?;
    let is_dry = invoke::is_dry_stream(&fields)?;
    let wants_log = log_tail::is_wanted(&fields)?;
    let sent = (&fields, payload);
    let mut request = invoke::request(&context, (&called, &named), sent)?;
    invoke::check_size(&request.payload, shared.lambda.payload_max.as_u64())?;
    if is_dry {
        return Ok(invoke::dry_run_answer());
    }
    context.admit_call(&named.id, &request.payload)?;
    let call = request.call.take().map(Arc::unwrap_or_clone);
    let is_lambda = call.is_some();
    request.call = Some(Arc::new(Call {
        answer: AnswerRule::Whole,
        may_stream: true,
        // The node follows redirects, because the client sent only a payload and cannot resend the HTTP request
        // itself.
        redirects: Some(RedirectRule::Repeat),
        ..call.unwrap_or_default()
    }));
    let begun = Instant::now();
    let span = open_span(&shared, &mut request, &fields);
    let outcome = shared.node.invoke(request).instrument(span.clone()).await;
    let start = outcome.as_ref().ok().map(|completed| completed.start);
    shared.invocations.duration(start).record(begun.elapsed());
    let end = FinalFrame {
        context,
        named,
        wants_log,
        is_lambda,
    };
    let mut response_fields = HeaderMap::new();
    let body = match outcome {
        Ok(completed) => {
            shared.describe(&mut response_fields, &completed);
            let reply = completed.reply;
            let is_error = reply.headers.get(FUNCTION_ERROR.as_str()).is_some();
            match (is_error, reply.body) {
                // The whole body is the error object.
                (true, ReplyBody::Whole(error)) => {
                    let error = String::from_utf8_lossy(&error).into_owned();
                    frames(ReplyBody::default(), Some(parse_error_object(error)), end)
                }
                (_, body) => {
                    let failed = !(200..300).contains(&reply.status);
                    let failed = failed.then(|| {
                        let message =
                            format!("the function responded with status {}", reply.status);
                        ("Function.Failed".to_owned(), message)
                    });
                    let body = match body {
                        ReplyBody::Whole(result) => end.context.hold_result(result).await?,
                        stream @ ReplyBody::Stream(_) => stream,
                    };
                    frames(body, failed, end)
                }
            }
        }
        Err(failed) => {
            note_failure(&span, failed.failure.code);
            gateway_core::headers::describe_failed(&mut response_fields, &failed);
            let of_runtime = end.runtime_error(&failed.failure);
            if of_runtime.is_none() && !invoke::is_function_failure(&failed.failure) {
                return Err(Error::from(failed.failure).with_fields(response_fields));
            }
            let failure = error_type_and_message(&failed.failure, &end);
            frames(ReplyBody::default(), Some(failure), end)
        }
    };
    response_fields.insert(header::CONTENT_TYPE, EVENT_STREAM);
    response_fields.insert(EXECUTED_VERSION, called.executed_version());
    let mut response = Response::new(body);
    *response.headers_mut() = response_fields;
    Ok(response)
}

/// The type of an error that a function reported by Lambda's contract, and its whole text.
fn parse_error_object(text: String) -> (String, String) {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Object {
        error_type: String,
    }
    let object = serde_json::from_str(&text);
    let kind = object.map_or_else(
        |_| "Unhandled".to_owned(),
        |Object { error_type }| error_type,
    );
    (kind, text)
}

/// The type and message of a failure, for the last frame.
fn error_type_and_message(failure: &Failure, end: &FinalFrame) -> (String, String) {
    if let Some(object) = end.runtime_error(failure) {
        return parse_error_object(object);
    }
    if let Some(answered) = &failure.answered
        && serde_json::from_str::<serde_json::Value>(&answered.said)
            .is_ok_and(|error| error["errorType"].is_string())
    {
        return parse_error_object(answered.said.clone());
    }
    let kind = if invoke::is_function_failure(failure) {
        invoke::error_type(failure).to_owned()
    } else {
        failure.code.to_string()
    };
    (kind, failure.message.clone())
}

/// Builds the final frame. The request counts as in flight until this is dropped.
struct FinalFrame {
    context: Context,
    named: FunctionRef,
    wants_log: bool,
    /// Whether the function has the contract `lambda`.
    is_lambda: bool,
}

impl FinalFrame {
    fn runtime_error(&self, failure: &Failure) -> Option<String> {
        protocol::lambda_error::to_object(&failure.into(), &self.context.id)
            .filter(|_| self.is_lambda)
    }

    async fn frame(&self, failed: Option<(String, String)>) -> Bytes {
        let mut payload = json!({});
        if let Some((kind, details)) = failed {
            payload["ErrorCode"] = json!(kind);
            payload["ErrorDetails"] = json!(details);
        }
        if self.wants_log {
            let log = log_tail::read(&self.context, &self.named.id).await;
            payload["LogResult"] = json!(log);
        }
        frame(&COMPLETE, payload.to_string().as_bytes())
    }
}

/// What is still to be sent.
enum StreamState {
    Pieces(ReplyBody, Option<(String, String)>),
    End(Option<(String, String)>),
    Nothing,
}

/// Streams a response as frames. `failed` is the type and message of its error, if one is already known.
fn frames(body: ReplyBody, failed: Option<(String, String)>, end: FinalFrame) -> Body {
    let state = (StreamState::Pieces(body, failed), end);
    Body::from_stream(stream::unfold(state, |(rest, end)| async move {
        let (frames, rest) = match rest {
            StreamState::Pieces(ReplyBody::Whole(body), failed) if body.is_empty() => {
                (Bytes::new(), StreamState::End(failed))
            }
            // The body counts towards the node's memory until its last chunk has been taken.
            StreamState::Pieces(ReplyBody::Whole(mut body), failed) => {
                let piece = body.split_to(body.len().min(CHUNK_BYTES_MAX));
                (
                    chunks(&piece),
                    StreamState::Pieces(ReplyBody::Whole(body), failed),
                )
            }
            StreamState::Pieces(ReplyBody::Stream(mut pieces), failed) => match pieces.next().await
            {
                Some(Ok(piece)) => {
                    let rest = StreamState::Pieces(ReplyBody::Stream(pieces), failed);
                    (chunks(&piece), rest)
                }
                Some(Err(failure)) => (
                    Bytes::new(),
                    StreamState::End(Some(error_type_and_message(&failure, &end))),
                ),
                None => (Bytes::new(), StreamState::End(failed)),
            },
            StreamState::End(failed) => (end.frame(failed).await, StreamState::Nothing),
            StreamState::Nothing => return None,
        };
        Some((Ok::<_, !>(frames), (rest, end)))
    }))
}

/// Encodes a chunk of the response as frames.
fn chunks(piece: &[u8]) -> Bytes {
    let frames: Vec<_> = piece
        .chunks(CHUNK_BYTES_MAX)
        .map(|piece| frame(&CHUNK, piece))
        .collect();
    match frames.as_slice() {
        [one] => one.clone(),
        several => several.concat().into(),
    }
}

fn frame(fields: &[(&str, &str)], payload: &[u8]) -> Bytes {
    // Besides name and value: the length of the name, and the type and length of the value.
    let fields_len: usize = fields
        .iter()
        .map(|(name, value)| 1 + name.len() + 3 + value.len())
        .sum();
    // Two lengths and two checksums.
    let len = 16 + fields_len + payload.len();
    let mut frame = BytesMut::with_capacity(len);
    frame.put_u32(u32::try_from(len).expect("a piece and some names are less than 4 GiB"));
    frame.put_u32(u32::try_from(fields_len).expect("some names are less than 4 GiB"));
    frame.put_u32(crc32fast::hash(&frame));
    for (name, value) in fields {
        frame.put_u8(u8::try_from(name.len()).expect("the names here are short"));
        frame.put_slice(name.as_bytes());
        frame.put_u8(7);
        frame.put_u16(u16::try_from(value.len()).expect("the values here are short"));
        frame.put_slice(value.as_bytes());
    }
    frame.put_slice(payload);
    frame.put_u32(crc32fast::hash(&frame));
    frame.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The examples of Smithy's specification of the format (its conformance vectors `empty_message` and `payload_no_headers`).
    #[test]
    fn event_stream_frames_match_specification() {
        assert_eq!(
            hex::encode(frame(&[], b"")),
            "000000100000000005c248eb7d98c8ff"
        );
        assert_eq!(
            hex::encode(frame(&[], b"{'foo':'bar'}")),
            "0000001d00000000fd528c5a7b27666f6f273a27626172277dc3653936"
        );
    }

    #[test]
    fn large_chunk_is_split_into_several_frames() {
        let piece = vec![7; CHUNK_BYTES_MAX + 1];
        let frames = chunks(&piece);
        let first = u32::from_be_bytes(frames[..4].try_into().unwrap()) as usize;
        let second = u32::from_be_bytes(frames[first..first + 4].try_into().unwrap()) as usize;
        assert_eq!(frames.len(), first + second);
        assert_eq!(chunks(b"").len(), 0);
    }
}
