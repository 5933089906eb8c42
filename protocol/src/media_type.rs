//! Reads the value of `Content-Type`. The `mime` crate would allocate on the warm path, and reject values that clients send.

/// The type and subtype without parameters, in the sender's letter case: `text/html` for `text/html; charset=utf-8`.
pub fn essence(content_type: &str) -> &str {
    content_type.split(';').next().unwrap_or_default().trim()
}
