//! Tells half-closed clients from disconnected ones. A client that has closed its writing side and waits, as `nc -N` and some
//! health checkers do, gets its answer; the call of a disconnected client is cancelled.
//!
//! TCP reports both alike until the node sends something, which a disconnected client answers with a reset. So while a
//! half-closed client waits, the node sends it single bytes of the answer early: every head begins with `HTTP/1.`, and every
//! chunk may begin with a zero. An answer without chunks has no such byte: there, a half-closed client counts as disconnected
//! when the answer pauses for too long.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::AsyncWrite;
use tokio::time::Instant;

use crate::Timer;

/// The first bytes of every answer's head.
const HEAD_START: &[u8] = b"HTTP/1.";

/// How long the node waits before each byte that it sends early. Most answers are ready before the first; the second finds out
/// whether the first was answered with a reset.
const PAUSES: [Duration; 7] = [
    Duration::from_millis(250),
    Duration::from_millis(50),
    Duration::from_secs(1),
    Duration::from_secs(5),
    Duration::from_secs(15),
    Duration::from_mins(1),
    Duration::from_mins(4),
];

/// How long an answer without chunks may pause before its half-closed client counts as disconnected.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The zeros that may precede one chunk: some clients accept no more than 16 digits for its length.
const CHUNK_START: &[u8] = b"000000";

/// The progress of the response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// The response has not started.
    Unanswered,
    /// The response uses chunked encoding.
    Chunked,
    /// The response is streamed without chunked encoding, so no probe byte can be inserted.
    Unchunked,
}

/// The bytes that were sent early, and the time of the next one.
#[derive(Debug, Default)]
pub(super) struct Probes {
    count: usize,
    /// Probe bytes sent since the last regular write.
    ahead: usize,
    due: Option<Instant>,
    timer: Timer,
}

impl Probes {
    /// Probes until the client has disconnected.
    pub(super) fn poll<S: AsyncWrite + Unpin>(
        &mut self,
        stream: &mut S,
        context: &mut Context<'_>,
        stage: Stage,
    ) -> Poll<io::Error> {
        loop {
            if let Err(error) = ready!(self.poll_probe(Pin::new(stream), context, stage)) {
                return Poll::Ready(error);
            }
        }
    }

    /// Restarts the pause at a regular write, whose outcome shows whether the client is connected. Returns how many bytes were
    /// sent ahead of it.
    pub(super) fn restart(&mut self) -> usize {
        self.due = None;
        std::mem::take(&mut self.ahead)
    }

    fn poll_probe<S: AsyncWrite>(
        &mut self,
        mut stream: Pin<&mut S>,
        context: &mut Context<'_>,
        stage: Stage,
    ) -> Poll<io::Result<()>> {
        let pause = match stage {
            Stage::Unchunked => PAUSE_MAX,
            _ => PAUSES[self.count.min(PAUSES.len() - 1)],
        };
        let due = *self.due.get_or_insert_with(|| Instant::now() + pause);
        ready!(self.timer.poll_until(context, due));
        let start = match stage {
            Stage::Unanswered => HEAD_START,
            Stage::Chunked => CHUNK_START,
            Stage::Unchunked => return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
        };
        let Some(byte) = start.get(self.ahead..=self.ahead) else {
            return Poll::Pending;
        };
        self.ahead += ready!(stream.as_mut().poll_write(context, byte))?;
        self.count += 1;
        self.due = None;
        stream.poll_flush(context)
    }
}
