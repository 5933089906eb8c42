//! The body of a function's response: buffered or streamed.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::Stream;
use futures_util::stream::BoxStream;

use super::Deadline;
use crate::code::Failure;

/// A response body.
#[derive(Debug)]
pub enum Body {
    /// The complete body, within the response size limit.
    Whole(Bytes),
    /// Chunks as the function writes them. Only for a call that [may stream](super::Call::may_stream).
    Stream(BodyStream),
}

/// A streamed body. The run holds its resources, such as its slot, until the stream finishes or is dropped. Dropping it
/// early signals that the caller has disconnected.
pub struct BodyStream {
    length: Option<u64>,
    deadline: Deadline,
    chunks: BoxStream<'static, Result<Bytes, Failure>>,
}

impl Body {
    /// Returns the body of a call that does not allow streaming.
    ///
    /// # Panics
    /// Panics if the body is streamed.
    pub fn expect_whole(&self) -> &Bytes {
        match self {
            Self::Whole(body) => body,
            Self::Stream(_) => {
                panic!("the answer is streamed, but its call does not allow a stream")
            }
        }
    }

    /// Calls `notify` when a stream ends, as [`BodyStream::on_end`] does. For a whole body, `notify` is dropped uncalled.
    #[must_use]
    pub fn on_end(self, notify: impl FnOnce(Result<(), &mut Failure>) + Send + 'static) -> Self {
        match self {
            Self::Whole(body) => Self::Whole(body),
            Self::Stream(stream) => Self::Stream(stream.on_end(notify)),
        }
    }
}

impl Default for Body {
    fn default() -> Self {
        Self::Whole(Bytes::new())
    }
}

impl From<Bytes> for Body {
    fn from(body: Bytes) -> Self {
        Self::Whole(body)
    }
}

impl BodyStream {
    /// Creates a body from its chunks. A failure must be the last item. `length` is the length that the function
    /// declared, if any. `deadline` is the run's deadline, for consumers that hold chunks back.
    pub fn new(
        length: Option<u64>,
        deadline: Deadline,
        chunks: impl Stream<Item = Result<Bytes, Failure>> + Send + 'static,
    ) -> Self {
        Self {
            length,
            deadline,
            chunks: Box::pin(chunks),
        }
    }

    /// The length that the function declared, if any.
    pub fn length(&self) -> Option<u64> {
        self.length
    }

    /// The run's deadline.
    pub fn deadline(&self) -> Deadline {
        self.deadline
    }

    /// Calls `notify` with the result when the stream finishes. If the stream is dropped first, `notify` is never
    /// called.
    #[must_use]
    pub fn on_end(self, notify: impl FnOnce(Result<(), &mut Failure>) + Send + 'static) -> Self {
        let chunks = OnEnd {
            chunks: self.chunks,
            notify: Some(notify),
        };
        Self {
            chunks: Box::pin(chunks),
            ..self
        }
    }
}

impl Stream for BodyStream {
    type Item = Result<Bytes, Failure>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.chunks.as_mut().poll_next(context)
    }
}

impl fmt::Debug for BodyStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BodyStream")
            .field("length", &self.length)
            .field("deadline", &self.deadline)
            .finish_non_exhaustive()
    }
}

struct OnEnd<F> {
    chunks: BoxStream<'static, Result<Bytes, Failure>>,
    /// `None` once the stream has ended.
    notify: Option<F>,
}

// The chunks are boxed, and `notify` is never pinned.
impl<F> Unpin for OnEnd<F> {}

impl<F: FnOnce(Result<(), &mut Failure>)> Stream for OnEnd<F> {
    type Item = Result<Bytes, Failure>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.notify.is_none() {
            return Poll::Ready(None);
        }
        let mut item = self.chunks.as_mut().poll_next(context);
        let result = match &mut item {
            Poll::Pending | Poll::Ready(Some(Ok(_))) => return item,
            Poll::Ready(None) => Ok(()),
            Poll::Ready(Some(Err(failure))) => Err(failure),
        };
        if let Some(notify) = self.notify.take() {
            notify(result);
        }
        item
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_types, reason = "nothing waits for the deadline")]
mod tests {
    use std::assert_matches;
    use std::sync::Arc;

    use futures_util::{FutureExt, StreamExt, stream};
    use parking_lot::Mutex;

    use super::*;
    use crate::code::{Component, Effect, ErrorCode};

    type ReportedEnds = Arc<Mutex<Vec<Option<String>>>>;

    fn stream_of(chunks: Vec<Result<Bytes, Failure>>) -> (BodyStream, ReportedEnds) {
        let deadline = Deadline::at(std::time::Instant::now());
        let reported = ReportedEnds::default();
        let reporter = Arc::clone(&reported);
        let body = BodyStream::new(None, deadline, stream::iter(chunks)).on_end(move |result| {
            let message = result.err().map(|failure| {
                failure.node = Some("n1".to_owned());
                failure.message.clone()
            });
            reporter.lock().push(message);
        });
        (body, reported)
    }

    fn failure() -> Failure {
        Failure::new(
            ErrorCode::Interrupted,
            Component::Function,
            Effect::Interrupted,
            "it broke",
        )
    }

    #[test]
    fn stream_end_is_reported_once() {
        let chunk = || Ok(Bytes::from_static(b"a"));
        let (mut body, reported) = stream_of(vec![chunk()]);
        assert_eq!(body.next().now_or_never(), Some(Some(chunk())));
        assert!(reported.lock().is_empty());
        assert_eq!(body.next().now_or_never(), Some(None));
        assert_eq!(body.next().now_or_never(), Some(None));
        assert_eq!(*reported.lock(), [None]);

        let (mut body, reported) = stream_of(vec![chunk(), Err(failure()), chunk()]);
        assert_matches!(body.next().now_or_never(), Some(Some(Ok(_))));
        let last = body.next().now_or_never().unwrap().unwrap().unwrap_err();
        assert_eq!(
            last.node.as_deref(),
            Some("n1"),
            "the callback may change the failure"
        );
        assert_eq!(
            body.next().now_or_never(),
            Some(None),
            "it is the last item"
        );
        assert_eq!(*reported.lock(), [Some("it broke".to_owned())]);
    }

    #[test]
    fn dropped_stream_reports_no_end() {
        let (mut body, reported) = stream_of(vec![Ok(Bytes::new()), Ok(Bytes::new())]);
        assert!(body.next().now_or_never().is_some());
        drop(body);
        assert!(reported.lock().is_empty());
        assert_eq!(
            Arc::strong_count(&reported),
            1,
            "the callback is dropped as well"
        );
    }
}
