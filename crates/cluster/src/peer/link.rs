//! The wire format of a link: one connection that carries many small calls at once (docs/adr/0006).
//!
//! A frame is `u8 kind | u64 call | u32 body length | body`, big endian. The caller numbers its calls, and the peer
//! answers each with exactly one frame unless the caller cancels it first. An unknown kind ends the link, so a new
//! kind needs a new ALPN name.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use strum::{FromRepr, VariantArray};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};

use super::frame::SMALL_BYTES_MAX;

/// Maximum size of a frame's body. A larger one would delay the calls behind it.
pub const BODY_BYTES_MAX: usize = SMALL_BYTES_MAX;

/// With this many unsent bytes, a side adds no more work to the link.
pub(super) const UNSENT_BYTES_MAX: usize = 1024 * 1024;

/// After this many frames, a link's task lets other tasks run.
pub(super) const FRAMES_PER_POLL_MAX: usize = 256;

const HEADER_BYTES: usize = 13;

/// The size of a read, which fits one TLS record.
const READ_BYTES: usize = 16 * 1024;

/// A larger write buffer is freed once it is empty, so that a burst leaves no memory behind.
const KEPT_BYTES_MAX: usize = 64 * 1024;

/// The number of a call on its link.
pub type CallId = u64;

/// What a frame means.
#[derive(Debug, Clone, Copy, PartialEq, Eq, FromRepr, VariantArray)]
#[repr(u8)]
pub enum Kind {
    /// From the caller: an invocation. The body is the message of `protocol::peer`.
    Call = 1,
    /// From the caller: it no longer waits for the call, or for its held reply.
    Cancel = 2,
    /// The peer's first frame: it accepts calls.
    Ready = 3,
    /// The handler ran. The body is its reply.
    Reply = 4,
    /// The handler ran, but its reply is too large for a frame. The body is the ticket for collecting it over HTTP.
    Held = 5,
    /// The handler was not called. The caller repeats the call over HTTP, where a refusal states its reason.
    Declined = 6,
    /// The handler panicked.
    Lost = 7,
    /// The peer is draining. It still answers the calls that it has received.
    Closing = 8,
}

/// One message on a link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// What it means.
    pub kind: Kind,
    /// The call that it concerns, or 0 if it concerns the link.
    pub call: CallId,
    /// At most [`BODY_BYTES_MAX`] bytes.
    pub body: Bytes,
}

/// Why the bytes on a link are invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// No frame has this kind.
    #[error("a frame has the unknown kind {0}")]
    UnknownKind(u8),
    /// The body is longer than [`BODY_BYTES_MAX`].
    #[error("a frame has {0} bytes, expected at most {BODY_BYTES_MAX}")]
    TooLarge(usize),
    /// The frame is valid, but the other side must not send it now.
    #[error("a frame of kind {0:?} was not expected")]
    Unexpected(Kind),
}

