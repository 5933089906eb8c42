//! `provider.headers` of a webhook: headers of each call, with values from the record or from secrets.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::{HttpProvider, Invalid};
use crate::id::SecretName;
use crate::invocation::is_hop_by_hop;

/// Maximum number of headers per webhook.
const HEADERS_MAX: usize = 32;

/// Maximum length of a header name.
const NAME_BYTES_MAX: usize = 128;

/// Maximum length of a literal value or prefix. Common servers accept 8 KiB per line.
const TEXT_BYTES_MAX: usize = 4_096;

/// Where the value of a header comes from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
pub enum HeaderSource {
    /// A literal value.
    Text(String),
    /// A secret of the function's space.
    Secret(SecretHeader),
}

/// A header value that is read from a secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SecretHeader {
    /// The secret's name in the function's space.
    pub secret: SecretName,
    /// The text before the secret's value, such as `Bearer` and a space.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
}

impl HttpProvider {
    /// The secrets used in headers, as `(header name, secret)`.
    pub fn secrets(&self) -> impl Iterator<Item = (&str, &SecretName)> {
        let headers = self.headers.iter();
        headers.filter_map(|(name, source)| match source {
            HeaderSource::Text(_) => None,
            HeaderSource::Secret(header) => Some((name.as_str(), &header.secret)),
        })
    }
}

/// Reads and checks the headers that a client sent. No error quotes a value, which may be a credential.
pub(super) fn read_headers(sent: Option<Value>) -> Result<BTreeMap<String, HeaderSource>, Invalid> {
    let refused = |why: String| Err(Invalid(format!("provider.headers {why}")));
    let sent = match sent {
        None => return Ok(BTreeMap::new()),
        Some(Value::Object(sent)) => sent,
        Some(_) => {
            return refused("is not an object, expected header names mapped to values".to_owned());
        }
    };
    if sent.len() > HEADERS_MAX {
        let count = sent.len();
        return refused(format!(
            "has {count} entries, expected at most {HEADERS_MAX}"
        ));
    }
    let mut headers = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for (name, value) in sent {
        let lower = name.to_ascii_lowercase();
        if !is_name(&name) {
            return refused(format!("has {name:?}, expected the name of a header"));
        }
        if is_reserved(&lower) {
            return refused(format!("has {name:?}, which the node itself sets"));
        }
        if !seen.insert(lower) {
            return refused(format!("has {name:?} twice, expected each name once"));
        }
        let source = read_source(&value).map_err(|expected| {
            Invalid(format!(
                "provider.headers.{name} is invalid, expected {expected}"
            ))
        })?;
        headers.insert(name, source);
    }
    Ok(headers)
}

/// Parses one header value. The error describes what was expected.
fn read_source(value: &Value) -> Result<HeaderSource, String> {
    let is_known = |name: &String| matches!(name.as_str(), "secret" | "prefix");
    let has_shape = value.is_string()
        || value
            .as_object()
            .is_some_and(|members| members.keys().all(is_known));
    let source = HeaderSource::deserialize(value).ok().filter(|_| has_shape);
    let Some(source) = source else {
        return Err(
            "a string, or an object with secret (a secret's name) and an optional prefix"
                .to_owned(),
        );
    };
    let text = match &source {
        HeaderSource::Text(text) => text.as_str(),
        HeaderSource::Secret(header) => header.prefix.as_deref().unwrap_or_default(),
    };
    if text.len() > TEXT_BYTES_MAX || !text.bytes().all(|byte| matches!(byte, b' '..=b'~')) {
        return Err(format!(
            "at most {TEXT_BYTES_MAX} printable ASCII characters"
        ));
    }
    Ok(source)
}

fn is_name(name: &str) -> bool {
    let is_part = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_part)
}

/// Whether a header, by its name in lower case, describes the connection, the payload or the invocation.
fn is_reserved(name: &str) -> bool {
    let prefixes = ["content-", "ce-", "x-hearth-"];
    is_hop_by_hop(name)
        || matches!(name, "host" | "expect" | "traceparent" | "tracestate")
        || prefixes.iter().any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Function;

    fn parse(headers: &Value) -> Result<Function, Invalid> {
        let body = json!({"type": "http", "provider": {"url": "http://h/", "headers": headers}});
        Function::parse("default", Some("f"), body.to_string().as_bytes())
    }

    #[test]
    fn headers_have_texts_or_secrets() {
        let headers = json!({"X-A": "${b}", "Authorization": {"secret": "a", "prefix": "Bearer "}});
        let function = parse(&headers).unwrap();
        assert_eq!(json!(function)["provider"]["headers"], headers);
        assert_eq!(Function::deserialize(json!(function)).unwrap(), function);
        assert!(function.has_secret("a") && !function.has_secret("b"));
    }

    #[test]
    fn invalid_header_is_refused_without_its_value() {
        for (headers, expected) in [
            (json!(["hidden"]), "is not an object"),
            (json!({"a b": "hidden"}), "expected the name of a header"),
            (json!({"Host": "hidden"}), "which the node itself sets"),
            (json!({"Content-Length": "1"}), "which the node itself sets"),
            (json!({"A": "hidden", "a": "hidden"}), "twice"),
            (json!({"A": "hidden\r\nB: 1"}), "printable ASCII"),
            (
                json!({"A": {"secret": "a", "prefix": "hidden\n"}}),
                "printable ASCII",
            ),
            (
                json!({"A": {"secret": "a", "suffix": "hidden"}}),
                "expected a string, or an object",
            ),
            (json!({"A": ["hidden"]}), "expected a string, or an object"),
        ] {
            let Invalid(why) = parse(&headers).unwrap_err();
            assert!(why.contains(expected) && !why.contains("hidden"), "{why}");
        }
    }
}
