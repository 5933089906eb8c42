//! A connection that sends a streamed request while its answer is read. It holds no buffer while both sides are silent.
//!
//! A task sends, so that a caller who reads nothing for a while does not stop the other direction.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use parking_lot::Mutex;
use protocol::invocation::{RequestChunks, StreamKind};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf, ReadHalf, WriteHalf};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::{Output, RemainingBody, answer};

/// Size of the read buffer on the stack.
const READ_BYTES: usize = 64 * 1024;

/// A connection for one streamed request. Dropping it closes the connection. The owner enforces timeouts.
#[derive(Debug)]
pub struct Duplex<S> {
    reader: ReadHalf<S>,
    /// `None` while the task has it, and after a write has failed.
    writer: Option<WriteHalf<S>>,
    sending: JoinSet<Result<Option<WriteHalf<S>>, DuplexError>>,
    progress: SendProgress,
    /// Bytes that were read and not parsed yet.
    pub input: BytesMut,
}

/// Why an answer was not read to its end.
#[derive(Debug, thiserror::Error)]
pub enum DuplexError {
    /// The source of the request's bytes failed.
    #[error("the client's request broke off: {0}")]
    Request(String),
    /// The connection broke.
    #[error(transparent)]
    Connection(#[from] io::Error),
    /// The answer is invalid or incomplete.
    #[error(transparent)]
    Answer(#[from] answer::Error),
}

/// A shared handle to a request's [`SendState`].
#[derive(Debug, Clone)]
pub struct SendProgress(Arc<Mutex<SendState>>);

/// What the request sender is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SendState {
    /// Waiting for the client's next chunk.
    Waiting,
    /// Waiting since this time for the server to accept a chunk.
    Writing(Instant),
    /// Sending stopped at this time.
    Ended(Instant),
}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> Duplex<S> {
    /// Sends the head of a request.
    ///
    /// # Errors
    /// When the connection did not take all of it.
    pub async fn begin(mut stream: S, head: &[u8]) -> io::Result<Self> {
        stream.write_all(head).await?;
        stream.flush().await?;
        let (reader, writer) = tokio::io::split(stream);
        Ok(Self {
            reader,
            writer: Some(writer),
            sending: JoinSet::new(),
            progress: SendProgress(Arc::new(Mutex::new(SendState::Ended(Instant::now())))),
            input: BytesMut::new(),
        })
    }

    /// Starts to send the pieces, framed as their kind requires. The end of a WebSocket's pieces closes the writing side.
    pub fn send(&mut self, pieces: RequestChunks, kind: StreamKind) {
        let Some(mut writer) = self.writer.take() else {
            return;
        };
        let progress = self.progress.clone();
        progress.set(SendState::Waiting);
        self.sending.spawn(async move {
            let sent = send_pieces(&mut writer, pieces, kind, &progress).await;
            progress.set(SendState::Ended(Instant::now()));
            match sent {
                Ok(()) => Ok(Some(writer)),
                // The other side reads no more, but may have answered.
                Err(DuplexError::Connection(_)) => Ok(None),
                Err(error) => Err(error),
            }
        });
    }

    /// Returns a handle for observing the upload's progress.
    pub fn progress(&self) -> SendProgress {
        self.progress.clone()
    }

    /// Reads more into [`Duplex::input`]; false if the other side has closed.
    ///
    /// # Cancel safety
    /// Nothing is lost when it is dropped.
    pub async fn read(&mut self) -> Result<bool, DuplexError> {
        poll_fn(|context| self.poll_read(context)).await
    }

    /// Reads the next piece of the answer's body; `None` at its end.
    ///
    /// # Cancel safety
    /// Nothing is lost when it is dropped.
    pub async fn next(&mut self, rest: &mut RemainingBody) -> Result<Option<Bytes>, DuplexError> {
        while !rest.is_ended() {
            let piece = rest.take(&mut self.input)?;
            if !piece.is_empty() {
                return Ok(Some(piece));
            }
            if !rest.is_ended() && !self.read().await? {
                rest.end()?;
            }
        }
        Ok(None)
    }

    /// The connection, if the whole request was sent and nothing is left to parse.
    pub fn into_stream(mut self) -> Option<S> {
        let writer = match self.writer.take() {
            Some(writer) => writer,
            None => self.sending.try_join_next()?.ok()?.ok()??,
        };
        if !self.input.is_empty() {
            return None;
        }
        Some(self.reader.unsplit(writer))
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<Result<bool, DuplexError>> {
        if let Poll::Ready(Some(joined)) = self.sending.poll_join_next(context) {
            self.writer = joined.map_err(|error| DuplexError::Request(error.to_string()))??;
        }
        let mut room = [MaybeUninit::<u8>::uninit(); READ_BYTES];
        let mut buffer = ReadBuf::uninit(&mut room);
        match Pin::new(&mut self.reader).poll_read(context, &mut buffer) {
            Poll::Ready(Ok(())) => {
                self.input.extend_from_slice(buffer.filled());
                Poll::Ready(Ok(!buffer.filled().is_empty()))
            }
            // A killed process does not close its TLS session. Treat that as EOF.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Poll::Ready(Ok(false))
            }
            Poll::Ready(Err(error)) => Poll::Ready(Err(error.into())),
            Poll::Pending => {
                if self.input.is_empty() {
                    self.input = BytesMut::new();
                }
                Poll::Pending
            }
        }
    }
}

impl SendProgress {
    /// The state now.
    pub fn state(&self) -> SendState {
        *self.0.lock()
    }

    fn set(&self, state: SendState) {
        *self.0.lock() = state;
    }
}

/// Sends the body. A failed body is left unterminated, so that the server can detect the failure.
async fn send_pieces<W: AsyncWrite + Unpin>(
    writer: &mut W,
    mut pieces: RequestChunks,
    kind: StreamKind,
    progress: &SendProgress,
) -> Result<(), DuplexError> {
    let wrong_length =
        || DuplexError::Request("the body length differs from the declared length".to_owned());
    let mut sent_bytes = 0;
    while let Some(piece) = pieces.next().await {
        let piece = piece.map_err(|failure| DuplexError::Request(failure.message))?;
        sent_bytes += piece.len() as u64;
        let mut output = Output::default();
        match kind {
            StreamKind::Length(length) if sent_bytes > length => return Err(wrong_length()),
            // An empty chunk would end the body.
            StreamKind::Chunked if !piece.is_empty() => output.push_chunk(piece),
            _ => output.push(piece),
        }
        progress.set(SendState::Writing(Instant::now()));
        poll_fn(|context| output.poll_send(&mut *writer, context)).await?;
        progress.set(SendState::Waiting);
    }
    progress.set(SendState::Writing(Instant::now()));
    match kind {
        StreamKind::Length(length) if sent_bytes < length => return Err(wrong_length()),
        StreamKind::Length(_) => {}
        StreamKind::Chunked => {
            writer.write_all(b"0\r\n\r\n").await?;
            writer.flush().await?;
        }
        StreamKind::WebSocket { .. } => writer.shutdown().await?,
    }
    Ok(())
}