impl From<FrameError> for io::Error {
    fn from(error: FrameError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

impl Frame {
    /// Appends a frame whose body consists of `pieces`.
    ///
    /// # Panics
    /// If the pieces exceed [`BODY_BYTES_MAX`].
    pub fn write(output: &mut BytesMut, kind: Kind, call: CallId, pieces: &[&[u8]]) {
        let length: usize = pieces.iter().map(|piece| piece.len()).sum();
        let length = u32::try_from(length)
            .ok()
            .filter(|_| length <= BODY_BYTES_MAX);
        output.put_u8(kind as u8);
        output.put_u64(call);
        output.put_u32(length.expect("senders check the size of a body"));
        for piece in pieces {
            output.put_slice(piece);
        }
    }

    /// Removes the first frame from `input`, if it is complete.
    ///
    /// # Errors
    /// If the frame's header is invalid.
    pub fn take(input: &mut BytesMut) -> Result<Option<Self>, FrameError> {
        let Some(mut header) = input.get(..HEADER_BYTES) else {
            return Ok(None);
        };
        let number = header.get_u8();
        let kind = Kind::from_repr(number).ok_or(FrameError::UnknownKind(number))?;
        let call = header.get_u64();
        let length = header.get_u32() as usize;
        if length > BODY_BYTES_MAX {
            return Err(FrameError::TooLarge(length));
        }
        let Some(body) = input.get(HEADER_BYTES..HEADER_BYTES + length) else {
            return Ok(None);
        };
        // A slice of the buffer would keep all of it alive for as long as a slow call runs.
        let body = Bytes::copy_from_slice(body);
        input.advance(HEADER_BYTES + length);
        Ok(Some(Self { kind, call, body }))
    }
}

/// One end of a link, with its buffers.
#[derive(Debug)]
pub(super) struct Wire<S> {
    stream: S,
    input: BytesMut,
    /// The frames that are not written yet.
    pub(super) output: BytesMut,
    has_yielded: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Wire<S> {
    pub(super) fn new(stream: S) -> Self {
        Self {
            stream,
            input: BytesMut::new(),
            output: BytesMut::new(),
            has_yielded: false,
        }
    }

    /// Reads the next frame; `None` if the other side has closed the link.
    pub(super) fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Frame>>> {
        loop {
            if let Some(frame) = Frame::take(&mut self.input)? {
                return Poll::Ready(Ok(Some(frame)));
            }
            self.input.reserve(READ_BYTES);
            match ready!(pin!(self.stream.read_buf(&mut self.input)).poll(cx)) {
                Ok(1..) => {}
                // Neither side closes its TLS session, since frames have a length.
                Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => {
                    return Poll::Ready(Err(error));
                }
                Ok(0) | Err(_) => return Poll::Ready(Ok(None)),
            }
        }
    }

    /// Moves the task to the end of the run queue once, so that the tasks that are ready can add their frames to the
    /// next write. It never waits for a timer or for I/O.
    pub(super) fn poll_join_batch(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.has_yielded = !self.has_yielded;
        if self.has_yielded {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// Writes all of the output.
    pub(super) fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut stream = Pin::new(&mut self.stream);
        while !self.output.is_empty() {
            self.has_yielded = false;
            match ready!(stream.as_mut().poll_write(cx, &self.output))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.output.advance(count),
            }
        }
        if self.output.try_reclaim(KEPT_BYTES_MAX) {
            self.output = BytesMut::new();
        }
        stream.poll_flush(cx)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn frames() -> impl Strategy<Value = Vec<Frame>> {
        let frame = (
            proptest::sample::select(Kind::VARIANTS),
            any::<u64>(),
            any::<Vec<u8>>(),
        );
        let frame = frame.prop_map(|(kind, call, body)| Frame {
            kind,
            call,
            body: body.into(),
        });
        proptest::collection::vec(frame, 0..8)
    }

    proptest! {
        #[test]
        fn frames_survive_any_split_of_the_bytes(frames in frames(), piece_len in 1..200_usize) {
            let mut bytes = BytesMut::new();
            for frame in &frames {
                Frame::write(&mut bytes, frame.kind, frame.call, &[&frame.body]);
            }
            let mut input = BytesMut::new();
            let mut read = Vec::new();
            for piece in bytes.chunks(piece_len) {
                input.extend_from_slice(piece);
                read.extend(std::iter::from_fn(|| Frame::take(&mut input).unwrap()));
            }
            prop_assert_eq!(read, frames);
            prop_assert!(input.is_empty());
        }
    }

    #[test]
    fn invalid_header_is_rejected_before_its_body_arrives() {
        let take = |kind: u8, length: u32| {
            let header = [&[kind][..], &[0; 8], &length.to_be_bytes()].concat();
            Frame::take(&mut BytesMut::from(&header[..]))
        };
        assert_eq!(take(1, 65_536), Ok(None));
        assert_eq!(take(1, 65_537), Err(FrameError::TooLarge(65_537)));
        assert_eq!(take(9, 1), Err(FrameError::UnknownKind(9)));
    }
}
