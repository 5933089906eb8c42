//! Decompresses request bodies by their `Content-Encoding`.

use bytes::Bytes;
use http::HeaderMap;
use http::header::{CONTENT_ENCODING, HeaderValue};
use protocol::event::ContentCoding;

use crate::body::EdgeLimits;
use crate::body::limits::BudgetExhausted;
use crate::error::Error;

/// How the body of a request is compressed.
pub fn coding(fields: &HeaderMap) -> Option<ContentCoding> {
    let values = fields.get_all(CONTENT_ENCODING).iter();
    ContentCoding::read(values.map(HeaderValue::as_bytes))
}

/// Decompresses a body to at most `limits.body_max`. The result counts for `limits.bodies_max`, as if it had been read.
///
/// # Errors
/// 415 for an unknown coding, 400 for a malformed body, 413 for one that is too large, and 503 if `limits.bodies_max` is
/// exhausted.
pub fn decompress(
    coding: &ContentCoding,
    body: &Bytes,
    limits: &EdgeLimits,
) -> Result<Bytes, Error> {
    let bytes_max = usize::try_from(limits.body_max.as_u64()).unwrap_or(usize::MAX);
    let plain = coding.decode(body, bytes_max);
    let plain = plain.map_err(|error| Error::not_decompressed(&error))?;
    let mut reservation = limits.reservation();
    let reserved = reservation.grow_to(plain.len());
    reserved.map_err(|BudgetExhausted| Error::body_budget_exhausted(limits.bodies_max.as_u64()))?;
    Ok(reservation.hold(plain))
}

/// Decompresses the body if it has a `Content-Encoding`.
///
/// # Errors
/// See [`decompress`].
pub fn plain(fields: &HeaderMap, body: Bytes, limits: &EdgeLimits) -> Result<Bytes, Error> {
    match coding(fields) {
        None => Ok(body),
        Some(coding) => decompress(&coding, &body, limits),
    }
}
