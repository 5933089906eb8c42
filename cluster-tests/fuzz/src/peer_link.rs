//! The frames of a link between nodes: they do not depend on how the bytes arrive, and a reader buffers at most one.
//!
//! The first byte of an input is the size of the reads, and the rest is what the other node sends.

use bytes::BytesMut;
use cluster::peer::link::{BODY_BYTES_MAX, Frame, FrameError};

use crate::target::{Target, expand, text_seeds};

const HEADER_BYTES: usize = 13;

#[rustfmt::skip]
pub const TARGET: Target = Target {
    check,
    seeds: || text_seeds(SEEDS, "\n"),
    words: &["\x01{8*\0}", "\x04{7*\0}\x01", "\0\0\0\0", "\0\x01\0\0", "\0\x01\0\x01"],
};

#[rustfmt::skip]
const SEEDS: &[(bool, &str)] = &[
    (true, "\x01\x03{12*\0}\x04{7*\0}\x01\0\0\0\x05hello\x08{12*\0}"),
    (true, "\x7f\x01{7*\0}\x01\0\x01\0\0{65536*a}\x02{7*\0}\x01\0\0\0\0"),
    (false, "\x07\x01{7*\0}\x01\0\x01\0\x01{65537*a}"),
    (false, "\x02\x09{12*\0}"),
];

fn check(input: &[u8]) -> bool {
    let Some((read_len, bytes)) = input.split_first() else {
        return false;
    };
    let bytes = expand(bytes);
    let whole = read(&bytes, usize::MAX);
    assert_eq!(read(&bytes, usize::from(*read_len) + 1), whole);
    let (frames, error) = whole;
    let mut written = BytesMut::new();
    for frame in &frames {
        Frame::write(&mut written, frame.kind, frame.call, &[&frame.body]);
    }
    assert!(
        bytes.starts_with(&written),
        "a frame differs from its bytes"
    );
    error.is_none() && !frames.is_empty()
}

fn read(bytes: &[u8], read_len: usize) -> (Vec<Frame>, Option<FrameError>) {
    let mut input = BytesMut::new();
    let mut frames = Vec::new();
    for piece in bytes.chunks(read_len) {
        input.extend_from_slice(piece);
        loop {
            match Frame::take(&mut input) {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(error) => return (frames, Some(error)),
            }
        }
        assert!(input.len() < HEADER_BYTES + BODY_BYTES_MAX);
    }
    (frames, None)
}
