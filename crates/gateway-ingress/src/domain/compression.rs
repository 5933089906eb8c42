//! Compresses the text responses of a domain. This module decides what is compressed and sets the headers, `body`
//! spreads the work over time, and `encoder` wraps the libraries.

use gateway_core::AnswerBody;
use http::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE,
    CONTENT_TYPE, ETAG, IF_NONE_MATCH, VARY,
};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode};
use http_body::Body;

use encoder::Coding;

mod body;
mod encoder;
mod tags;
#[cfg(test)]
mod tests;

/// A smaller body fits into one packet anyway.
const BODY_BYTES_MIN: u64 = 1024;

/// Headers that describe the bytes which the function sent, and so are wrong after compression.
const DIGESTS: [&str; 4] = ["content-digest", "repr-digest", "content-md5", "digest"];

/// The parts of a request that determine how its response is compressed.
pub(super) struct Compression {
    coding: Option<Coding>,
    is_head: bool,
    /// The entity tags of the client's cached copies.
    cached_tags: Vec<HeaderValue>,
}

impl Compression {
    /// Reads a request, and restores the function's own entity tags in its conditions.
    pub(super) fn prepare(parts: &mut Parts) -> Self {
        let fields = &mut parts.headers;
        let cached_tags = fields.get_all(IF_NONE_MATCH).iter().cloned().collect();
        tags::restore(fields);
        Self {
            coding: negotiate(fields).filter(|_| !forbids_transform(fields)),
            is_head: parts.method == Method::HEAD,
            cached_tags,
        }
    }

    /// Compresses a response if it qualifies. Its headers must be in its map, not in `FieldLines`.
    pub(super) async fn apply(self, response: &mut Response<AnswerBody>) {
        if response.status() == StatusCode::NOT_MODIFIED {
            return self.describe_cached_copy(response.headers_mut());
        }
        if !self.qualifies(response) {
            return;
        }
        // Caches need this on the uncompressed variant too.
        add_vary(response.headers_mut());
        let Some(coding) = self.coding else {
            return;
        };
        if self.is_head {
            *response.body_mut() = AnswerBody::full("");
        } else if !body::compress(response.body_mut(), coding).await {
            return;
        }
        let fields = response.headers_mut();
        fields.insert(CONTENT_ENCODING, HeaderValue::from_static(coding.name()));
        fields.remove(CONTENT_LENGTH);
        fields.remove(ACCEPT_RANGES);
        for name in DIGESTS {
            fields.remove(name);
        }
        if let Some(tag) = fields
            .get(ETAG)
            .and_then(|tag| tags::of_compressed(tag, coding))
        {
            fields.insert(ETAG, tag);
        }
    }

    fn qualifies(&self, response: &Response<AnswerBody>) -> bool {
        let fields = response.headers();
        let mut length = response.body().size_hint().exact();
        if self.is_head && length == Some(0) {
            let declared = fields.get(CONTENT_LENGTH);
            length = declared.and_then(|value| value.to_str().ok()?.parse().ok());
        }
        !matches!(response.status().as_u16(), ..200 | 204..=206)
            && length.is_none_or(|length| length >= BODY_BYTES_MIN)
            && fields.get(CONTENT_TYPE).is_some_and(is_text)
            && !fields.contains_key(CONTENT_ENCODING)
            && !fields.contains_key(CONTENT_RANGE)
            && !forbids_transform(fields)
    }

    /// Gives a 304 the `Vary` and `ETag` of the response that it confirms. It rarely has a media type, so only the
    /// client's tag shows whether that response was compressed.
    fn describe_cached_copy(&self, fields: &mut HeaderMap) {
        if forbids_transform(fields) || !fields.get(CONTENT_TYPE).is_none_or(is_text) {
            return;
        }
        add_vary(fields);
        if let Some(tag) = fields
            .get(ETAG)
            .and_then(|tag| tags::as_cached(tag, &self.cached_tags))
        {
            fields.insert(ETAG, tag);
        }
    }
}

/// Chooses the coding with the highest weight in `Accept-Encoding` (RFC 9110, section 12.5.3), and zstd in a tie.
fn negotiate(fields: &HeaderMap) -> Option<Coding> {
    let weight_of = |wanted: &str| {
        list(fields, ACCEPT_ENCODING).find_map(|item| {
            let (name, parameter) = item.split_once(';').unwrap_or((item, "q=1"));
            let is_wanted = name.trim_end().eq_ignore_ascii_case(wanted);
            is_wanted.then(|| weight(parameter).unwrap_or(0.0))
        })
    };
    // Clients that send `*` rarely know zstd, so it must be named.
    let zstd = weight_of("zstd").unwrap_or(0.0);
    let gzip = ["gzip", "x-gzip", "*"].into_iter().find_map(weight_of);
    let gzip = gzip.unwrap_or(0.0);
    let best = zstd.max(gzip);
    if best <= 0.0 || weight_of("identity").is_some_and(|identity| identity > best) {
        return None;
    }
    Some(if zstd >= gzip {
        Coding::Zstd
    } else {
        Coding::Gzip
    })
}

fn weight(parameter: &str) -> Option<f32> {
    let (name, value) = parameter.trim().split_once('=')?;
    let weight = value.parse().ok()?;
    (name.eq_ignore_ascii_case("q") && (0.0..=1.0).contains(&weight)).then_some(weight)
}

/// Whether a media type is text, or compresses as well as text. Event streams are excluded, because proxies and clients tend to buffer compressed ones.
fn is_text(content_type: &HeaderValue) -> bool {
    let value = content_type.to_str().unwrap_or_default();
    let media_type = protocol::media_type::essence(value).to_ascii_lowercase();
    match media_type.split_once('/') {
        Some(("text", subtype)) => subtype != "event-stream",
        Some(
            ("application", "json" | "x-ndjson" | "javascript" | "x-javascript" | "xml" | "wasm")
            | ("font", "ttf" | "otf"),
        ) => true,
        Some((_, subtype)) => subtype.ends_with("+json") || subtype.ends_with("+xml"),
        None => false,
    }
}

fn forbids_transform(fields: &HeaderMap) -> bool {
    list(fields, CACHE_CONTROL).any(|directive| directive.eq_ignore_ascii_case("no-transform"))
}

fn add_vary(fields: &mut HeaderMap) {
    let covers = |name: &str| name == "*" || name.eq_ignore_ascii_case("accept-encoding");
    if !list(fields, VARY).any(covers) {
        fields.append(VARY, HeaderValue::from_static("Accept-Encoding"));
    }
}

/// The items of a header that is a comma-separated list.
fn list(fields: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let values = fields.get_all(name).into_iter();
    values
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .map(str::trim)
}
