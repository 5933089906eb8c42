//! Body framing and incremental decoding.

use bytes::{Buf, Bytes, BytesMut};
use http::{HeaderName, HeaderValue};

use super::{Error, HEADERS_MAX};

/// Bodies of a known length up to this are buffered even if they may be streamed: they arrive soon, and buffering costs less.
pub const BUFFERED_BYTES_MAX: usize = 64 * 1024;

/// Where a body ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Framing {
    Length(usize),
    Chunked(Chunks),
    UntilClose,
}

/// A chunked body that is being decoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chunks {
    part: Part,
    body: BytesMut,
    /// The trailers, each followed by a line feed.
    trailers: Vec<u8>,
    extension_bytes_left: usize,
    trailer_bytes_left: usize,
}

/// The next part of a chunked body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    Size,
    Data(usize),
    DataEnd,
    /// The number of trailers read so far.
    Trailers(usize),
}

/// A streamed body, or what is left of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemainingBody {
    /// A length counts the bytes that are left.
    framing: Framing,
    /// The most bytes that may follow.
    bytes_max: usize,
    is_ended: bool,
}

/// The longest line with the size of a chunk. Its extensions are ignored.
pub(super) const SIZE_LINE_BYTES_MAX: usize = 1024;
/// Limits for all chunk extensions and for trailers with their line endings, which body size limits do not cover. Both
/// match hyper's.
const EXTENSION_BYTES_MAX: usize = 16 * 1024 - 1;
const TRAILER_BYTES_MAX: usize = 16 * 1024 - 1;
/// The digits of the largest size. Zeros and spaces that pad a size beyond this count as extensions.
const SIZE_DIGITS_MAX: usize = 16;
/// A body up to this size is copied, so that the connection keeps its buffer.
const COPY_BYTES_MAX: usize = 16 * 1024;

impl Framing {
    /// A chunked body from its beginning.
    pub fn chunked() -> Self {
        Self::chunked_with(TRAILER_BYTES_MAX)
    }

    /// Like [`Self::chunked`], with a custom trailer size limit.
    pub(crate) fn chunked_with(trailer_bytes_max: usize) -> Self {
        Self::Chunked(Chunks {
            part: Part::Size,
            body: BytesMut::new(),
            trailers: Vec::new(),
            extension_bytes_left: EXTENSION_BYTES_MAX,
            trailer_bytes_left: trailer_bytes_max,
        })
    }

    /// The value of a trailer, once the body has ended; the case of the name does not matter.
    pub fn trailer(&self, name: &str) -> Option<&str> {
        let Self::Chunked(Chunks { trailers, .. }) = self else {
            return None;
        };
        let lines = trailers.split(|byte| *byte == b'\n');
        let mut fields = lines.filter_map(|line| std::str::from_utf8(line).ok()?.split_once(':'));
        let (_, value) = fields.find(|(field, _)| field.eq_ignore_ascii_case(name))?;
        Some(value.trim())
    }

    /// Takes the body once all of it is there.
    pub fn take_complete_body(
        &mut self,
        buffer: &mut BytesMut,
        bytes_max: usize,
    ) -> Result<Option<Bytes>, Error> {
        match self {
            Self::Length(length) if *length > bytes_max => Err(Error::TooLarge),
            Self::Length(length) if buffer.len() < *length => Ok(None),
            Self::Length(length) => Ok(Some(take_body(buffer, *length))),
            Self::Chunked(chunks) => {
                let is_whole = chunks.decode(buffer, bytes_max)?;
                Ok(is_whole.then(|| chunks.body.split().freeze()))
            }
            Self::UntilClose if buffer.len() > bytes_max => Err(Error::TooLarge),
            Self::UntilClose => Ok(None),
        }
    }

    /// Whether the body is worth streaming.
    pub(super) fn may_stream(&self) -> bool {
        !matches!(self, Self::Length(length) if *length <= BUFFERED_BYTES_MAX)
    }

    /// Reserves buffer capacity for a body of known length.
    pub fn reserve(&self, buffer: &mut BytesMut) {
        if let Self::Length(length) = self {
            buffer.reserve(length.saturating_sub(buffer.len()));
        }
    }
}

impl RemainingBody {
    pub fn new(framing: Framing, bytes_max: usize) -> Self {
        Self {
            framing,
            bytes_max,
            is_ended: false,
        }
    }

    /// How many bytes follow, if the function announced the length.
    pub fn length(&self) -> Option<u64> {
        match self.framing {
            Framing::Length(left) => Some(left as u64),
            Framing::Chunked(_) | Framing::UntilClose => None,
        }
    }

    /// The value of a trailer, once the body has ended.
    pub fn trailer(&self, name: &str) -> Option<&str> {
        self.framing.trailer(name)
    }

    /// Whether the whole body has been consumed.
    pub fn is_ended(&self) -> bool {
        self.is_ended
    }

    /// Takes the bytes of the body that are in the buffer, which may be none.
    pub fn take(&mut self, buffer: &mut BytesMut) -> Result<Bytes, Error> {
        let piece = match &mut self.framing {
            Framing::Length(left) => {
                let piece = take_body(buffer, (*left).min(buffer.len()));
                *left -= piece.len();
                self.is_ended = *left == 0;
                piece
            }
            Framing::Chunked(chunks) => {
                self.is_ended = chunks.decode(buffer, self.bytes_max)?;
                // A split would keep the piece's memory while the stream is idle.
                std::mem::take(&mut chunks.body).freeze()
            }
            Framing::UntilClose => take_body(buffer, buffer.len()),
        };
        let left = self.bytes_max.checked_sub(piece.len());
        self.bytes_max = left.ok_or(Error::TooLarge)?;
        Ok(piece)
    }

