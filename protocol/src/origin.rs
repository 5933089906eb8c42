//! The part of a URL that errors and logs may show.

/// The most bytes of a refused URL that an error shows.
const SHOWN_BYTES_MAX: usize = 200;

/// The scheme, host and port of a URL: its user, path and query may be credentials. Other texts get a placeholder.
pub fn shown_origin(url: &str) -> String {
    match url::Url::parse(url).map(|url| url.origin()) {
        Ok(origin) if origin.is_tuple() => origin.ascii_serialization(),
        _ => "a location without a host".to_owned(),
    }
}

/// Like [`shown_origin`] for a text that was refused as a URL, so that its writer knows it again. What follows the port is `…`.
pub fn redact_url(text: &str) -> String {
    let scheme_end = text
        .find("://")
        .filter(|end| !text[..*end].contains(['/', '?', '#', '@']));
    let (scheme, rest) = text.split_at(scheme_end.map_or(0, |end| end + 3));
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let host = authority.rsplit('@').next().unwrap_or_default();
    let shown = format!("{scheme}{host}");
    let end = shown.floor_char_boundary(SHOWN_BYTES_MAX);
    let is_whole = path.is_empty() && end == shown.len();
    format!("{}{}", &shown[..end], if is_whole { "" } else { "…" })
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
            ("a b", "a b"),
        ] {
            assert_eq!(redact_url(text), expected);
        }
        assert_eq!(redact_url(&"é".repeat(101)), "é".repeat(100) + "…");
    }
}
