//! Redacts end users' credentials from the HTTP requests and responses inside events, payloads, results and logs.

use serde_json::Value;

use super::{HIDDEN, hide, is_secret_reference};

/// The headers that viewers may read. An application could use any other header for credentials.
const SHOWN_HEADERS: [&str; 14] = [
    "accept",
    "accept-encoding",
    "accept-language",
    "content-encoding",
    "content-length",
    "content-type",
    "host",
    "origin",
    "traceparent",
    "user-agent",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-proto",
    "x-request-id",
];

/// The fields with headers, in all event formats.
const HEADER_FIELDS: [&str; 2] = ["headers", "multivalueheaders"];

/// The fields that are hidden whole. `authorization` is also what an authorizer has returned.
const HIDDEN_FIELDS: [&str; 7] = [
    "authorization",
    "cookie",
    "cookies",
    "set-cookie",
    "rawquerystring",
    "querystringparameters",
    "multivaluequerystringparameters",
];

/// Fields that are hidden only next to a given sibling, since unrelated data uses these names too.
const HIDDEN_BESIDE: [(&str, &str); 2] = [("query", "headers"), ("authorizer", "requestId")];

/// The recursion limit for JSON embedded in JSON strings.
pub(super) const EMBEDDINGS_MAX: u8 = 2;

pub(super) fn redact(value: &mut Value) {
    redact_value(value, EMBEDDINGS_MAX);
}

/// Redacts a chunk of a stream, which must contain whole log lines or a whole report.
pub fn redact_lines(piece: &[u8]) -> String {
    let piece = String::from_utf8_lossy(piece);
    let redacted = |line: &str| redact_text(line, EMBEDDINGS_MAX).unwrap_or_else(|| line.into());
    let lines: Vec<_> = piece.split('\n').map(redacted).collect();
    lines.join("\n")
}

fn redact_value(value: &mut Value, embeddings: u8) {
    match value {
        Value::String(text) => {
            if let Some(redacted) = redact_text(text, embeddings) {
                *text = redacted;
            }
        }
        Value::Array(items) => items
            .iter_mut()
            .for_each(|item| redact_value(item, embeddings)),
        Value::Object(fields) => {
            for (name, sibling) in HIDDEN_BESIDE {
                if fields.contains_key(sibling)
                    && let Some(field) = fields.get_mut(name)
                {
                    hide(field);
                }
            }
            for (name, field) in fields {
                if is_among(name, &HIDDEN_FIELDS) {
                    hide(field);
                } else if is_among(name, &HEADER_FIELDS) {
                    hide_headers(field);
                } else {
                    redact_value(field, embeddings);
                }
            }
        }
        _ => {}
    }
}

fn hide_headers(headers: &mut Value) {
    match headers {
        Value::Object(fields) => {
            for (name, field) in fields {
                if !is_among(name, &SHOWN_HEADERS) && !is_secret_reference(field) {
                    hide(field);
                }
            }
        }
        // A list of strings has only names, as in the rules of CORS.
        Value::Array(items) => items
            .iter_mut()
            .filter(|item| !item.is_string())
            .for_each(hide),
        other => hide(other),
    }
}

/// Returns `None` if the text has no field to hide. Text that is not JSON, such as a truncated payload, is cut at the
/// first such field.
pub(super) fn redact_text(text: &str, embeddings: u8) -> Option<String> {
    let mut colons = text.match_indices(':').map(|(at, _)| at);
    let colon = colons.find(|at| ends_with_field(&text[..*at]))?;
    if embeddings > 0
        && let Ok(mut value) = serde_json::from_str(text)
    {
        redact_value(&mut value, embeddings - 1);
        return Some(value.to_string());
    }
    Some(format!("{} {HIDDEN}", &text[..=colon]))
}

fn ends_with_field(text: &str) -> bool {
    let text = text.trim_end_matches(['"', '\'', '\\', ' ']).as_bytes();
    HEADER_FIELDS.iter().chain(&HIDDEN_FIELDS).any(|name| {
        text[text.len().saturating_sub(name.len())..].eq_ignore_ascii_case(name.as_bytes())
    })
}

fn is_among(name: &str, names: &[&str]) -> bool {
    names.iter().any(|known| known.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn redacted(mut value: Value) -> Value {
        redact(&mut value);
        value
    }

    #[test]
    fn credentials_are_hidden_in_every_format_and_embedding() {
        let authorizer = json!({"requestId": "1", "authorizer": {"lambda": {"secret": "s3cret"}}});
        for request in [
            json!({"headers": {"Cookie": "s3cret", "X-Own": "s3cret"}, "query": {"a": ["s3cret"]}}),
            json!({"multiValueHeaders": {"Set-Cookie": ["s3cret"]}, "requestContext": authorizer}),
            json!({"cookies": ["s3cret"], "rawQueryString": "a=s3cret"}),
            json!({"queryStringParameters": {"a": "s3cret"}}),
            json!({"multiValueQueryStringParameters": {"a": ["s3cret"]}}),
            json!({"eventgateway": {"authorization": {"context": {"secret": "s3cret"}}}}),
            json!({"headers": [["x-own", "s3cret"]]}),
        ] {
            let text = request.to_string();
            let nested = (0..4).fold(text.clone(), |text, _| json!([text]).to_string());
            let truncated = &text[..text.len() - 1];
            let printed = text.replace('"', "'");
            let all = json!([request, text, nested, truncated, printed]);
            let lines = redact_lines(format!("{all}\n{all}\n").as_bytes());
            assert!(
                !lines.contains("s3cret") && lines.ends_with("]\n"),
                "{lines}"
            );
            let shown = redacted(all).to_string();
            assert!(!shown.contains("s3cret"), "{shown}");
        }
    }

    #[test]
    fn other_data_stays() {
        let data = json!([
            {"headers": {"Content-Type": "text/plain", "Authorization": {"secret": "name"}}, "body": "é: 1"},
            {"cors": {"headers": ["Authorization"]}, "query": "shoes", "authorizer": "f"},
        ]);
        assert_eq!(redacted(data.clone()), data);
    }
}
