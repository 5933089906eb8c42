//! The entity tags of compressed responses.
//!
//! A strong tag promises identical bytes, so each coding needs its own. A weak one would never satisfy `If-Match`. So the tag
//! gets a suffix, which the function never sees.

use http::header::{IF_MATCH, IF_NONE_MATCH};
use http::{HeaderMap, HeaderName, HeaderValue};

use super::encoder::Coding;

const CODINGS: [Coding; 2] = [Coding::Gzip, Coding::Zstd];

/// The headers in which a client returns tags. `If` is WebDAV's. `If-Range` is absent on purpose: a part of the compressed
/// response cannot be continued with a part of the original.
static CONDITIONS: [HeaderName; 3] = [IF_MATCH, IF_NONE_MATCH, HeaderName::from_static("if")];

/// Unlike Apache's `-gzip`, this cannot be the suffix of a server behind the node.
fn suffix(coding: Coding) -> &'static str {
    match coding {
        Coding::Gzip => "-hearth-gzip",
        Coding::Zstd => "-hearth-zstd",
    }
}

/// The tag of a response after compression; `None` if it stays the same, because it is weak.
pub(super) fn of_compressed(tag: &HeaderValue, coding: Coding) -> Option<HeaderValue> {
    let tag = tag.as_bytes();
    if tag.starts_with(b"W/") {
        return None;
    }
    // Some servers omit the quotes.
    let (start, quote) = tag.split_at(tag.len() - usize::from(tag.ends_with(b"\"")));
    HeaderValue::from_bytes(&[start, suffix(coding).as_bytes(), quote].concat()).ok()
}

/// The form in which a client has cached the function's tag, if it has a compressed copy.
pub(super) fn as_cached(tag: &HeaderValue, cached: &[HeaderValue]) -> Option<HeaderValue> {
    let is_cached = |tag: &HeaderValue| {
        cached
            .iter()
            .any(|list| find(list.as_bytes(), tag.as_bytes()).is_some())
    };
    CODINGS
        .into_iter()
        .filter_map(|coding| of_compressed(tag, coding))
        .find(is_cached)
}

/// Removes the suffixes from the conditions of a request.
pub(super) fn restore(fields: &mut HeaderMap) {
    for name in &CONDITIONS {
        let http::header::Entry::Occupied(mut values) = fields.entry(name) else {
            continue;
        };
        for value in values.iter_mut() {
            let bytes = CODINGS
                .into_iter()
                .fold(value.as_bytes().to_vec(), |bytes, coding| {
                    without(&bytes, suffix(coding).as_bytes())
                });
            if let Ok(restored) = HeaderValue::from_bytes(&bytes) {
                *value = restored;
            }
        }
    }
}

fn without(mut bytes: &[u8], part: &[u8]) -> Vec<u8> {
    let mut kept = Vec::with_capacity(bytes.len());
    while let Some(start) = find(bytes, part) {
        kept.extend_from_slice(&bytes[..start]);
        bytes = &bytes[start + part.len()..];
    }
    kept.extend_from_slice(bytes);
    kept
}

fn find(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).position(|window| window == part)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// jetty/jetty.project#1416, mdn/content#4343 and rails/rails#19056: the suffix reached the application.
    #[test]
    fn function_gets_its_own_tags_back() {
        for tag in [r#""a""#, "unquoted", r#""a-gzip""#, r#""""#] {
            let own = HeaderValue::from_static(tag);
            for coding in CODINGS {
                let shown = of_compressed(&own, coding).unwrap();
                assert_eq!(
                    as_cached(&own, std::slice::from_ref(&shown)).as_ref(),
                    Some(&shown)
                );
                let list = format!(r#""b", {0}, W/{0}"#, shown.to_str().unwrap());
                let mut fields = HeaderMap::new();
                for name in ["if-match", "if-match", "if-none-match", "if", "if-range"] {
                    fields.append(name, list.parse().unwrap());
                }
                restore(&mut fields);
                assert_eq!(fields.remove("if-range").unwrap(), list);
                let restored = format!(r#""b", {tag}, W/{tag}"#);
                assert_eq!(Vec::from_iter(fields.values()), [&restored; 4]);
            }
        }
    }

    /// jetty/jetty.project#952: any tag with the suffix matched.
    #[test]
    fn other_tags_are_not_cached_copies() {
        let cached = [HeaderValue::from_static(r#""b-hearth-gzip", "a""#)];
        assert_eq!(
            as_cached(&HeaderValue::from_static(r#""a""#), &cached),
            None
        );
    }
}
