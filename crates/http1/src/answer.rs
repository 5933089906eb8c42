//! An incremental HTTP/1.1 response parser. It does no I/O, so tests can split the input at any point.
//!
//! Function output is untrusted: heads, lines and bodies have size limits, and invalid HTTP is an error.

use std::mem::MaybeUninit;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use protocol::invocation::{Headers, is_hop_by_hop};

mod body;

pub use self::body::{BUFFERED_BYTES_MAX, Framing, RemainingBody};

/// A response with a buffered or streamed body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    pub status: u16,
    pub content_type: Option<String>,
    /// The remaining headers, if requested, excluding hop-by-hop headers.
    pub headers: Headers,
    pub body: Bytes,
    /// The body, if it is streamed.
    pub rest: Option<Box<RemainingBody>>,
    /// Whether the server allows the connection to be reused.
    pub is_kept: bool,
    /// The server's keep-alive timeout.
    pub kept_for: Option<Duration>,
    /// Redirect and retry headers, boxed because they are rare.
    pub retry_hints: Option<Box<RetryHints>>,
}

/// Where or when to retry, as the headers say.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RetryHints {
    /// The `Location` header of a redirect.
    pub location: Option<String>,
    /// `retry-after`.
    pub retry_after: Option<String>,
}

/// Why a response could not be parsed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The response is not valid HTTP/1.1.
    #[error("{0}")]
    Malformed(String),
    /// The body exceeds the size limit.
    #[error("the body is too large")]
    TooLarge,
    /// The response is truncated.
    #[error("connection closed early")]
    Cut,
}

/// Options for parsing a response.
#[derive(Debug, Clone, Copy, Default)]
pub struct AnswerOptions {
    /// Maximum size of a buffered body.
    pub body_bytes_max: usize,
    /// Maximum size of a streamed body, or `None` to disable streaming.
    pub stream_bytes_max: Option<usize>,
    /// Whether to fill [`Answer::headers`].
    pub has_headers: bool,
    /// Whether the request was `HEAD`, whose response describes a body without sending it.
    pub is_of_head: bool,
}

impl AnswerOptions {
    /// Returns the body size limit that applies.
    pub fn bytes_max(&self) -> usize {
        self.stream_bytes_max.unwrap_or(self.body_bytes_max)
    }
}

/// The parser state for one response.
#[derive(Debug)]
pub struct Parser {
    options: AnswerOptions,
    state: State,
    /// Whether the 1xx responses so far left the connection reusable.
    is_kept: bool,
    allows_upgrade: bool,
    is_stoppable: bool,
}

#[derive(Debug)]
enum State {
    /// Bytes that were searched and do not contain the end of the head.
    Head {
        seen: usize,
    },
    Body(Head, Framing),
}

/// The relevant parts of a head.
#[derive(Debug)]
pub struct Head {
    pub status: u16,
    content_type: Option<String>,
    headers: Headers,
    /// Whether the server allows the connection to be reused.
    pub is_kept: bool,
    is_stoppable: bool,
    kept_for: Option<Duration>,
    retry_hints: Option<Box<RetryHints>>,
}

/// The largest head.
const HEAD_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of a request's headers, and of trailers.
pub(crate) const HEADERS_MAX: usize = 100;
/// A response can have more, for example one for each cookie or preloaded file.
const RESPONSE_HEADERS_MAX: usize = 256;

impl Parser {
    pub fn new(options: AnswerOptions) -> Self {
        Self {
            options,
            state: State::Head { seen: 0 },
            is_kept: true,
            allows_upgrade: false,
            is_stoppable: false,
        }
    }

    /// Whether the server has declared in an interim response that it understands the stop signal for this request.
    pub fn is_stoppable(&self) -> bool {
        self.is_stoppable
    }

    /// Treats status 101 as a final response whose body is the rest of the stream.
    pub fn allow_upgrade(&mut self) {
        self.allows_upgrade = true;
    }

