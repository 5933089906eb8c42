//! Validates JSON that Hearth passes on without reading it.
//!
//! `sonic_rs` scans large texts with SIMD instructions. `serde_json` decides whatever that rejects, and words every error.
//! Use only the functions of `sonic_rs` that skip values: the others recurse, and limit the nesting.

use serde::de::IgnoredAny;
use serde_json::value::RawValue;

#[cfg(test)]
mod tests;

/// A shorter text gains too little to pay for the allocation of [`split_member`].
const SIMD_BYTES_MIN: usize = 2048;

/// Returns a JSON text without the white space around it.
///
/// # Errors
/// Fails if the bytes are not exactly one JSON value in UTF-8.
// Inlined, so that the scan of `serde_json` is compiled for speed in the gateway, and not for size in this crate.
#[inline]
pub fn validate(text: &[u8]) -> Result<&[u8], serde_json::Error> {
    if text.len() >= SIMD_BYTES_MIN && passes_simd_scan(text) {
        return Ok(text.trim_ascii());
    }
    serde_json::from_slice::<&RawValue>(text).map(|json| json.get().as_bytes())
}

/// Validates the value of the first member with this name in a large object, so that a slower parser need not scan it.
///
/// Returns the object with `null` in place of the value, which the caller must still parse, and the value. Returns `None` if
/// the text is small, has no such member, or may be invalid.
pub fn split_member<'a>(object: &'a [u8], name: &str) -> Option<(Vec<u8>, &'a [u8])> {
    if object.len() < SIMD_BYTES_MIN || !object.trim_ascii_start().starts_with(b"{") {
        return None;
    }
    let found = sonic_rs::get_from_slice(object, [name]).ok()?;
    let raw = found.as_raw_str();
    let start = raw.as_ptr().addr().checked_sub(object.as_ptr().addr())?;
    let (before, rest) = object.split_at_checked(start)?;
    let (value, after) = rest.split_at_checked(raw.len())?;
    Some(([before, b"null".as_slice(), after].concat(), value))
}

fn passes_simd_scan(text: &[u8]) -> bool {
    sonic_rs::from_slice::<IgnoredAny>(text).is_ok()
}
