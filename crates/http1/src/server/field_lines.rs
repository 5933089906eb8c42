//! Pre-serialized response headers.

use http::{HeaderMap, HeaderName, HeaderValue};

use crate::write_field;

/// Headers as the lines that are sent. As an extension of a response, they follow those of its map.
///
/// A map hashes each name, and allocates and frees each value. That is wasted on headers that nothing looks up.
#[derive(Debug, Clone)]
pub struct FieldLines(Vec<u8>);

impl Default for FieldLines {
    fn default() -> Self {
        Self(Vec::with_capacity(320))
    }
}

impl FieldLines {
    /// Adds a header, which must not be a framing header.
    #[inline]
    pub fn push(&mut self, name: &HeaderName, value: &HeaderValue) {
        write_field(&mut self.0, name.as_str(), value.as_bytes());
    }

    /// Adds a header, unless its value has a control character other than a tab.
    #[inline]
    pub fn push_if_valid(&mut self, name: &HeaderName, value: &[u8]) {
        let is_valid = |byte: &u8| matches!(byte, b'\t' | b' '..=0x7e | 0x80..);
        if value.iter().all(is_valid) {
            write_field(&mut self.0, name.as_str(), value);
        }
    }

    /// Adds a header whose value is written in place. The value is not validated, so never pass user input.
    #[inline]
    pub fn push_with(&mut self, name: &HeaderName, write_value: impl FnOnce(&mut Vec<u8>)) {
        self.0.extend_from_slice(name.as_str().as_bytes());
        self.0.extend_from_slice(b": ");
        write_value(&mut self.0);
        self.0.extend_from_slice(b"\r\n");
    }

    /// Returns the header lines, each terminated by CRLF.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Inserts the headers into a map.
    pub fn insert_into(&self, fields: &mut HeaderMap) {
        if self.0.is_empty() {
            return;
        }
        fields.reserve(8);
        for line in self.0.split(|byte| *byte == b'\n') {
            let mut parts = line.splitn(2, |byte| *byte == b':').map(<[u8]>::trim_ascii);
            if let Some(Ok(name)) = parts.next().map(HeaderName::from_bytes)
                && let Some(Ok(value)) = parts.next().map(HeaderValue::from_bytes)
            {
                fields.insert(name, value);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use http::header::{LOCATION, SERVER};

    use super::*;

    #[test]
    fn lines_and_map_have_the_same_headers() {
        let mut lines = FieldLines::default();
        lines.push(&LOCATION, &HeaderValue::from_static("http://a:1"));
        lines.push_with(&SERVER, |value| value.push(b'n'));
        assert_eq!(lines.as_bytes(), b"location: http://a:1\r\nserver: n\r\n");
        let mut fields = HeaderMap::new();
        lines.insert_into(&mut fields);
        assert_eq!(
            format!("{fields:?}"),
            r#"{"location": "http://a:1", "server": "n"}"#
        );
    }
}
