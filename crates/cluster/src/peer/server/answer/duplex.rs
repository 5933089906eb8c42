//! Answers an invocation whose request is streamed. The response begins at once, and its body runs the handler.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use http::{HeaderValue, Request, Response};
use http_body::Frame;
use http1::server::{FullDuplex, Incoming};
use protocol::invocation::{Body, BodyStream, RequestChunks};
use protocol::peer::{InvokeHead, ReplyHead};
use protocol::{Component, Deadline, Effect, ErrorCode, Failure};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::{AnswerBody, Streaming, admit_call};
use crate::peer::frame::{self, CONTINUE, KEPT, Refusal};
use crate::peer::server::Shared;
use crate::peer::server::connection::ConnectionState;

/// The body of the response.
pub(in crate::peer::server) struct Answer {
    /// The handler, until it has replied.
    call: Option<BoxFuture<'static, (ReplyHead, Body)>>,
    /// Resolves when the function begins to read the request.
    wanted: Option<oneshot::Receiver<()>>,
    reply: Streaming,
    /// Whether the request was read to its end.
    is_read: Arc<AtomicBool>,
    _websocket: Option<OwnedSemaphorePermit>,
    _call: TaskTrackerToken,
}

pub(super) async fn invoke(
    shared: &Shared,
    connection: &ConnectionState,
    request: &mut Request<Incoming>,
) -> Result<Response<AnswerBody>, Refusal> {
    // Take the body, so that a rejection does not wait for bytes that the caller is holding back.
    let mut body = std::mem::replace(request.body_mut(), Incoming::from(Bytes::new()));
    let head = read_head(&mut body).await?;
    let admitted = admit_call(shared, connection)?;
    let Some(stream) = head.call.as_ref().and_then(|call| call.stream.as_ref()) else {
        return Err(Refusal::Malformed("the call has no stream".to_owned()));
    };
    let permit = stream
        .is_websocket()
        .then(|| Arc::clone(&shared.websockets).try_acquire_owned());
    let permit = permit.transpose().map_err(|_| Refusal::TooManyWebSockets)?;
    let (want, wanted) = oneshot::channel();
    let is_read = Arc::new(AtomicBool::new(false));
    stream.attach(pieces(body, want, Arc::clone(&is_read)));
    let handler = Arc::clone(&shared.handler);
    let call = async move { handler.invoke(head, Bytes::new()).await };
    let mut response = Response::new(AnswerBody::Duplex(Box::new(Answer {
        call: Some(Box::pin(call)),
        wanted: Some(wanted),
        reply: Streaming::Ended,
        is_read,
        _websocket: permit,
        _call: admitted,
    })));
    response.extensions_mut().insert(FullDuplex);
    Ok(response)
}

async fn read_head(body: &mut Incoming) -> Result<InvokeHead, Refusal> {
    let mut start = BytesMut::new();
    while !frame::has_head(&start) {
        match body.next_piece().await {
            Ok(Some(piece)) => start.extend_from_slice(&piece),
            Ok(None) => break,
            Err(error) => return Err(Refusal::Malformed(error.to_string())),
        }
    }
    match protocol::peer::decode::<InvokeHead>(start.freeze()) {
        Ok((head, rest)) if rest.is_empty() => Ok(head),
        Ok(_) => Err(Refusal::Malformed(
            "the stream began before it was asked for".to_owned(),
        )),
        Err(error) => Err(Refusal::Malformed(error.to_string())),
    }
}

/// Streams the client's request body. The calling node enforces the size limit and idle timeout.
fn pieces(body: Incoming, want: oneshot::Sender<()>, is_read: Arc<AtomicBool>) -> RequestChunks {
    let state = (body, Some(want), is_read);
    let pieces = stream::try_unfold(state, |(mut body, want, is_read)| async move {
        if let Some(want) = want {
            // The receiver is gone if the reply has started, which also tells the caller to send the body.
            let _ = want.send(());
        }
        let next = body.next_piece().await;
        match next {
            Ok(Some(piece)) => Ok(Some((piece, (body, None, is_read)))),
            Ok(None) => {
                is_read.store(true, Ordering::Release);
                Ok(None)
            }
            Err(error) => Err(Failure::new(
                ErrorCode::Interrupted,
                Component::Peer,
                Effect::Interrupted,
                error.to_string(),
            )),
        }
    });
    pieces.boxed()
}

impl Answer {
    pub(super) fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Option<Frame<Bytes>>> {
        if let Some(call) = &mut self.call {
            let Poll::Ready((head, body)) = call.as_mut().poll(context) else {
                return self.poll_continue(context).map(Some);
            };
            (self.call, self.wanted) = (None, None);
            let pieces = match body {
                Body::Stream(pieces) => pieces,
                Body::Whole(body) => {
                    let now = Deadline::at(Instant::now().into_std());
                    BodyStream::new(None, now, stream::iter([Ok(body)]))
                }
            };
            self.reply = Streaming::Head(protocol::peer::encode(&head, &[]), pieces);
        }
        let mut frame = ready!(self.reply.poll_frame(context));
        if let Some(trailers) = frame.as_mut().and_then(Frame::trailers_mut)
            && self.is_read.load(Ordering::Acquire)
        {
            trailers.insert(KEPT, HeaderValue::from_static("1"));
        }
        Poll::Ready(frame)
    }

    fn poll_continue(&mut self, context: &mut Context<'_>) -> Poll<Frame<Bytes>> {
        let Some(wanted) = &mut self.wanted else {
            return Poll::Pending;
        };
        let is_wanted = ready!(Pin::new(wanted).poll(context)).is_ok();
        self.wanted = None;
        if is_wanted {
            Poll::Ready(Frame::data(Bytes::from_static(CONTINUE)))
        } else {
            Poll::Pending
        }
    }
}
