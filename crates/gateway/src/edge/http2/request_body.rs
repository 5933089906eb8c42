//! Detects truncated HTTP/2 request bodies.

use std::error::Error;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};

/// A body that fails unless the client completed it. hyper reports a reset with `NO_ERROR` as the end of the body, so a
/// function would mistake a partial upload for a complete one.
pub(super) struct RequestBody<B>(pub(super) B);

impl<B> Body for RequestBody<B>
where
    B: Body<Data = Bytes, Error: Into<Box<dyn Error + Send + Sync>>> + Unpin,
{
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let body = &mut self.get_mut().0;
        Poll::Ready(match ready!(Pin::new(&mut *body).poll_frame(context)) {
            Some(frame) => Some(frame.map_err(io::Error::other)),
            None if body.is_end_stream() => None,
            None => Some(Err(io::Error::other("the stream was reset before its end"))),
        })
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use http_body_util::{BodyExt, Full, StreamBody};

    use super::*;

    #[tokio::test]
    async fn body_that_stops_before_its_end_fails() {
        let piece = Bytes::from_static(b"a");
        let mut whole = RequestBody(Full::new(piece.clone()));
        assert!(matches!(whole.frame().await, Some(Ok(_))));
        assert!(whole.frame().await.is_none());

        let frames = stream::iter([Ok::<_, io::Error>(Frame::data(piece))]);
        let mut reset = RequestBody(StreamBody::new(frames));
        assert!(matches!(reset.frame().await, Some(Ok(_))));
        assert!(matches!(reset.frame().await, Some(Err(_))));
    }
}
