//! Response bodies, buffered or streamed.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use catalog::quotas::QuotaPermit;
use futures_util::StreamExt;
use http_body::{Body, Frame, SizeHint};
use protocol::invocation::{Body as ReplyBody, BodyStream};
use tokio::time::Instant;

/// A response extension that lets an HTTP/1 client pause reading until this time, regardless of `limits.write_timeout`.
#[derive(Debug, Clone, Copy)]
pub struct ReadDeadline(pub Instant);

/// A response extension that marks a body which never ends by itself, so that a stopping node does not wait for it.
/// WebSockets need no mark.
#[derive(Debug, Clone, Copy)]
pub struct Endless;

/// The body of a response.
#[derive(Debug)]
pub enum AnswerBody {
    /// Up to three pieces in memory, sent with one system call and without joining them.
    Pieces([Bytes; 3]),
    /// A function's streamed response.
    Stream(BodyStream),
    /// The response of an axum handler.
    Routed(axum::body::Body),
    /// A response that counts against its user's quotas until it is complete.
    Counted(Box<AnswerBody>, QuotaPermit),
}

impl AnswerBody {
    /// A body of one piece.
    pub fn full(piece: impl Into<Bytes>) -> Self {
        Self::Pieces([piece.into(), Bytes::new(), Bytes::new()])
    }

    /// Whether the body is still being produced.
    pub fn is_streamed(&self) -> bool {
        match self {
            Self::Pieces(_) => false,
            Self::Stream(_) => true,
            Self::Routed(body) => body.size_hint().exact().is_none(),
            Self::Counted(body, _) => body.is_streamed(),
        }
    }

    /// The deadline of the invocation that is still writing the body.
    pub fn deadline(&self) -> Option<Instant> {
        match self {
            Self::Stream(stream) => Some(Instant::from_std(stream.deadline().instant())),
            Self::Counted(body, _) => body.deadline(),
            Self::Pieces(_) | Self::Routed(_) => None,
        }
    }
}

impl Body for AnswerBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        match self.get_mut() {
            Self::Pieces(pieces) => {
                let next = pieces.iter_mut().find(|piece| !piece.is_empty());
                Poll::Ready(next.map(|piece| Ok(Frame::data(std::mem::take(piece)))))
            }
            Self::Stream(stream) => stream.poll_next_unpin(context).map(|item| {
                // After an error, the server closes the connection without completing the response.
                item.map(|piece| piece.map(Frame::data).map_err(axum::Error::new))
            }),
            Self::Routed(body) => Pin::new(body).poll_frame(context),
            Self::Counted(body, _) => Pin::new(&mut **body).poll_frame(context),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Pieces(pieces) => pieces.iter().all(Bytes::is_empty),
            Self::Stream(_) => false,
            Self::Routed(body) => body.is_end_stream(),
            Self::Counted(body, _) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Pieces(pieces) => {
                SizeHint::with_exact(pieces.iter().map(|piece| piece.len() as u64).sum())
            }
            Self::Stream(stream) => stream
                .length()
                .map_or_else(SizeHint::default, SizeHint::with_exact),
            Self::Routed(body) => body.size_hint(),
            Self::Counted(body, _) => body.size_hint(),
        }
    }
}

impl From<ReplyBody> for AnswerBody {
    fn from(body: ReplyBody) -> Self {
        match body {
            ReplyBody::Whole(body) => Self::full(body),
            ReplyBody::Stream(stream) => Self::Stream(stream),
        }
    }
}
