//! The `x-hearth-warning` header, which reports a problem with a request without failing it.

use std::fmt::Display;

use axum::extract::Query;
use http::{HeaderMap, HeaderValue, Response, Uri};

use crate::headers::{self, WARNING};

/// The longest warning, in bytes. Longer ones are truncated.
const WARNING_BYTES_MAX: usize = 1_000;

/// The limit for all warnings of a response. By default, nginx responds with 502 if the headers exceed 4 KiB.
const TOTAL_BYTES_MAX: usize = 2_000;

/// The most names that one warning lists.
const NAMES_MAX: usize = 20;

const OMITTED: &str = "more warnings were omitted";

/// Adds one header for each distinct warning, within the size limits. A warning may contain any client input.
pub fn append(fields: &mut HeaderMap, warnings: impl IntoIterator<Item = impl AsRef<str>>) {
    for warning in warnings {
        append_one(fields, warning.as_ref());
    }
}

/// Like [`append`], for a whole response.
pub fn attach<B>(
    mut response: Response<B>,
    warnings: impl IntoIterator<Item = impl AsRef<str>>,
) -> Response<B> {
    append(response.headers_mut(), warnings);
    response
}

/// The warning about unknown fields of a body, if there are any. The names are already quoted.
pub fn unknown_fields(names: impl IntoIterator<Item = impl Display>) -> Option<String> {
    list(names).map(|names| format!("unknown fields were ignored: {names}"))
}

/// The warning about query parameters that a route does not take, if there are any. It leaves out names that start with `_`,
/// which clients add to bypass caches.
pub fn unknown_parameters(ignored: &[(String, String)]) -> Option<String> {
    let names = ignored
        .iter()
        .filter(|(name, _)| !name.starts_with('_'))
        .map(|(name, _)| format!("{:?}", format!("{name:.100}")));
    list(names).map(|names| format!("unknown query parameters were ignored: {names}"))
}

/// The decoded names and values in a query.
pub fn query_parameters(uri: &Uri) -> Vec<(String, String)> {
    Query::try_from_uri(uri).map_or_else(|_| Vec::new(), |Query(pairs)| pairs)
}

fn list(names: impl IntoIterator<Item = impl Display>) -> Option<String> {
    let mut names = names.into_iter().map(|name| name.to_string());
    let mut listed: Vec<_> = names.by_ref().take(NAMES_MAX).collect();
    listed.extend(names.next().map(|_| "...".to_owned()));
    (!listed.is_empty()).then(|| listed.join(", "))
}

fn append_one(fields: &mut HeaderMap, warning: &str) {
    let value = escape(warning);
    let present = fields.get_all(WARNING);
    if present
        .iter()
        .any(|known| *known == value || known == OMITTED)
    {
        return;
    }
    let line_bytes = |line: &HeaderValue| "x-hearth-warning: \r\n".len() + line.len();
    let total_bytes: usize = present.iter().chain([&value]).map(line_bytes).sum();
    if total_bytes <= TOTAL_BYTES_MAX {
        fields.append(WARNING, value);
    } else {
        fields.append(WARNING, HeaderValue::from_static(OMITTED));
    }
}

/// Escapes everything but printable ASCII: clients drop or garble other header values, and print these on terminals.
fn escape(warning: &str) -> HeaderValue {
    let mut text = String::new();
    for character in warning.chars() {
        match character {
            ' '..='~' => text.push(character),
            _ => text.extend(character.escape_default()),
        }
        if text.len() > WARNING_BYTES_MAX {
            text.truncate(WARNING_BYTES_MAX - 3);
            text.push_str("...");
            break;
        }
    }
    headers::text(&text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(warnings: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<String> {
        let mut fields = HeaderMap::new();
        append(&mut fields, warnings);
        let values = fields.get_all(WARNING).iter();
        values
            .map(|value| value.to_str().unwrap().to_owned())
            .collect()
    }

    #[test]
    fn warnings_are_escaped_and_deduplicated() {
        assert_eq!(sent(["é\r\n\x1b", "a", "a"]), [r"\u{e9}\r\n\u{1b}", "a"]);
    }

    #[test]
    fn warnings_are_bounded() {
        assert_eq!(sent(["é".repeat(5_000)])[0].len(), WARNING_BYTES_MAX);
        let many = sent((0..500).map(|number| format!("{number:080}")));
        assert_eq!(many.len(), 21);
        assert_eq!(many[20], OMITTED);
        assert!(unknown_fields(0..500).unwrap().ends_with("19, ..."));
    }
}
