//! gzip and zstd encoders behind one interface. They are reused, because their tables are costly to allocate.

use std::io;

use flate2::{Compress, FlushCompress, Status};
use parking_lot::Mutex;
use zstd::stream::raw::{self, CParameter, InBuffer, Operation, OutBuffer};

/// Level 1 of zlib-rs uses fixed Huffman codes, and so produces much larger output.
const GZIP_LEVEL: u32 = 2;
const GZIP_WINDOW_BITS: u8 = 15;
const ZSTD_LEVEL: i32 = 1;
/// 128 KiB keeps an encoder below 1 MB. Browsers reject windows above 8 MiB (RFC 9659).
const ZSTD_WINDOW_BITS: u32 = 17;

/// The maximum number of unused encoders that are kept for each coding.
const IDLE_MAX: usize = 16;
/// The minimum free space in the output before each call to a library.
const OUTPUT_BYTES_MIN: usize = 4096;

/// The unused encoders of each [`Coding`].
static IDLE: [Mutex<Vec<State>>; 2] = [const { Mutex::new(Vec::new()) }; 2];

/// A content coding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Coding {
    Gzip,
    Zstd,
}

/// What an encoder does after it has consumed its input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flush {
    /// The encoder may hold back output.
    None,
    /// The client can decode all input so far.
    Sync,
    /// The body ends.
    Finish,
}

/// Compresses one body.
pub(super) struct Encoder {
    coding: Coding,
    state: State,
}

enum State {
    Gzip(Compress),
    Zstd(raw::Encoder<'static>),
}

impl Coding {
    /// The value of `Content-Encoding`.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Zstd => "zstd",
        }
    }
}

impl Encoder {
    /// Takes an unused encoder, or creates one.
    pub(super) fn new(coding: Coding) -> io::Result<Self> {
        let idle = IDLE[coding as usize].lock().pop();
        let state = match (idle, coding) {
            (Some(state), _) => state,
            (None, Coding::Gzip) => {
                let level = flate2::Compression::new(GZIP_LEVEL);
                State::Gzip(Compress::new_gzip(level, GZIP_WINDOW_BITS))
            }
            (None, Coding::Zstd) => {
                let mut encoder = raw::Encoder::new(ZSTD_LEVEL)?;
                encoder.set_parameter(CParameter::WindowLog(ZSTD_WINDOW_BITS))?;
                State::Zstd(encoder)
            }
        };
        Ok(Self { coding, state })
    }

    /// Compresses all of `input`, and appends the result to `output`.
    pub(super) fn write(
        &mut self,
        input: &[u8],
        flush: Flush,
        output: &mut Vec<u8>,
    ) -> io::Result<()> {
        output.reserve(input.len() / 4);
        match &mut self.state {
            State::Gzip(encoder) => write_gzip(encoder, input, flush, output),
            State::Zstd(encoder) => write_zstd(encoder, input, flush, output),
        }
    }

    /// Keeps the encoder for another body.
    pub(super) fn recycle(mut self) {
        let is_reset = match &mut self.state {
            State::Gzip(encoder) => {
                encoder.reset();
                true
            }
            State::Zstd(encoder) => encoder.reinit().is_ok(),
        };
        let mut idle = IDLE[self.coding as usize].lock();
        if is_reset && idle.len() < IDLE_MAX {
            idle.push(self.state);
        }
    }
}

fn write_gzip(
    encoder: &mut Compress,
    mut input: &[u8],
    flush: Flush,
    output: &mut Vec<u8>,
) -> io::Result<()> {
    let mode = match flush {
        Flush::None => FlushCompress::None,
        Flush::Sync => FlushCompress::Sync,
        Flush::Finish => FlushCompress::Finish,
    };
    loop {
        output.reserve(OUTPUT_BYTES_MIN);
        let consumed_before = encoder.total_in();
        let status = encoder.compress_vec(input, output, mode)?;
        let consumed = usize::try_from(encoder.total_in() - consumed_before);
        input = &input[consumed.map_err(io::Error::other)?..];
        let is_drained = input.is_empty() && output.len() < output.capacity();
        if status == Status::StreamEnd || (is_drained && flush != Flush::Finish) {
            return Ok(());
        }
    }
}

fn write_zstd(
    encoder: &mut raw::Encoder<'static>,
    input: &[u8],
    flush: Flush,
    output: &mut Vec<u8>,
) -> io::Result<()> {
    let mut input = InBuffer::around(input);
    loop {
        output.reserve(OUTPUT_BYTES_MIN);
        let end = output.len();
        let mut free = OutBuffer::around_pos(&mut *output, end);
        if input.pos() < input.src.len() {
            encoder.run(&mut input, &mut free)?;
            continue;
        }
        let bytes_left = match flush {
            Flush::None => 0,
            Flush::Sync => encoder.flush(&mut free)?,
            Flush::Finish => encoder.finish(&mut free, true)?,
        };
        if bytes_left == 0 {
            return Ok(());
        }
    }
}
