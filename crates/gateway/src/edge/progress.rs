//! Write timeouts for client connections. Without them, a client that never reads would hold its response and
//! connection forever. A slow reader also cannot extend the deadline of a streaming invocation.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use gateway_core::AnswerBody;
use http::Version;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep_until};

/// The state of a connection's streamed response. Clones share the state.
#[derive(Debug, Clone, Default)]
pub(super) struct StreamingState(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// The deadline of the invocation that writes the response.
    deadline: Option<Instant>,
    /// Whether closing the connection now would make a truncated response look complete.
    is_open: bool,
    /// Replaces the write timeout for the connection's last response.
    read_deadline: Option<Instant>,
}

/// Clears the invocation's deadline on drop.
struct DeadlineGuard(StreamingState);

impl StreamingState {
    /// Applies the invocation's deadline to the connection, and makes a truncated response detectable. HTTP/1.0 has no
    /// chunked encoding, so without a content length only a TCP reset signals truncation.
    pub(super) fn watch(&self, body: AnswerBody, version: Version) -> AnswerBody {
        let stream = match body {
            AnswerBody::Stream(stream) => stream,
            AnswerBody::Counted(body, counted) => {
                let body = self.watch(*body, version);
                return AnswerBody::Counted(Box::new(body), counted);
            }
            body => return body,
        };
        *self.0.lock() = State {
            deadline: Some(Instant::from_std(stream.deadline().instant())),
            is_open: version == Version::HTTP_10 && stream.length().is_none(),
            read_deadline: None,
        };
        let run = DeadlineGuard(self.clone());
        AnswerBody::Stream(stream.on_end(move |ended| {
            if ended.is_ok() {
                run.0.0.lock().is_open = false;
            }
        }))
    }

    /// Lets the client pause for as long as it likes until `deadline`.
    pub(super) fn set_read_deadline(&self, deadline: Instant) {
        self.0.lock().read_deadline = Some(deadline);
    }

    pub(super) fn read_deadline(&self) -> Option<Instant> {
        self.0.lock().read_deadline
    }
}

impl Drop for DeadlineGuard {
    fn drop(&mut self) {
        self.0.0.lock().deadline = None;
    }
}

/// A TCP stream whose writes fail when the client stops reading for too long.
#[derive(Debug)]
pub(super) struct WriteTimeoutStream {
    stream: TcpStream,
    timeout: Duration,
    streaming: StreamingState,
    /// Created when a write first has to wait; most never do.
    write_timer: Option<Pin<Box<Sleep>>>,
    /// When the client stopped reading.
    stalled_at: Option<Instant>,
}

impl WriteTimeoutStream {
    pub(super) fn new(stream: TcpStream, timeout: Duration, streaming: StreamingState) -> Self {
        Self {
            stream,
            timeout,
            streaming,
            write_timer: None,
            stalled_at: None,
        }
    }

    fn check_progress(
        &mut self,
        context: &mut Context<'_>,
        outcome: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if outcome.is_ready() {
            self.stalled_at = None;
            return outcome;
        }
        let write_deadline = *self.stalled_at.get_or_insert_with(Instant::now) + self.timeout;
        let run_deadline = self.streaming.0.lock().deadline;
        let deadline = run_deadline.map_or(write_deadline, |run| run.min(write_deadline));
        let deadline = self.streaming.read_deadline().unwrap_or(deadline);
        let timer = (self.write_timer).get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        if timer.deadline() != deadline {
            timer.as_mut().reset(deadline);
        }
        ready!(timer.as_mut().poll(context));
        // Reset the connection, or the kernel would keep trying to send its buffer. This fails only on a closed
        // socket.
        let _ = self.stream.set_zero_linger();
        let why = if deadline == write_deadline {
            format!(
                "the client stopped reading the response for {:?} (limits.write_timeout)",
                self.timeout
            )
        } else {
            "the function timed out before the client had read the response".to_owned()
        };
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, why)))
    }
}

impl Drop for WriteTimeoutStream {
    fn drop(&mut self) {
        if self.streaming.0.lock().is_open {
            let _ = self.stream.set_zero_linger();
        }
    }
}

impl AsyncRead for WriteTimeoutStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for WriteTimeoutStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.check_progress(context, outcome)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.stream).poll_write_vectored(context, pieces);
        self.check_progress(context, outcome)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
