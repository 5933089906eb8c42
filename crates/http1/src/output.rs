//! The bytes that a connection has to send.

use core::fmt::NumBuffer;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::io::AsyncWrite;

/// Pieces up to this size are copied: one short write costs less than one of several pieces.
const COPY_BYTES_MAX: usize = 8 * 1024;
/// A larger buffer is freed after it was sent, so that idle connections stay small.
const KEPT_BYTES_MAX: usize = 2 * 1024;

/// A write buffer that copies heads and small chunks, and holds one large chunk without copying.
#[derive(Debug, Default)]
pub struct Output {
    buffer: Vec<u8>,
    /// The large piece, and its place in the buffer.
    large: Option<(usize, Bytes)>,
    sent: usize,
}

impl Output {
    /// The buffer, to append to.
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.buffer
    }

    /// Appends a piece.
    pub fn push(&mut self, piece: Bytes) {
        if piece.len() > COPY_BYTES_MAX && self.large.is_none() {
            self.large = Some((self.buffer.len(), piece));
        } else {
            self.buffer.extend_from_slice(&piece);
        }
    }

    /// Appends a piece that is not empty as a chunk.
    pub(crate) fn push_chunk(&mut self, piece: Bytes) {
        let size = format!("{:X}\r\n", piece.len());
        self.buffer.extend_from_slice(size.as_bytes());
        self.push(piece);
        self.buffer.extend_from_slice(b"\r\n");
    }

    /// Whether a piece of this length can be appended before the rest is sent.
    pub(crate) fn has_capacity(&self, length: usize) -> bool {
        self.buffer.len() <= COPY_BYTES_MAX && (length <= COPY_BYTES_MAX || self.large.is_none())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.buffer.is_empty() && self.large.is_none()
    }

    /// Counts the first bytes as sent.
    pub(crate) fn skip(&mut self, count: usize) {
        self.sent += count;
    }

    /// Sends everything.
    pub fn poll_send<S: AsyncWrite + Unpin>(
        &mut self,
        stream: &mut S,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let mut stream = Pin::new(stream);
        let length = self.buffer.len() + self.large.as_ref().map_or(0, |(_, piece)| piece.len());
        while self.sent < length {
            let written = match &self.large {
                None => stream
                    .as_mut()
                    .poll_write(context, &self.buffer[self.sent..]),
                Some((place, piece)) => {
                    let (before, after) = self.buffer.split_at(*place);
                    let mut pieces = &mut [before, piece, after].map(IoSlice::new)[..];
                    IoSlice::advance_slices(&mut pieces, self.sent);
                    stream.as_mut().poll_write_vectored(context, pieces)
                }
            };
            match ready!(written)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.sent += count,
            }
        }
        ready!(stream.poll_flush(context))?;
        (self.large, self.sent) = (None, 0);
        self.buffer.clear();
        if self.buffer.capacity() > KEPT_BYTES_MAX {
            self.buffer = Vec::with_capacity(KEPT_BYTES_MAX / 2);
        }
        Poll::Ready(Ok(()))
    }
}

/// Writes one line of a head. Name and value must be valid.
#[inline]
pub fn write_field(head: &mut Vec<u8>, name: impl AsRef<[u8]>, value: &[u8]) {
    head.extend_from_slice(name.as_ref());
    head.extend_from_slice(b": ");
    head.extend_from_slice(value);
    head.extend_from_slice(b"\r\n");
}

/// Writes the line with the length of the body.
pub fn write_content_length(head: &mut Vec<u8>, length: u64) {
    let mut digits = NumBuffer::new();
    write_field(
        head,
        "content-length",
        length.format_into(&mut digits).as_bytes(),
    );
}

/// Writes the `content-length` of a request. Without a body, only the methods that expect one get it (RFC 9110, section
/// 8.6), because some servers take the header for a body.
pub fn write_request_length(head: &mut Vec<u8>, method: &str, length: u64) {
    if length > 0 || matches!(method, "POST" | "PUT" | "PATCH") {
        write_content_length(head, length);
    }
}
