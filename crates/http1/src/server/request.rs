//! Parses the head of a request, and finds where its body ends (RFC 9112, sections 6.3 and 9.3).

use std::mem::MaybeUninit;

use bytes::{Buf, Bytes, BytesMut};
use http::header::{CONNECTION, CONTENT_LENGTH, EXPECT, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, StatusCode, Uri, Version};

use super::Incoming;
use crate::answer::{HEADERS_MAX, decimal, ends_head};

/// The longest target that a `Uri` holds.
const TARGET_BYTES_MAX: usize = 65_534;
/// Room for headers that the handler adds.
const ADDED_HEADERS: usize = 5;

const INVALID: StatusCode = StatusCode::BAD_REQUEST;
const TOO_LARGE: StatusCode = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;

/// What a request means for its connection.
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
///
/// # Errors
/// The status that refuses the request.
pub(super) fn take_head(
    buffer: &mut BytesMut,
    seen: &mut usize,
    bytes_max: usize,
    exchange: &mut Exchange,
) -> Result<Option<Request<Incoming>>, StatusCode> {
    // Empty lines may precede a request. They are dropped, since each would look like the end of a head.
    while let Some(rest) = buffer
        .strip_prefix(b"\r\n")
        .or_else(|| buffer.strip_prefix(b"\n"))
    {
        buffer.advance(buffer.len() - rest.len());
        *seen = 0;
    }
    let incomplete = match buffer.len() >= bytes_max {
        true => Err(TOO_LARGE),
        false => Ok(()),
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
        Ok(_) | Err(httparse::Error::TooManyHeaders) => return Err(TOO_LARGE),
        Err(_) => return Err(INVALID),
    };
    // Target and values share one copy of the head.
    let head = Bytes::copy_from_slice(&buffer[..length]);
    let share = |part: &[u8]| match part.is_empty() {
        true => Bytes::new(),
        false => {
            let start = part.as_ptr().addr() - buffer.as_ptr().addr();
            head.slice(start..start + part.len())
        }
    };
    let target = parsed.path.unwrap_or_default().as_bytes();
    if target.len() > TARGET_BYTES_MAX {
        return Err(StatusCode::URI_TOO_LONG);
    }
    let method = parsed.method.unwrap_or_default().as_bytes();
    let mut request = Request::new(Incoming::from(Bytes::new()));
    *request.method_mut() = Method::from_bytes(method).map_err(|_| INVALID)?;
    *request.uri_mut() = Uri::from_maybe_shared(share(target)).map_err(|_| INVALID)?;
    if parsed.version == Some(0) {
        *request.version_mut() = Version::HTTP_10;
    }
    *exchange = read_fields(&mut request, parsed.headers, share).ok_or(INVALID)?;
    buffer.advance(length);
    *seen = 0;
    Ok(Some(request))
}

/// Adds the fields to the request; `None` if one is invalid, or the end of the body is not certain.
fn read_fields(
    request: &mut Request<Incoming>,
    fields: &[httparse::Header<'_>],
    share: impl Fn(&[u8]) -> Bytes,
) -> Option<Exchange> {
    let is_http_10 = request.version() == Version::HTTP_10;
    let is_head = request.method() == Method::HEAD;
    // What follows CONNECT may be meant for a tunnel.
    let mut is_last = request.method() == Method::CONNECT;
    let (mut length, mut last_coding) = (None, None);
    let (mut is_kept, mut expects_continue) = (!is_http_10, false);
    let headers = request.headers_mut();
    *headers = HeaderMap::with_capacity(fields.len() + ADDED_HEADERS);
    for field in fields {
        let name = HeaderName::from_bytes(field.name.as_bytes()).ok()?;
        match name {
            CONTENT_LENGTH => match length.replace(decimal(field.value)?) {
                None => {}
                repeated if repeated == length => continue,
                Some(_) => return None,
            },
            TRANSFER_ENCODING => last_coding = field.value.rsplit(|byte| *byte == b',').next(),
            CONNECTION => {
                is_last |= has_option(field.value, b"close");
                is_kept = is_kept || has_option(field.value, b"keep-alive");
            }
            EXPECT => expects_continue = field.value.eq_ignore_ascii_case(b"100-continue"),
            _ => {}
        }
        headers.append(
            name,
            HeaderValue::from_maybe_shared(share(field.value)).ok()?,
        );
    }
    if let Some(coding) = last_coding {
        if is_http_10 || !coding.trim_ascii().eq_ignore_ascii_case(b"chunked") {
            return None;
        }
        // A proxy may have read the request by its length, and so have let another one through in its body.
        is_last |= headers.remove(CONTENT_LENGTH).is_some();
    }
    Some(Exchange {
        is_http_10,
        is_head,
        is_kept: is_kept && !is_last,
        expects_continue: expects_continue && !is_http_10,
        length: last_coding.is_none().then_some(length.unwrap_or(0)),
    })
}

/// Whether a list of connection options has this one.
pub(super) fn has_option(list: &[u8], option: &[u8]) -> bool {
    let mut options = list.split(|byte| *byte == b',');
    options.any(|listed| listed.trim_ascii().eq_ignore_ascii_case(option))
}
