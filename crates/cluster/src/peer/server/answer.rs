//! Passes a peer's request to the handler, and its result back.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use http::header::CONNECTION;
use http::{HeaderValue, Request, Response};
use http_body::{Body, Frame, SizeHint};
use http1::server::Incoming;
use peer_requests::{Kind, LARGE, Rejection};
use protocol::invocation::{Body as ReplyBody, BodyStream};
use protocol::peer::InvokeHead;
use tokio::time::Instant;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::Shared;
use super::connection::ConnectionState;
use crate::peer::frame::{
    self, BodyError, FRAME_BYTES_MAX, Logs, Message, Operation, Refusal, ResolveImage,
    ResolvedImage, SMALL_BYTES_MAX, Scaling, discard_body, read_body, read_small,
};

mod duplex;

/// Answers one request. Dropped together with the handler's future when the caller disconnects.
pub(super) async fn answer(
    shared: &Shared,
    connection: &ConnectionState,
    mut request: Request<Incoming>,
) -> Response<AnswerBody> {
    connection.long_response.lock().take();
    match perform(shared, connection, &mut request).await {
        Ok(response) => response,
        Err(refusal) => {
            discard_body(
                request.body_mut(),
                shared.body_bytes_max.saturating_add(FRAME_BYTES_MAX),
            )
            .await;
            refusal.response().map(AnswerBody::Message)
        }
    }
}

async fn perform(
    shared: &Shared,
    connection: &ConnectionState,
    request: &mut Request<Incoming>,
) -> Result<Response<AnswerBody>, Refusal> {
    let operation = Operation::of(request)?;
    let mut response = match operation {
        Operation::Invoke => invoke(shared, connection, request).await?,
        Operation::Probe => {
            *shared.probed_at.lock() = Some(Instant::now());
            return Ok(frame::probe_response().map(AnswerBody::Message));
        }
        Operation::ResolveImage => resolve_image(shared, request).await?,
        Operation::Logs => logs(shared, request).await?,
        Operation::Scaling => scaling(shared, request).await?,
        Operation::Query => query(shared, request).await?,
        Operation::Stream => Box::pin(duplex::invoke(shared, connection, request)).await?,
        Operation::Collect => {
            let ticket = read(request, SMALL_BYTES_MAX).await?;
            shared.held.take(&ticket).ok_or(Refusal::Unknown)?
        }
    };
    let length = response.body().size_hint().exact();
    let is_long = length.is_none_or(|length| length > SMALL_BYTES_MAX as u64);
    if is_long
        && matches!(
            operation,
            Operation::Invoke | Operation::Stream | Operation::Collect
        )
    {
        *connection.long_response.lock() = Some(shared.long_responses.token());
    }
    // The connections that a burst leaves behind must not lock out other callers. They close with a response, because
    // closing an idle one would race with its next request. The caller of a streamed request ignores this header.
    if operation != Operation::Stream
        && (connection.is_reserve || shared.has_many_idle_connections())
    {
        let close = HeaderValue::from_static("close");
        response.headers_mut().insert(CONNECTION, close);
    }
    Ok(response)
}

/// Admits an invocation. A drain waits until the token is dropped.
fn admit_call(shared: &Shared, connection: &ConnectionState) -> Result<TaskTrackerToken, Refusal> {
    let call = shared.admit_call()?;
    if connection.is_reserve {
        metrics::counter!("hearth_peer_connections_shed_total").increment(1);
        return Err(Refusal::TooManyConnections);
    }
    Ok(call)
}

async fn invoke(
    shared: &Shared,
    connection: &ConnectionState,
    request: &mut Request<Incoming>,
) -> Result<Response<AnswerBody>, Refusal> {
    let call = admit_call(shared, connection)?;
    let message = read(
        request,
        shared.body_bytes_max.saturating_add(FRAME_BYTES_MAX),
    )
    .await?;
    run_invocation(shared, call, message).await
}

/// Passes an admitted invocation to the handler. The response keeps the token of the `call`.
pub(super) async fn run_invocation(
    shared: &Shared,
    call: TaskTrackerToken,
    message: Bytes,
) -> Result<Response<AnswerBody>, Refusal> {
    let (head, payload): (InvokeHead, Bytes) =
        protocol::peer::decode(message).map_err(|error| Refusal::Malformed(error.to_string()))?;
    if payload.len() > shared.body_bytes_max {
        return Err(Refusal::TooLarge(shared.body_bytes_max));
    }
    let (head, body) = shared.handler.invoke(head, payload).await;
    Ok(match body {
        ReplyBody::Whole(body) => {
            frame::invoke_response(&head, body).map(|message| AnswerBody::Whole { message, call })
        }
        ReplyBody::Stream(pieces) => frame::stream_response(&head, |head| AnswerBody::Stream {
            streaming: Streaming::Head(head, pieces),
            _call: call,
        }),
    })
}

