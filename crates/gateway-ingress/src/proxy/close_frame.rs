//! Tells a WebSocket client that its server is going away. See RFC 6455, sections 5.2 and 7.4.1.

use bytes::Bytes;
use futures_util::{TryStreamExt, stream};
use protocol::Failure;
use protocol::invocation::BodyStream;

const CLOSE_OPCODE: u8 = 8;
/// A close frame with the code 1001.
const GOING_AWAY: &[u8] = &[0x88, 2, 0x03, 0xe9];

/// Tracks the boundaries of a server's frames, which are unmasked.
#[derive(Default)]
struct Frames {
    /// The bytes of an incomplete header.
    header: Vec<u8>,
    payload_bytes_left: u64,
    has_close_frame: bool,
}

/// Appends a close frame if the function's stream stops at a frame boundary without having sent one.
pub(super) fn end_with_close_frame(body: BodyStream) -> BodyStream {
    let deadline = body.deadline();
    let pieces = stream::try_unfold(Some((body, Frames::default())), |state| async move {
        let Some((mut body, mut frames)) = state else {
            return Ok::<_, Failure>(None);
        };
        let Some(piece) = body.try_next().await? else {
            let last = (Bytes::from_static(GOING_AWAY), None);
            return Ok(frames.may_close().then_some(last));
        };
        frames.advance(&piece);
        Ok(Some((piece, Some((body, frames)))))
    });
    BodyStream::new(None, deadline, pieces)
}

impl Frames {
    fn advance(&mut self, mut bytes: &[u8]) {
        loop {
            let left = usize::try_from(self.payload_bytes_left).unwrap_or(usize::MAX);
            let skipped = left.min(bytes.len());
            self.payload_bytes_left -= skipped as u64;
            let Some((byte, rest)) = bytes[skipped..].split_first() else {
                return;
            };
            bytes = rest;
            self.header.push(*byte);
            if let Some(length) = payload_length(&self.header) {
                self.has_close_frame |= (self.header[0] & 0x0f) == CLOSE_OPCODE;
                self.payload_bytes_left = length;
                self.header.clear();
            }
        }
    }

    fn may_close(&self) -> bool {
        self.header.is_empty() && self.payload_bytes_left == 0 && !self.has_close_frame
    }
}

/// `None` until the header is complete.
fn payload_length(header: &[u8]) -> Option<u64> {
    match header {
        [_, 127, length @ ..] => <[u8; 8]>::try_from(length).ok().map(u64::from_be_bytes),
        [_, 126, high, low] => Some(u64::from(u16::from_be_bytes([*high, *low]))),
        [_, length] if *length != 126 => Some(u64::from(*length)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use protocol::Deadline;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test]
    async fn close_frame_follows_only_whole_frames_without_one() {
        let frame = |header: &[u8], length: usize| {
            let mut frame = header.to_vec();
            frame.resize(header.len() + length, 0x88);
            frame
        };
        for (sent, is_added) in [
            (Vec::new(), true),
            (frame(&[0x89, 0, 0x01, 2], 2), true),
            (frame(&[0x82, 126, 1, 0], 256), true),
            (frame(&[0x82, 127, 0, 0, 0, 0, 0, 1, 0, 0], 65_536), true),
            (frame(&[0x81, 2], 1), false),
            (frame(&[0x82, 126, 0], 0), false),
            (frame(&[0x81, 0, 0x88, 2], 2), false),
        ] {
            for piece_bytes in [1, 3, 100_000] {
                let pieces = sent.chunks(piece_bytes).map(Bytes::copy_from_slice);
                let pieces: Vec<Result<Bytes, Failure>> = pieces.map(Ok).collect();
                let deadline = Deadline::at(Instant::now().into_std());
                let body = BodyStream::new(None, deadline, stream::iter(pieces));
                let received: Vec<Bytes> = end_with_close_frame(body).try_collect().await.unwrap();
                let received: Vec<u8> = received.concat();
                let added = received.strip_prefix(sent.as_slice()).unwrap();
                let expected: &[u8] = if is_added { GOING_AWAY } else { &[] };
                assert_eq!(added, expected, "{} bytes", sent.len());
            }
        }
    }
}
