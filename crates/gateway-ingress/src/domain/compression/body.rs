//! Compresses a buffered or streamed body in slices, so that a large one does not stall its thread.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use gateway_core::AnswerBody;
use protocol::invocation::BodyStream;
use protocol::{Component, Effect, ErrorCode, Failure};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::encoder::{Coding, Encoder, Flush};

/// How much is compressed before other tasks get their turn, which takes about a millisecond.
pub(super) const SLICE_BYTES: usize = 128 * 1024;

/// Bounds the encoders that are held while their task waits, each of which takes up to 1 MB.
static HELD_ENCODERS: Semaphore = Semaphore::const_new(128);

/// Compresses a stream, and flushes whenever the function has nothing more to send.
struct CompressedStream {
    source: BodyStream,
    /// `None` once the stream has ended.
    encoder: Option<(Encoder, SemaphorePermit<'static>)>,
    /// The part of the current chunk that the encoder has not seen.
    input: Bytes,
    is_flushed: bool,
    /// The bytes compressed since the task last yielded.
    bytes_in_turn: usize,
}

/// Replaces a body with its compressed form. Returns `false`, and leaves the body unchanged, if too many encoders are in
/// use or the body is the response to a streamed upload.
pub(super) async fn compress(body: &mut AnswerBody, coding: Coding) -> bool {
    let compressed = match std::mem::replace(body, AnswerBody::full("")) {
        AnswerBody::Pieces(pieces) => {
            let compressed = compress_pieces(&pieces, coding).await;
            compressed
                .map(AnswerBody::full)
                .ok_or(AnswerBody::Pieces(pieces))
        }
        AnswerBody::Stream(source) => match held_encoder(coding) {
            Some(encoder) => Ok(CompressedStream::wrap(source, encoder)),
            None => Err(AnswerBody::Stream(source)),
        },
        other => Err(other),
    };
    let is_compressed = compressed.is_ok();
    *body = compressed.unwrap_or_else(|unchanged| unchanged);
    is_compressed
}

fn held_encoder(coding: Coding) -> Option<(Encoder, SemaphorePermit<'static>)> {
    let permit = HELD_ENCODERS.try_acquire().ok()?;
    Some((Encoder::new(coding).ok()?, permit))
}

async fn compress_pieces(pieces: &[Bytes], coding: Coding) -> Option<Vec<u8>> {
    let is_large = pieces.iter().map(Bytes::len).sum::<usize>() > SLICE_BYTES;
    let permit = is_large.then(|| HELD_ENCODERS.try_acquire());
    let _permit = permit.transpose().ok()?;
    let mut encoder = Encoder::new(coding).ok()?;
    let mut output = Vec::new();
    for piece in pieces {
        for slice in piece.chunks(SLICE_BYTES) {
            encoder.write(slice, Flush::None, &mut output).ok()?;
            if is_large {
                tokio::task::yield_now().await;
            }
        }
    }
    encoder.write(&[], Flush::Finish, &mut output).ok()?;
    encoder.recycle();
    Some(output)
}

impl CompressedStream {
    fn wrap(source: BodyStream, encoder: (Encoder, SemaphorePermit<'static>)) -> AnswerBody {
        let deadline = source.deadline();
        let stream = Self {
            source,
            encoder: Some(encoder),
            input: Bytes::new(),
            is_flushed: true,
            bytes_in_turn: 0,
        };
        AnswerBody::Stream(BodyStream::new(None, deadline, stream))
    }

    /// Passes one slice of the input to the encoder, and returns what it emits.
    fn write(&mut self, flush: Flush) -> Result<Bytes, Failure> {
        let slice = self.input.split_to(self.input.len().min(SLICE_BYTES));
        self.bytes_in_turn += slice.len();
        self.is_flushed = flush != Flush::None;
        let mut output = Vec::new();
        if let Some((encoder, _)) = &mut self.encoder {
            let written = encoder.write(&slice, flush, &mut output);
            written.map_err(|error| failure(&error))?;
        }
        if flush == Flush::Finish
            && let Some((encoder, _)) = self.encoder.take()
        {
            encoder.recycle();
        }
        Ok(output.into())
    }
}

impl Stream for CompressedStream {
    type Item = Result<Bytes, Failure>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while self.encoder.is_some() {
            if self.bytes_in_turn >= SLICE_BYTES {
                self.bytes_in_turn = 0;
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            let written = if self.input.is_empty() {
                match self.source.poll_next_unpin(context) {
                    Poll::Ready(Some(Ok(chunk))) => {
                        self.input = chunk;
                        continue;
                    }
                    Poll::Ready(Some(Err(failure))) => Err(failure),
                    Poll::Ready(None) => self.write(Flush::Finish),
                    Poll::Pending if self.is_flushed => return Poll::Pending,
                    Poll::Pending => self.write(Flush::Sync),
                }
            } else {
                self.write(Flush::None)
            };
            if written.is_err() {
                // Without its trailer, no client mistakes the truncated body for a complete one.
                self.encoder = None;
            }
            if !written.as_ref().is_ok_and(Bytes::is_empty) {
                return Poll::Ready(Some(written));
            }
        }
        Poll::Ready(None)
    }
}

fn failure(error: &io::Error) -> Failure {
    let message = format!("the response cannot be compressed: {error}");
    Failure::new(
        ErrorCode::Internal,
        Component::Gateway,
        Effect::Interrupted,
        message,
    )
}
