//! Detects clients that stop reading a response. In HTTP/2, one stream can stall while its connection stays active.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use gateway_core::AnswerBody;
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

/// The maximum chunk size passed to hyper, which buffers whatever the client has not read yet.
const PIECE_BYTES_MAX: usize = 64 * 1024;

tokio::task_local! {
    /// The read progress of the current task's stream.
    pub(super) static READ_PROGRESS: ReadProgress;
}

/// Tracks how a client reads one stream's response. Clones share the state.
#[derive(Debug, Clone, Default)]
pub(super) struct ReadProgress(Arc<Mutex<State>>);

#[derive(Debug, Default, Clone, Copy)]
struct State {
    is_answered: bool,
    /// When hyper was given the chunk that the client has not read yet.
    handed_at: Option<Instant>,
    /// The deadline of the invocation that writes the response.
    deadline: Option<Instant>,
}

impl ReadProgress {
    /// Whether a response was produced before the stream was reset.
    pub(super) fn is_answered(&self) -> bool {
        self.0.lock().is_answered
    }

    /// Waits until the client has read nothing for `timeout`, or is still reading at the invocation's deadline. Must be
    /// polled after each poll of the stream.
    pub(super) async fn stalled(&self, timeout: Duration) {
        // Most streams finish as soon as their response is ready, and so need no timer.
        poll_fn(|_| {
            if self.is_answered() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
        loop {
            let State {
                handed_at,
                deadline,
                ..
            } = *self.0.lock();
            let due = handed_at.unwrap_or_else(Instant::now) + timeout;
            sleep_until(deadline.map_or(due, |deadline| deadline.min(due))).await;
            let is_same = handed_at.is_some() && self.0.lock().handed_at == handed_at;
            if is_same {
                return;
            }
            if deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                // The body itself ends an invocation at its deadline, when it is next polled.
                self.0.lock().deadline = None;
            }
        }
    }
}

/// A response body that yields each chunk only after the client has accepted the previous one.
pub(super) struct PacedBody {
    body: AnswerBody,
    rest: Bytes,
    pace: ReadProgress,
}

impl PacedBody {
    /// Wraps the response body of the current task's stream.
    pub(super) fn new(body: AnswerBody) -> Self {
        let pace = READ_PROGRESS
            .try_with(ReadProgress::clone)
            .unwrap_or_default();
        let mut state = pace.0.lock();
        state.is_answered = true;
        state.deadline = body.deadline();
        drop(state);
        Self {
            body,
            rest: Bytes::new(),
            pace,
        }
    }
}

impl Body for PacedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        self.pace.0.lock().handed_at = None;
        if self.rest.is_empty() {
            let frame = match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => frame,
                ended => return Poll::Ready(ended),
            };
            match frame.into_data() {
                Ok(data) => self.rest = data,
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }
        let len = self.rest.len().min(PIECE_BYTES_MAX);
        let piece = self.rest.split_to(len);
        self.pace.0.lock().handed_at = Some(Instant::now());
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        match self.body.size_hint().exact() {
            Some(bytes) => SizeHint::with_exact(bytes + self.rest.len() as u64),
            None => SizeHint::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_client_that_stops_reading_is_stalled() {
        let pace = ReadProgress::default();
        let timeout = Duration::from_mins(1);
        let whole = AnswerBody::full(vec![7; 3 * PIECE_BYTES_MAX]);
        let mut body = READ_PROGRESS.sync_scope(pace.clone(), || PacedBody::new(whole));
        let begun = Instant::now();
        let taking = async {
            for _ in 0..3 {
                let piece = body.frame().await.unwrap().unwrap().into_data().unwrap();
                assert_eq!(piece.len(), PIECE_BYTES_MAX);
                tokio::time::sleep(timeout / 2).await;
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = taking => {}
            () = pace.stalled(timeout) => {}
        }
        assert_eq!(
            begun.elapsed().as_secs(),
            120,
            "a minute after the last piece"
        );
    }
}
