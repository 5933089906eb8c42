//! Reads the value of `Content-Type`. The `mime` crate would allocate on the warm path, and reject values that clients send.

/// The type and subtype without parameters, in the sender's letter case: `text/html` for `text/html; charset=utf-8`.
pub fn essence(content_type: &str) -> &str {
    content_type.split(';').next().unwrap_or_default().trim()
}

/// Whether the sender declared the content as bytes with `charset=binary`, so that it is not text even if it is valid UTF-8.
/// `application/octet-stream` alone does not say this, because it is the default of Lambda's runtimes and many servers.
pub fn is_binary(content_type: &str) -> bool {
    let mut parameters = content_type.split(';').skip(1);
    parameters.any(|parameter| parameter.trim().eq_ignore_ascii_case("charset=binary"))
}
