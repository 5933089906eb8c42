//! Header names as Go writes them, which functions of Event Gateway expect.

use http::{HeaderName, HeaderValue};

/// The canonical form of a header's name: a capital at the start and after each `-`, such as `X-Request-Id`.
pub(crate) fn canonical(name: &(impl AsRef<str> + ?Sized)) -> String {
    let mut letters = name.as_ref().as_bytes().to_vec();
    protocol::event::capitalize_header(&mut letters);
    String::from_utf8(letters).expect("a header's name is ASCII")
}

/// The canonical form as the value of a header.
pub(crate) fn canonical_value(name: &HeaderName) -> HeaderValue {
    HeaderValue::from_str(&canonical(name)).expect("a header's name is a valid value")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_names_are_capitalized_like_go() {
        for (name, expected) in [
            ("x-request-id", "X-Request-Id"),
            ("etag", "Etag"),
            ("content-md5", "Content-Md5"),
            ("sec-websocket-key", "Sec-Websocket-Key"),
            ("a_b", "A_b"),
            ("x--y", "X--Y"),
            ("1st", "1st"),
        ] {
            assert_eq!(canonical(&HeaderName::from_static(name)), expected);
        }
    }
}