    /// Consumes response bytes from the buffer. Returns the response once it is complete, or once the head of a
    /// streamed response has arrived. Any bytes after a complete response stay in the buffer.
    pub fn take(&mut self, buffer: &mut BytesMut) -> Result<Option<Answer>, Error> {
        while let State::Head { seen } = &mut self.state {
            match parse_head(buffer, seen, self.options, self.allows_upgrade)? {
                None => return Ok(None),
                // An interim answer like `100 Continue`, which the final one follows.
                Some((head, _)) if matches!(head.status, 100 | 102..200) => {
                    self.is_kept &= head.is_kept;
                    self.is_stoppable |= head.is_stoppable;
                    *seen = 0;
                }
                Some((mut head, framing)) => {
                    head.is_kept &= self.is_kept;
                    self.state = State::Body(head, framing);
                }
            }
        }
        let State::Body(head, framing) = &mut self.state else {
            return Ok(None);
        };
        let bytes_max = self.options.bytes_max();
        if let Some(body) = framing.take_complete_body(buffer, bytes_max)? {
            return Ok(Some(head.answer(body)));
        }
        if self.options.stream_bytes_max.is_none() || !framing.may_stream() {
            framing.reserve(buffer);
            return Ok(None);
        }
        let rest = std::mem::replace(framing, Framing::UntilClose);
        Ok(Some(Answer {
            rest: Some(Box::new(RemainingBody::new(rest, bytes_max))),
            ..head.answer(Bytes::new())
        }))
    }

    /// Handles EOF. Call this after `take` has seen all bytes without returning a response.
    pub fn end(&mut self, buffer: &mut BytesMut) -> Result<Answer, Error> {
        match &mut self.state {
            State::Body(head, Framing::UntilClose) => {
                let body = buffer.split().freeze();
                Ok(head.answer(body))
            }
            State::Head { .. } | State::Body(..) => Err(Error::Cut),
        }
    }
}

impl Head {
    fn answer(&mut self, body: Bytes) -> Answer {
        Answer {
            status: self.status,
            content_type: self.content_type.take(),
            headers: std::mem::take(&mut self.headers),
            body,
            rest: None,
            is_kept: self.is_kept,
            kept_for: self.kept_for,
            retry_hints: self.retry_hints.take(),
        }
    }
}

impl RetryHints {
    fn read(retry_hints: &mut Option<Box<Self>>, field: &httparse::Header<'_>) {
        let is = |name: &str| field.name.eq_ignore_ascii_case(name);
        let is_location = is("location");
        let is_pause = is("retry-after");
        if !is_location && !is_pause {
            return;
        }
        let retry_hints = retry_hints.get_or_insert_default();
        let hint = if is_location {
            &mut retry_hints.location
        } else {
            &mut retry_hints.retry_after
        };
        let text = std::str::from_utf8(field.value).ok();
        *hint = hint.take().or_else(|| text.map(str::to_owned));
    }
}

/// Takes a head from the buffer once all of it is there. `seen` counts the bytes that were searched.
pub fn take_head(
    buffer: &mut BytesMut,
    seen: &mut usize,
    options: AnswerOptions,
) -> Result<Option<(Head, Framing)>, Error> {
    parse_head(buffer, seen, options, false)
}

