//! Parses the head of a request, and finds where its body ends (RFC 9112, sections 6.3 and 9.3).

use std::mem::MaybeUninit;

use bytes::{Buf, Bytes, BytesMut};
use http::header::{CONNECTION, CONTENT_LENGTH, EXPECT, HOST, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, Uri, Version};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

use super::Incoming;
use crate::answer::{HEADERS_MAX, decimal, ends_head};

/// The longest target that a `Uri` holds.
const TARGET_BYTES_MAX: usize = 65_534;
/// Characters that clients send unescaped and other servers accept, but `Uri` rejects.
const NOT_IN_URI: &AsciiSet = &CONTROLS.add(b'"').add(b'<').add(b'>').add(b'`');
/// Extra capacity for headers that the handler adds.
const ADDED_HEADERS: usize = 5;

/// Why a request head is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum HeadError {
    #[error("{0}")]
    Syntax(httparse::Error),
    #[error("its {0} is invalid")]
    Invalid(&'static str),
    #[error("its head is too large")]
    TooLarge,
    #[error("its target is too long")]
    TargetTooLong,
    #[error("it has a transfer encoding other than chunked")]
    UnknownCoding,
}

const INVALID_LENGTH: HeadError = HeadError::Invalid("content-length");
const INVALID_CODING: HeadError = HeadError::Invalid("transfer-encoding");

impl HeadError {
    pub(super) fn status(self) -> StatusCode {
        match self {
            Self::Syntax(_) | Self::Invalid(_) => StatusCode::BAD_REQUEST,
            Self::TooLarge => StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            Self::TargetTooLong => StatusCode::URI_TOO_LONG,
            Self::UnknownCoding => StatusCode::NOT_IMPLEMENTED,
        }
    }
}

/// Who sends the requests of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Caller {
    /// A client or a peer.
    Client,
    /// A function's runtime. Its `Host` is not checked, and an empty `Transfer-Encoding` is ignored.
    Runtime,
}

/// The properties of a request that affect its connection.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Exchange {
    pub(super) is_http_10: bool,
    pub(super) is_head: bool,
    /// Whether another request may follow.
    pub(super) is_kept: bool,
    /// Whether the client waits for `100 Continue`.
    pub(super) expects_continue: bool,
    /// The length of the body; `None` if it is chunked.
    pub(super) length: Option<usize>,
}

/// Takes a head from the buffer once all of it is there; the request has no body yet. `seen` counts the bytes that were searched.
pub(super) fn take_head(
    buffer: &mut BytesMut,
    seen: &mut usize,
    bytes_max: usize,
    caller: Caller,
    exchange: &mut Exchange,
) -> Result<Option<Request<Incoming>>, HeadError> {
    // Empty lines may precede a request. They are dropped, since each would look like the end of a head.
    while let Some(rest) = buffer
        .strip_prefix(b"\r\n")
        .or_else(|| buffer.strip_prefix(b"\n"))
    {
        buffer.advance(buffer.len() - rest.len());
        *seen = 0;
    }
    let incomplete = if buffer.len() >= bytes_max {
        Err(HeadError::TooLarge)
    } else {
        Ok(())
    };
    // A head that arrives byte by byte is not parsed for each byte.
    let is_parsable = *seen == 0 || ends_head(&buffer[seen.saturating_sub(3)..]);
    *seen = buffer.len();
    if !is_parsable {
        return incomplete.map(|()| None);
    }
    let mut fields = [const { MaybeUninit::uninit() }; HEADERS_MAX];
    let mut parsed = httparse::Request::new(&mut []);
    let length = match parsed.parse_with_uninit_headers(buffer, &mut fields) {
        Ok(httparse::Status::Complete(length)) if length <= bytes_max => length,
        Ok(httparse::Status::Partial) => return incomplete.map(|()| None),
        Ok(_) | Err(httparse::Error::TooManyHeaders) => return Err(HeadError::TooLarge),
        Err(error) => return Err(HeadError::Syntax(error)),
    };
    // Target and values share one copy of the head.
    let head = Bytes::copy_from_slice(&buffer[..length]);
    let share = |part: &[u8]| {
        if part.is_empty() {
            Bytes::new()
        } else {
            let start = part.as_ptr().addr() - buffer.as_ptr().addr();
            head.slice(start..start + part.len())
        }
    };
    let target = parsed.path.unwrap_or_default().as_bytes();
    if target.len() > TARGET_BYTES_MAX {
        return Err(HeadError::TargetTooLong);
    }
    let method = parsed.method.unwrap_or_default().as_bytes();
    let mut request = Request::new(Incoming::from(Bytes::new()));
    *request.method_mut() = Method::from_bytes(method).map_err(|_| HeadError::Invalid("method"))?;
    let uri = Uri::from_maybe_shared(share(target))
        .or_else(|_| Uri::try_from(percent_encode(target, NOT_IN_URI).to_string()));
    *request.uri_mut() = uri.map_err(|_| HeadError::Invalid("target"))?;
    if parsed.version == Some(0) {
        *request.version_mut() = Version::HTTP_10;
    }
    *exchange = read_fields(&mut request, parsed.headers, caller, share)?;
    buffer.advance(length);
    *seen = 0;
    Ok(Some(request))
}

