//! The part of a URL that errors and logs may show.

/// The scheme, host and port of a URL: its user, path and query may be credentials. Other texts get a placeholder.
pub fn shown_origin(url: &str) -> String {
    match url::Url::parse(url).map(|url| url.origin()) {
        Ok(origin) if origin.is_tuple() => origin.ascii_serialization(),
        _ => "a location without a host".to_owned(),
    }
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
}