fn parse_head(
    buffer: &mut BytesMut,
    seen: &mut usize,
    options: AnswerOptions,
    allows_upgrade: bool,
) -> Result<Option<(Head, Framing)>, Error> {
    // Parsed at the first bytes, to detect invalid HTTP early, and then only once its end is there, so that a head that arrives
    // byte by byte is not parsed for each byte.
    let from = seen.saturating_sub(3);
    let is_parsable = *seen == 0 || ends_head(&buffer[from..]);
    *seen = buffer.len();
    if buffer.is_empty() || !is_parsable {
        return check_head_size(buffer.len()).map(|()| None);
    }
    let mut fields = [const { MaybeUninit::uninit() }; RESPONSE_HEADERS_MAX];
    let mut response = httparse::Response::new(&mut []);
    let parsed = httparse::ParserConfig::default().parse_response_with_uninit_headers(
        &mut response,
        buffer,
        &mut fields,
    );
    let length = match parsed {
        Ok(httparse::Status::Complete(length)) => length,
        Ok(httparse::Status::Partial) => return check_head_size(buffer.len()).map(|()| None),
        Err(error) => return Err(Error::Malformed(error.to_string())),
    };
    check_head_size(length)?;
    let read = read_head(&response, options, allows_upgrade)?;
    buffer.advance(length);
    Ok(Some(read))
}

pub(crate) fn ends_head(bytes: &[u8]) -> bool {
    bytes.windows(2).any(|pair| pair == b"\n\n")
        || bytes.windows(4).any(|four| four == b"\r\n\r\n")
        || bytes.windows(3).any(|three| three == b"\n\r\n")
}

fn check_head_size(len: usize) -> Result<(), Error> {
    if len > HEAD_BYTES_MAX {
        let why = format!("the head has more than {HEAD_BYTES_MAX} bytes");
        return Err(Error::Malformed(why));
    }
    Ok(())
}

fn read_head(
    response: &httparse::Response<'_, '_>,
    options: AnswerOptions,
    allows_upgrade: bool,
) -> Result<(Head, Framing), Error> {
    let is_http_11 = response.version == Some(1);
    let mut head = Head {
        status: response.code.unwrap_or(0),
        content_type: None,
        headers: Headers::default(),
        is_kept: is_http_11,
        is_stoppable: false,
        kept_for: None,
        retry_hints: None,
    };
    let mut length = None;
    let mut is_chunked = false;
    let mut is_closed = false;
    for field in &*response.headers {
        let is = |name: &str| field.name.eq_ignore_ascii_case(name);
        if is("content-length") {
            length = Some(content_length(field.value, length)?);
        } else if is("content-type") {
            // Of several, the last one counts, as in browsers.
            head.content_type = std::str::from_utf8(field.value).ok().map(str::to_owned);
        } else if is("transfer-encoding") {
            if is_chunked || !field.value.eq_ignore_ascii_case(b"chunked") || !is_http_11 {
                let why = "it has a transfer encoding other than chunked";
                return Err(Error::Malformed(why.to_owned()));
            }
            is_chunked = true;
        } else if is("connection") {
            for option in field.value.split(|byte| *byte == b',') {
                match option.trim_ascii() {
                    close if close.eq_ignore_ascii_case(b"close") => is_closed = true,
                    keep if keep.eq_ignore_ascii_case(b"keep-alive") => head.is_kept = true,
                    _ => {}
                }
            }
        } else if is("keep-alive") {
            head.kept_for = keep_alive(field.value);
        } else if head.status == 102 {
            head.is_stoppable |= is("x-hearth-stoppable") && field.value == b"true";
        } else if head.status >= 300 {
            RetryHints::read(&mut head.retry_hints, field);
        }
    }
    if options.has_headers {
        head.headers = forwarded_headers(response.headers, options, head.content_type.is_some());
    }
    head.is_kept &= !is_closed;
    if allows_upgrade && head.status == 101 {
        head.is_kept = false;
        return Ok((head, Framing::UntilClose));
    }
    let framing = framing(&mut head, is_chunked, length, options)?;
    Ok((head, framing))
}