/// Adds the fields to the request. Fails if one is invalid, or if the host or the end of the body is not certain.
fn read_fields(
    request: &mut Request<Incoming>,
    fields: &[httparse::Header<'_>],
    caller: Caller,
    share: impl Fn(&[u8]) -> Bytes,
) -> Result<Exchange, HeadError> {
    let is_http_10 = request.version() == Version::HTTP_10;
    let is_head = request.method() == Method::HEAD;
    // What follows CONNECT may be meant for a tunnel.
    let mut is_last = request.method() == Method::CONNECT;
    let mut length = None;
    let mut hosts = 0;
    let mut is_chunked = false;
    let mut has_unknown_coding = false;
    let mut is_kept = !is_http_10;
    let mut expects_continue = false;
    let headers = request.headers_mut();
    *headers = HeaderMap::with_capacity(fields.len() + ADDED_HEADERS);
    for field in fields {
        let name = HeaderName::from_bytes(field.name.as_bytes())
            .map_err(|_| HeadError::Syntax(httparse::Error::HeaderName))?;
        match name {
            HOST => hosts += 1,
            CONTENT_LENGTH => match length.replace(decimal(field.value).ok_or(INVALID_LENGTH)?) {
                None => {}
                repeated if repeated == length => continue,
                Some(_) => return Err(INVALID_LENGTH),
            },
            TRANSFER_ENCODING if field.value.is_empty() && caller == Caller::Runtime => {}
            TRANSFER_ENCODING => {
                for coding in field
                    .value
                    .split(|byte| *byte == b',')
                    .map(<[u8]>::trim_ascii)
                {
                    // No coding may follow `chunked`.
                    if is_chunked || is_http_10 || coding.is_empty() {
                        return Err(INVALID_CODING);
                    }
                    is_chunked = coding.eq_ignore_ascii_case(b"chunked");
                    has_unknown_coding |= !is_chunked;
                }
            }
            CONNECTION => {
                is_last |= has_option(field.value, b"close");
                // A list with other characters is invalid, and does not keep the connection.
                is_kept =
                    is_kept || (field.value.is_ascii() && has_option(field.value, b"keep-alive"));
            }
            EXPECT => expects_continue = field.value.eq_ignore_ascii_case(b"100-continue"),
            _ => {}
        }
        let value = HeaderValue::from_maybe_shared(share(field.value));
        headers.append(
            name,
            value.map_err(|_| HeadError::Syntax(httparse::Error::HeaderValue))?,
        );
    }
    // This applies even if the target includes a host (RFC 9112, section 3.2).
    if caller == Caller::Client && (hosts > 1 || (hosts == 0 && !is_http_10)) {
        return Err(HeadError::Invalid("host"));
    }
    if has_unknown_coding {
        return Err(HeadError::UnknownCoding);
    }
    if is_chunked && length.is_some() {
        if caller == Caller::Runtime {
            return Err(INVALID_LENGTH);
        }
        // A proxy may have framed the request by `Content-Length`, which would allow request smuggling.
        headers.remove(CONTENT_LENGTH);
        is_last = true;
    }
    Ok(Exchange {
        is_http_10,
        is_head,
        is_kept: is_kept && !is_last,
        expects_continue: expects_continue && !is_http_10,
        length: (!is_chunked).then_some(length.unwrap_or(0)),
    })
}

/// Whether a list of connection options has this one.
pub(super) fn has_option(list: &[u8], option: &[u8]) -> bool {
    let mut options = list.split(|byte| *byte == b',');
    options.any(|listed| listed.trim_ascii().eq_ignore_ascii_case(option))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn characters_that_a_uri_cannot_hold_are_escaped() {
        let cases: [(&[u8], &str); 3] = [
            (br#"/f?a={"b":1}&c=%20"#, "/f?a={%22b%22:1}&c=%20"),
            (b"/<`>?<>", "/%3C%60%3E?%3C%3E"),
            (b"/\"?a=[|]", "/\"?a=[|]"),
        ];
        for (target, expected) in cases {
            let head = [b"GET ", target, b" HTTP/1.0\r\n\r\n"].concat();
            let buffer = &mut head[..].into();
            let exchange = &mut Exchange::default();
            let request = take_head(buffer, &mut 0, 1024, Caller::Client, exchange);
            assert_eq!(request.unwrap().unwrap().uri(), expected);
        }
    }
}
