//! Request fields that several formats share.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value};

use super::Request;

/// Headers or parameters, each with its values in order.
pub(super) type MultiMap = BTreeMap<String, Vec<String>>;

/// The headers, with their names as `spell` writes them.
pub(super) fn headers(request: &Request<'_>, spell: fn(&str) -> String) -> MultiMap {
    let mut headers = MultiMap::new();
    for (name, value) in &request.headers {
        let value = String::from_utf8_lossy(value);
        let values = headers.entry(spell(name)).or_default();
        match values.last_mut() {
            // HTTP/2 splits the one header of a browser into a line for each cookie (RFC 9113, section 8.2.3).
            Some(line) if name == "cookie" && request.protocol.starts_with("HTTP/2") => {
                line.extend(["; ", &*value]);
            }
            _ => values.push(value.into_owned()),
        }
    }
    headers
}

/// The last value of each name.
pub(super) fn last_values(all: &MultiMap) -> BTreeMap<&str, &str> {
    all.iter()
        .filter_map(|(name, values)| Some((name.as_str(), values.last()?.as_str())))
        .collect()
}

/// The body, and whether it is base64. It is text if `is_text` accepts its media type and it is uncompressed UTF-8.
pub(super) fn body<'a>(
    request: &'a Request<'_>,
    is_text: fn(&str) -> bool,
) -> (Option<Cow<'a, str>>, bool) {
    if request.body.is_empty() {
        return (None, false);
    }
    let content_type = request.header("content-type").unwrap_or_default();
    let essence = crate::media_type::essence(&content_type).to_ascii_lowercase();
    let mut parameters = content_type
        .split(';')
        .filter_map(|part| part.split_once('='));
    let charset = parameters.find(|(name, _)| name.trim().eq_ignore_ascii_case("charset"));
    let charset = charset.map(|(_, value)| value.trim().trim_matches('"'));
    let is_utf8 = charset.is_none_or(|charset| charset.eq_ignore_ascii_case("utf-8"));
    let is_text = is_utf8 && is_text(&essence) && request.header("content-encoding").is_none();
    match std::str::from_utf8(&request.body) {
        Ok(text) if is_text => (Some(text.into()), false),
        _ => (Some(STANDARD.encode(&request.body).into()), true),
    }
}

/// Whether all formats send bodies of a media type as text.
pub(super) fn is_text(media_type: &str) -> bool {
    media_type.starts_with("text/")
        || matches!(
            media_type,
            "application/json" | "application/javascript" | "application/xml"
        )
}

/// The path of a subscription as API Gateway writes routes: `/users/:id/*rest` is `/users/{id}/{rest+}`.
pub(super) fn route_path(path: &str) -> String {
    let segments = path
        .split('/')
        .map(|segment| match segment.split_at_checked(1) {
            Some((":", name)) => format!("{{{name}}}").into(),
            Some(("*", name)) => format!("{{{name}+}}").into(),
            _ => Cow::Borrowed(segment),
        });
    segments.collect::<Vec<_>>().join("/")
}

/// Returns the host without its port or IPv6 brackets, and its first label.
pub(super) fn domain(host: &str) -> (&str, &str) {
    let name = match host.strip_prefix('[') {
        Some(address) => address.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    };
    (name, name.split('.').next().unwrap_or_default())
}

/// A time in the format of access logs, such as `12/Mar/2020:19:03:58 +0000`.
pub(super) fn common_log_time(since_1970_ms: u64) -> String {
    let millis = i64::try_from(since_1970_ms).unwrap_or(i64::MAX);
    let moment = jiff::Timestamp::from_millisecond(millis).unwrap_or(jiff::Timestamp::MAX);
    moment.strftime("%d/%b/%Y:%H:%M:%S +0000").to_string()
}

/// The claims and scopes of a verified token. API Gateway formats each claim as a string, and a list as `[a b]`.
pub(super) fn jwt(authorization: &Value) -> Option<Map<String, Value>> {
    let claims = authorization.get("claims")?.as_object()?.iter();
    let claims = claims
        .map(|(name, value)| (name.clone(), claim_text(value)))
        .collect();
    Some(Map::from_iter([
        ("claims".to_owned(), claims),
        ("scopes".to_owned(), authorization["scopes"].clone()),
    ]))
}

fn claim_text(claim: &Value) -> String {
    match claim {
        Value::String(text) => text.clone(),
        Value::Array(items) => format!(
            "[{}]",
            items.iter().map(claim_text).collect::<Vec<_>>().join(" ")
        ),
        other => other.to_string(),
    }
}

/// The context and the `principalId` that an authorizer returned.
pub(super) fn authorizer(authorization: &Value) -> Map<String, Value> {
    let context = authorization.get("context").and_then(Value::as_object);
    let mut members = context.cloned().unwrap_or_default();
    if let Some(principal) = authorization.get("principalId") {
        members.insert("principalId".to_owned(), principal.clone());
    }
    members
}
