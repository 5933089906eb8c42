//! Reads a streamed response ahead of a slow client, so that the function's slot and worker are soon free again.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use gateway_core::GatewayState;
use gateway_core::buffer::{Buffer, BufferOwner, unreadable};
use protocol::invocation::{BodyStream, RequestStream};
use protocol::{Component, Deadline, Effect, ErrorCode, Failure};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};

/// How much of a response is taken at once if it has already arrived. Most pages end within it, and so need no task.
const START_BYTES_MAX: usize = 128 * 1024;
/// A client that takes each chunk within this time keeps the function waiting, which is cheaper than writing to disk.
const CLIENT_PATIENCE: Duration = Duration::from_millis(10);

type Item = Result<Bytes, Failure>;

/// Moves chunks from the function to the client, through the buffer while the client is behind.
struct Pump {
    /// `None` once the function's response has ended.
    source: Option<BodyStream>,
    /// What the client gets after the buffer, if the response failed.
    failure: Option<Failure>,
    buffer: Buffer,
    is_full: bool,
    client: mpsc::Sender<Item>,
}

/// Returns the same stream, which no longer keeps its function waiting. No chunk is held back while the client can take it.
pub(crate) fn read_ahead(
    shared: &GatewayState,
    owner: BufferOwner,
    mut source: BodyStream,
) -> BodyStream {
    let length = source.length();
    // The client may still be reading after the function's deadline.
    let deadline = Deadline::at((Instant::now() + RequestStream::DURATION_MAX).into_std());
    let mut start = Vec::new();
    let mut start_bytes = 0;
    while start_bytes <= START_BYTES_MAX
        && let Some(next) = source.next().now_or_never()
    {
        let Some(Ok(piece)) = next else {
            start.extend(next);
            return BodyStream::new(length, deadline, stream::iter(start));
        };
        start_bytes += piece.len();
        start.push(Ok(piece));
    }
    let (client, mut received) = mpsc::channel(1);
    let pump = Pump {
        source: Some(source),
        failure: None,
        buffer: shared.buffers.open(owner),
        is_full: false,
        client,
    };
    shared.tasks.spawn(pump.run());
    let rest = stream::poll_fn(move |context| received.poll_recv(context));
    BodyStream::new(length, deadline, stream::iter(start).chain(rest))
}

impl Pump {
    async fn run(mut self) {
        let client = self.client.clone();
        let pumping = async {
            while self.source.is_some() || !self.buffer.is_empty() {
                if self.buffer.is_empty() {
                    self.pass().await;
                } else if let Err(error) = self.catch_up().await {
                    self.source = None;
                    self.failure = Some(unreadable(&error));
                    break;
                }
            }
            if let Some(failure) = self.failure.take() {
                let _ = self.client.send(Err(failure)).await;
            }
        };
        // Dropping the source tells the function that the client has left.
        tokio::select! {
            biased;
            () = client.closed() => {}
            () = pumping => {}
        }
    }

    /// Passes the next chunk to the client, or to the buffer if the client is slow.
    async fn pass(&mut self) {
        let next = next_of(self.source.as_mut()).await;
        let Some(piece) = self.accept(next) else {
            return;
        };
        if let Ok(Ok(permit)) = timeout(CLIENT_PATIENCE, self.client.reserve()).await {
            permit.send(Ok(piece));
            return;
        }
        self.store(&piece).await;
    }

    /// Serves whichever of the client and the function is ready.
    async fn catch_up(&mut self) -> io::Result<()> {
        let deadline = self.source.as_ref().map(BodyStream::deadline);
        let until = deadline.map_or_else(Instant::now, |deadline| {
            Instant::from_std(deadline.instant())
        });
        let client = self.client.clone();
        tokio::select! {
            biased;
            Ok(permit) = client.reserve() => {
                if let Some(piece) = self.buffer.pop().await? {
                    permit.send(Ok(piece));
                }
                self.is_full = self.is_full && self.buffer.spill().await.is_err();
            }
            next = next_of(self.source.as_mut().filter(|_| !self.is_full)) => {
                if let Some(piece) = self.accept(next) {
                    self.store(&piece).await;
                }
            }
            // A stream that is not read does not notice its deadline.
            () = sleep_until(until), if self.is_full && deadline.is_some() => {
                self.accept(Some(Err(timed_out())));
            }
        }
        Ok(())
    }

    /// Returns the chunk, or notes how the response has ended.
    fn accept(&mut self, next: Option<Item>) -> Option<Bytes> {
        if let Some(Ok(piece)) = next {
            return Some(piece);
        }
        self.source = None;
        self.failure = next.and_then(Result::err);
        None
    }

    async fn store(&mut self, piece: &[u8]) {
        self.buffer.append(piece);
        self.is_full = self.buffer.spill().await.is_err();
    }
}

/// Waits for the next item of a source, and forever without one.
async fn next_of(source: Option<&mut BodyStream>) -> Option<Item> {
    match source {
        Some(source) => source.next().await,
        None => std::future::pending().await,
    }
}

fn timed_out() -> Failure {
    let message = "the function timed out before the client had read the whole response";
    Failure::new(
        ErrorCode::DeadlineExceeded,
        Component::Function,
        Effect::Interrupted,
        message,
    )
}
