//! The part of a URL that errors and logs may show.

/// Maximum number of bytes that an error shows of an invalid URL.
const SHOWN_BYTES_MAX: usize = 200;

/// Returns only a URL's scheme, host and port, because its user, path and query may be credentials. Returns a
/// placeholder if there is no host.
pub fn shown_origin(url: &str) -> String {
    match url::Url::parse(url).map(|url| url.origin()) {
        Ok(origin) if origin.is_tuple() => origin.ascii_serialization(),
        _ => "a location without a host".to_owned(),
    }
}

/// Like [`shown_origin`], but keeps an invalid URL recognizable to its author. Everything after the port becomes `…`.
pub fn redact_url(text: &str) -> String {
    let scheme_end = text
        .find("://")
        .filter(|end| !text[..*end].contains(['/', '?', '#', '@']));
    let (scheme, rest) = text.split_at(scheme_end.map_or(0, |end| end + 3));
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    // An unescaped password can contain `/`, `?` or `#`, and would then be mistaken for the host.
    let host = authority
        .rsplit('@')
        .next()
        .filter(|_| !path.contains('@'))
        .unwrap_or_default();
    let shown = format!("{scheme}{host}");
    let end = shown.floor_char_boundary(SHOWN_BYTES_MAX);
    let is_whole = path.is_empty() && end == shown.len();
    format!("{}{}", &shown[..end], if is_whole { "" } else { "…" })
}

/// A message in which each quoted URL is shortened by [`redact_url`].
pub(crate) fn redact_quoted_urls(message: &str) -> String {
    let parts = message.split('"').enumerate().map(|(index, part)| {
        if index % 2 == 1 && part.contains("://") {
            redact_url(part)
        } else {
            part.to_owned()
        }
    });
    parts.collect::<Vec<_>>().join("\"")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_scheme_host_and_port_are_shown() {
        for (url, expected) in [
            ("https://me:key@a.example/key?key#key", "https://a.example"),
            ("http://[::1]:81/key", "http://[::1]:81"),
            ("/key?key", "a location without a host"),
            ("mailto:key@a.example", "a location without a host"),
        ] {
            assert_eq!(shown_origin(url), expected);
        }
    }

    #[test]
    fn refused_url_is_shown_up_to_its_port() {
        for (text, expected) in [
            ("htps://me:key@a.example:81/key", "htps://a.example:81…"),
            ("a.example?key=http://b", "a.example…"),
            ("https://me:key/key@a.example", "https://…"),
            ("a b", "a b"),
        ] {
            assert_eq!(redact_url(text), expected);
        }
        assert_eq!(redact_url(&"é".repeat(101)), "é".repeat(100) + "…");
    }
}
