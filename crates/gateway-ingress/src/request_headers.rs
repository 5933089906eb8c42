//! Selects the headers of a client's request that a function gets.

use std::borrow::Cow;

use gateway_core::client::names_client;
use http::HeaderMap;
use http::header::{self, HeaderName};
use protocol::invocation::{Headers, is_hop_by_hop};

use crate::names;

static FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");

/// Headers by name in lower case.
pub(crate) type JoinedHeaders<'a> = Vec<(&'a str, Cow<'a, str>)>;

/// The headers of [`joined_headers`], by canonical name.
pub(crate) fn event_headers(fields: &HeaderMap) -> Vec<(String, String)> {
    with_canonical_names(joined_headers(fields))
}

pub(crate) fn with_canonical_names(headers: JoinedHeaders<'_>) -> Vec<(String, String)> {
    let headers = headers.into_iter();
    headers
        .map(|(name, text)| (names::canonical(name), text.into_owned()))
        .collect()
}

/// The headers for an event's data. Omits `host` and hop-by-hop headers, and joins repeated ones.
pub(crate) fn joined_headers<'a>(fields: &'a HeaderMap) -> JoinedHeaders<'a> {
    let dropped = connection_options(fields);
    let mut headers = JoinedHeaders::with_capacity(fields.keys_len());
    let mut previous = None;
    // The map yields the values of one name in a row.
    for (name, value) in fields
        .iter()
        .filter(|(name, _)| is_event_header(name, &dropped))
    {
        let text = gateway_core::headers::lossy(value);
        match headers.last_mut().filter(|_| previous == Some(name)) {
            Some((_, joined)) => joined.to_mut().extend([", ", &*text]),
            None => headers.push((name.as_str(), text)),
        }
        previous = Some(name);
    }
    headers
}

/// Whether an event's data includes this header. `dropped` holds the names listed in `Connection`.
pub(crate) fn is_event_header(name: &HeaderName, dropped: &[String]) -> bool {
    *name != header::HOST
        && !is_hop_by_hop(name.as_str())
        && !dropped.iter().any(|option| option == name.as_str())
}

/// The headers that are forwarded with an unchanged request. Its length, media type and trace context are forwarded separately;
/// headers that only the node may set are dropped.
pub(crate) fn passed_headers(fields: &HeaderMap, host: &str) -> Headers {
    let dropped = connection_options(fields);
    let is_passed = |name: &HeaderName| {
        let is_separate = match name.as_str() {
            "content-length" | "expect" | "host" | "traceparent" | "tracestate" => true,
            // A media type that is not ASCII cannot be forwarded as text.
            "content-type" => fields.get(name).is_some_and(|value| value.to_str().is_ok()),
            _ => false,
        };
        !is_separate
            && !is_hop_by_hop(name.as_str())
            && !name.as_str().starts_with("x-hearth-")
            && !name.as_str().starts_with("lambda-runtime-")
            && !dropped.iter().any(|option| option == name.as_str())
    };
    let mut headers = Headers::with_capacity(fields.len() + 2);
    headers.push("host", host);
    if !fields.contains_key(&FORWARDED_HOST) {
        headers.push(FORWARDED_HOST.as_str(), host);
    }
    headers.extend(fields.iter().filter(|(name, _)| is_passed(name)));
    headers
}

/// The headers that a client declared to be for its connection only, except those with which the node identifies the client.
pub(crate) fn connection_options(fields: &HeaderMap) -> Vec<String> {
    let values = fields.get_all(header::CONNECTION).iter();
    let values = values.filter_map(|value| value.to_str().ok());
    values
        .flat_map(|value| value.split(','))
        .map(str::trim)
        // Most clients list only `keep-alive`, which is dropped anyway.
        .filter(|option| !option.eq_ignore_ascii_case("keep-alive"))
        .map(str::to_ascii_lowercase)
        .filter(|option| !names_client(option))
        .collect()
}