    /// Ends the body when the connection is closed; an error if it is incomplete.
    pub fn end(&mut self) -> Result<(), Error> {
        self.is_ended |= self.framing == Framing::UntilClose;
        if self.is_ended {
            Ok(())
        } else {
            Err(Error::Cut)
        }
    }
}

/// Takes `length` bytes from the buffer.
fn take_body(buffer: &mut BytesMut, length: usize) -> Bytes {
    if length > COPY_BYTES_MAX {
        return buffer.split_to(length).freeze();
    }
    let body = Bytes::copy_from_slice(&buffer[..length]);
    buffer.advance(length);
    body
}

impl Chunks {
    /// Decodes the bytes that are in the buffer; true when the body has ended.
    fn decode(&mut self, buffer: &mut BytesMut, bytes_max: usize) -> Result<bool, Error> {
        let malformed = |why: &str| Error::Malformed(why.to_owned());
        loop {
            match &mut self.part {
                Part::Size => {
                    let Some(line) = line(buffer, SIZE_LINE_BYTES_MAX)? else {
                        return Ok(false);
                    };
                    let size = chunk_size(&line)?;
                    let left = self.extension_bytes_left.checked_sub(extension_len(&line));
                    self.extension_bytes_left =
                        left.ok_or_else(|| malformed("the chunk extensions are too long"))?;
                    if size > bytes_max.saturating_sub(self.body.len()) {
                        return Err(Error::TooLarge);
                    }
                    self.part = match size {
                        0 => Part::Trailers(0),
                        size => Part::Data(size),
                    };
                }
                Part::Data(left) => {
                    let count = (*left).min(buffer.len());
                    self.body.extend_from_slice(&buffer[..count]);
                    buffer.advance(count);
                    *left -= count;
                    if *left > 0 {
                        return Ok(false);
                    }
                    self.part = Part::DataEnd;
                }
                Part::DataEnd => match buffer.get(..2) {
                    None => return Ok(false),
                    Some(b"\r\n") => {
                        buffer.advance(2);
                        self.part = Part::Size;
                    }
                    Some(_) => return Err(malformed("a chunk is longer than its size says")),
                },
                Part::Trailers(count) => {
                    let Some(line) = line(buffer, self.trailer_bytes_left)? else {
                        return Ok(false);
                    };
                    if line.is_empty() {
                        return Ok(true);
                    }
                    if !is_field(&line) {
                        let line = String::from_utf8_lossy(&line);
                        return Err(Error::Malformed(format!("a trailer is {line:?}")));
                    }
                    *count += 1;
                    if *count > HEADERS_MAX {
                        return Err(malformed("the body has too many trailers"));
                    }
                    self.trailer_bytes_left -= line.len() + 2;
                    self.trailers.extend_from_slice(&line);
                    self.trailers.push(b'\n');
                }
            }
        }
    }
}

/// Takes a line, without its end, once all of it is there.
fn line(buffer: &mut BytesMut, bytes_max: usize) -> Result<Option<BytesMut>, Error> {
    let line_feed = buffer
        .iter()
        .take(bytes_max)
        .position(|byte| *byte == b'\n');
    let Some(end) = line_feed else {
        if buffer.len() >= bytes_max {
            let why = "a line of the chunked body is too long";
            return Err(Error::Malformed(why.to_owned()));
        }
        return Ok(None);
    };
    let mut line = buffer.split_to(end + 1);
    if !line.ends_with(b"\r\n") {
        let why = "a line of the chunked body does not end with CRLF";
        return Err(Error::Malformed(why.to_owned()));
    }
    line.truncate(end - 1);
    Ok(Some(line))
}

/// Parses the size at the beginning of a line, and ignores extensions.
fn chunk_size(line: &[u8]) -> Result<usize, Error> {
    let digits = line.split(|byte| *byte == b';').next().unwrap_or_default();
    let end = digits
        .iter()
        .rposition(|byte| !matches!(byte, b' ' | b'\t'));
    let digits = &digits[..end.map_or(0, |end| end + 1)];
    let text = std::str::from_utf8(digits).unwrap_or_default();
    // `from_str_radix` would accept a sign too.
    let is_hex = !digits.is_empty() && digits.iter().all(u8::is_ascii_hexdigit);
    // Reject a bare CR, which other parsers treat as a line ending.
    let size = (is_hex && !line.contains(&b'\r')).then(|| usize::from_str_radix(text, 16).ok());
    size.flatten().ok_or_else(|| {
        let line = String::from_utf8_lossy(line);
        Error::Malformed(format!("a chunk has the size {line:?}"))
    })
}

/// The bytes of a size line that count as extensions.
fn extension_len(line: &[u8]) -> usize {
    let mut parts = line.splitn(2, |byte| *byte == b';').map(<[u8]>::len);
    parts.next().unwrap_or(0).saturating_sub(SIZE_DIGITS_MAX) + parts.next().unwrap_or(0)
}

fn is_field(line: &[u8]) -> bool {
    let mut parts = line.splitn(2, |byte| *byte == b':');
    let name = parts.next().unwrap_or_default();
    let value = parts.next();
    HeaderName::from_bytes(name).is_ok()
        && value.is_some_and(|value| HeaderValue::from_bytes(value).is_ok())
}