/// Where the body ends: see RFC 9112, section 6.3.
fn framing(
    head: &mut Head,
    is_chunked: bool,
    length: Option<usize>,
    options: AnswerOptions,
) -> Result<Framing, Error> {
    if head.status < 100 {
        return Err(Error::Malformed(format!("its status is {}", head.status)));
    }
    if head.status == 101 {
        let why = "it switches to another protocol";
        return Err(Error::Malformed(why.to_owned()));
    }
    let is_final = head.status >= 200;
    if !is_final || options.is_of_head || has_no_body(head.status) {
        // A server that announces a body may send it all the same, and it would be read as the next answer.
        head.is_kept &= !is_chunked && length.unwrap_or(0) == 0;
        return Ok(Framing::Length(0));
    }
    Ok(match (is_chunked, length) {
        (true, length) => {
            // A response with both `Content-Length` and `Transfer-Encoding` could smuggle a second one.
            head.is_kept &= length.is_none();
            Framing::chunked()
        }
        (false, Some(length)) => Framing::Length(length),
        (false, None) => {
            head.is_kept = false;
            Framing::UntilClose
        }
    })
}

/// Whether responses with this status never have a body.
pub fn has_no_body(status: u16) -> bool {
    matches!(status, 204 | 304)
}

/// Returns the headers, except hop-by-hop headers and those parsed into separate fields.
/// A media type that is not UTF-8 was not parsed, and stays among them.
fn forwarded_headers(
    fields: &[httparse::Header<'_>],
    options: AnswerOptions,
    has_content_type: bool,
) -> Headers {
    // The other side declares in `connection` which headers are for this connection only.
    let is_connection =
        |field: &&httparse::Header<'_>| field.name.eq_ignore_ascii_case("connection");
    let lists = fields.iter().filter(is_connection);
    let listed = lists.flat_map(|field| field.value.split(|byte| *byte == b','));
    let listed = listed.map(<[u8]>::trim_ascii);
    // Most servers list only `keep-alive`, which is dropped anyway.
    let listed = listed.filter(|name| !name.eq_ignore_ascii_case(b"keep-alive"));
    let listed: Vec<_> = listed.collect();
    let is_listed = |name: &str| {
        let mut all = listed.iter();
        all.any(|other| other.eq_ignore_ascii_case(name.as_bytes()))
    };
    let mut headers = Headers::with_capacity(fields.len());
    let mut name = String::with_capacity(32);
    for field in fields {
        field.name.clone_into(&mut name);
        name.make_ascii_lowercase();
        // Keep `Content-Length` for `HEAD`, where it cannot be derived from the body.
        let is_parsed = match name.as_str() {
            "content-length" => !options.is_of_head,
            "content-type" => has_content_type,
            _ => false,
        };
        if !is_parsed && !is_hop_by_hop(&name) && !is_listed(&name) {
            headers.push(&name, field.value);
        }
    }
    headers
}

/// Parses the length in a field. All such fields must have the same one.
fn content_length(value: &[u8], known: Option<usize>) -> Result<usize, Error> {
    let malformed = || {
        let value = String::from_utf8_lossy(value);
        Error::Malformed(format!("content-length is {value:?}"))
    };
    let mut known = known;
    for part in value.split(|byte| *byte == b',') {
        let length = decimal(part.trim_ascii()).ok_or_else(malformed)?;
        if *known.get_or_insert(length) != length {
            return Err(malformed());
        }
    }
    known.ok_or_else(malformed)
}

/// Parses digits, without a sign or spaces.
pub(crate) fn decimal(digits: &[u8]) -> Option<usize> {
    digits.first()?;
    digits.iter().try_fold(0_usize, |number, digit| {
        let digit = char::from(*digit).to_digit(10)?;
        number.checked_mul(10)?.checked_add(digit as usize)
    })
}

/// The N of `timeout=N`.
fn keep_alive(value: &[u8]) -> Option<Duration> {
    let text = std::str::from_utf8(value).ok()?;
    let mut parts = text.split(',').map(str::trim);
    let seconds = parts.find_map(|part| part.strip_prefix("timeout="))?;
    seconds
        .parse::<u32>()
        .ok()
        .map(|seconds| Duration::from_secs(seconds.into()))
}

#[cfg(test)]
mod tests;