async fn resolve_image(
    shared: &Shared,
    request: &mut Request<Incoming>,
) -> Result<Response<AnswerBody>, Refusal> {
    let ResolveImage { image } = read_small(&read(request, SMALL_BYTES_MAX).await?)?;
    let digest = shared.handler.resolve_image(&image).await;
    Ok(frame::small_response(&ResolvedImage { digest }).map(AnswerBody::Message))
}

async fn scaling(
    shared: &Shared,
    request: &mut Request<Incoming>,
) -> Result<Response<AnswerBody>, Refusal> {
    let Scaling { space, function_id } = read_small(&read(request, SMALL_BYTES_MAX).await?)?;
    let report = shared.handler.scaling(&space, &function_id);
    Ok(frame::small_response(&report).map(AnswerBody::Message))
}

async fn query(
    shared: &Shared,
    request: &mut Request<Incoming>,
) -> Result<Response<AnswerBody>, Refusal> {
    let query = read(request, LARGE).await?;
    let bytes_max = Kind::of(&query).map_or(LARGE, Kind::bytes_max);
    let answer = shared.handler.query(query).await;
    let answer = answer.map_err(|rejection| match rejection {
        Rejection::Unknown => Refusal::Unknown,
        Rejection::TooLarge => Refusal::TooLarge(bytes_max),
        Rejection::Malformed(why) => Refusal::Malformed(why),
        Rejection::Failed(why) => Refusal::Failed(why),
    })?;
    Ok(frame::query_response(answer).map(AnswerBody::Message))
}

async fn logs(
    shared: &Shared,
    request: &mut Request<Incoming>,
) -> Result<Response<AnswerBody>, Refusal> {
    let Logs {
        space,
        function_id,
        follow,
    } = read_small(&read(request, SMALL_BYTES_MAX).await?)?;
    let output = shared.handler.logs(&space, &function_id, follow).await;
    // Followed output never ends by itself. Its reader would take a closed connection for a failure.
    let output = output
        .take_until(shared.drained.clone().cancelled_owned())
        .boxed();
    Ok(Response::new(AnswerBody::Pieces(output)))
}

async fn read(request: &mut Request<Incoming>, bytes_max: usize) -> Result<Bytes, Refusal> {
    read_body(request.body_mut(), bytes_max)
        .await
        .map_err(|error| match error {
            BodyError::TooLarge => Refusal::TooLarge(bytes_max),
            BodyError::Lost(error) => Refusal::Malformed(error.to_string()),
        })
}

/// The body of a response: a message of known length, or a stream.
pub(super) enum AnswerBody {
    Message(Message),
    Pieces(BoxStream<'static, io::Result<Bytes>>),
    /// The response to an invocation.
    Whole {
        message: Message,
        call: TaskTrackerToken,
    },
    Stream {
        streaming: Streaming,
        _call: TaskTrackerToken,
    },
    Duplex(Box<duplex::Answer>),
}

/// The streamed response to an invocation.
pub(super) enum Streaming {
    /// The head is not sent yet.
    Head(Bytes, BodyStream),
    Pieces(BodyStream),
    /// The trailer was sent.
    Ended,
}

impl Streaming {
    fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Option<Frame<Bytes>>> {
        match std::mem::replace(self, Self::Ended) {
            Self::Head(head, pieces) => {
                *self = Self::Pieces(pieces);
                Poll::Ready(Some(Frame::data(head)))
            }
            Self::Pieces(mut pieces) => {
                let ended = match pieces.poll_next_unpin(context) {
                    Poll::Ready(None) => Ok(()),
                    Poll::Ready(Some(Err(failure))) => Err(failure),
                    next => {
                        *self = Self::Pieces(pieces);
                        return next.map(|piece| piece.and_then(Result::ok).map(Frame::data));
                    }
                };
                Poll::Ready(Some(Frame::trailers(frame::end_trailer(ended))))
            }
            Self::Ended => Poll::Ready(None),
        }
    }
}

impl Body for AnswerBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        match &mut *self {
            Self::Message(message) | Self::Whole { message, .. } => Pin::new(message)
                .poll_frame(cx)
                .map(|frame| frame.map(|frame| frame.map_err(|never| match never {}))),
            Self::Pieces(pieces) => pieces
                .as_mut()
                .poll_next(cx)
                .map(|piece| piece.map(|piece| piece.map(Frame::data))),
            Self::Stream { streaming, .. } => streaming.poll_frame(cx).map(|frame| frame.map(Ok)),
            Self::Duplex(answer) => answer.poll_frame(cx).map(|frame| frame.map(Ok)),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Message(message) | Self::Whole { message, .. } => message.is_end_stream(),
            Self::Pieces(_) | Self::Stream { .. } | Self::Duplex(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Message(message) | Self::Whole { message, .. } => message.size_hint(),
            Self::Pieces(_) | Self::Stream { .. } | Self::Duplex(_) => SizeHint::default(),
        }
    }
}
