//! The response object of Lambda functions, read as leniently as AWS reads it.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::value::RawValue;

/// A function's HTTP response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// The status.
    pub status: u16,
    /// The headers in the order in which they are sent; names may repeat.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: Bytes,
}

/// An invalid response object. The message names the field and what was expected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("HTTP response object malformed: {0}")]
pub struct MalformedResponse(pub(super) String);

/// The members of a JSON object, each as JSON.
pub(super) type Members<'a> = BTreeMap<String, &'a RawValue>;

/// Maximum number of characters that an error quotes from a value.
const SHOWN_CHARS_MAX: usize = 64;

impl Answer {
    /// Reads a response object: `statusCode`, `headers`, `multiValueHeaders`, `cookies`, `body` and `isBase64Encoded`, each of which may
    /// be absent or null. As AWS does, it accepts numbers and booleans as strings, and a string as the status.
    ///
    /// # Errors
    /// When it is not a JSON object, or a member is invalid.
    pub fn read(json: &[u8]) -> Result<Self, MalformedResponse> {
        let members: Option<Members<'_>> = serde_json::from_slice(json)
            .map_err(|_| MalformedResponse("the response is not a JSON object".to_owned()))?;
        Self::of_members(members.unwrap_or_default())
    }

    /// Reads the members of a response object.
    pub(super) fn of_members(members: Members<'_>) -> Result<Self, MalformedResponse> {
        let members: BTreeMap<_, _> = members
            .into_iter()
            .map(|(name, value)| (name.to_ascii_lowercase(), value))
            .collect();
        let member = |name: &str| members.get(&name.to_ascii_lowercase()).copied();
        let mut headers: Vec<_> = values("cookies", member("cookies"))?
            .into_iter()
            .map(|cookie| ("set-cookie".to_owned(), cookie))
            .collect();
        let multiple = read_headers("multiValueHeaders", member("multiValueHeaders"))?;
        // A header in both members is sent once.
        let single = read_headers("headers", member("headers"))?.into_iter();
        let single: Vec<_> = single
            .filter(|(name, value)| {
                let is_same = |(known, known_value): &(String, String)| {
                    known.eq_ignore_ascii_case(name) && known_value == value
                };
                !multiple.iter().any(is_same)
            })
            .collect();
        headers.extend(multiple);
        headers.extend(single);
        Ok(Self {
            status: status(member("statusCode"))?,
            headers,
            body: body(member("body"), member("isBase64Encoded"))?,
        })
    }

    /// Sets the content type of a non-empty body, unless the function set one.
    pub(super) fn with_default_type(mut self, content_type: &str) -> Self {
        if !self.body.is_empty() && !self.has_header("content-type") {
            let header = ("content-type".to_owned(), content_type.to_owned());
            self.headers.push(header);
        }
        self
    }

    /// Whether the response has a header, ignoring case.
    pub fn has_header(&self, name: &str) -> bool {
        let mut names = self.headers.iter().map(|(known, _)| known);
        names.any(|known| known.eq_ignore_ascii_case(name))
    }
}

/// Parses a response that must be a JSON object.
pub(super) fn read_members(json: &[u8]) -> Result<Members<'_>, MalformedResponse> {
    serde_json::from_slice(json)
        .map_err(|_| MalformedResponse("the response is not a JSON object".to_owned()))
}

fn status(value: Option<&RawValue>) -> Result<u16, MalformedResponse> {
    let wrong = |value: &RawValue| malformed("statusCode", value, "a number from 200 to 999");
    let Some(value) = value else {
        return Ok(200);
    };
    match text(value) {
        Some(None) => Ok(200),
        Some(Some(status)) => {
            let status = status.trim().parse().ok();
            let status = status.filter(|status| (200..1000).contains(status));
            status.ok_or_else(|| wrong(value))
        }
        None => Err(wrong(value)),
    }
}

/// Decodes the body. An object or a list becomes its JSON text.
fn body(
    value: Option<&RawValue>,
    is_base64: Option<&RawValue>,
) -> Result<Bytes, MalformedResponse> {
    let is_base64 = match is_base64.map(|value| (value, text(value))) {
        None | Some((_, Some(None))) => false,
        Some((value, flag)) => match flag.flatten().as_deref() {
            Some("true" | "True") => true,
            Some("false" | "False") => false,
            _ => return Err(malformed("isBase64Encoded", value, "true or false")),
        },
    };
    let Some(value) = value else {
        return Ok(Bytes::new());
    };
    let content = match value.get().as_bytes().first() {
        Some(b'{' | b'[') => value.get().to_owned(),
        _ => text(value)
            .ok_or_else(|| malformed("body", value, "a string"))?
            .unwrap_or_default(),
    };
    if is_base64 {
        match STANDARD.decode(&content) {
            Ok(body) => Ok(body.into()),
            Err(_) => Err(malformed(
                "body",
                value,
                "base64, because isBase64Encoded is true",
            )),
        }
    } else {
        Ok(content.into())
    }
}

fn read_headers(
    field: &str,
    value: Option<&RawValue>,
) -> Result<Vec<(String, String)>, MalformedResponse> {
    let Some(value) = value else {
        return Ok(Vec::new());
    };
    let named: Option<BTreeMap<String, &RawValue>> = serde_json::from_str(value.get())
        .map_err(|_| malformed(field, value, "an object of strings"))?;
    let mut headers = Vec::new();
    for (name, value) in named.unwrap_or_default() {
        for value in values(&format!("{field}.{name}"), Some(value))? {
            headers.push((name.clone(), value));
        }
    }
    Ok(headers)
}

/// Reads a string or a list of strings; null is an empty list.
fn values(field: &str, value: Option<&RawValue>) -> Result<Vec<String>, MalformedResponse> {
    let Some(value) = value else {
        return Ok(Vec::new());
    };
    let wrong = || malformed(field, value, "a string or a list of strings");
    if let Some(single) = text(value) {
        return Ok(single.into_iter().collect());
    }
    let list: Vec<&RawValue> = serde_json::from_str(value.get()).map_err(|_| wrong())?;
    let texts = list.into_iter().map(|value| text(value).ok_or_else(wrong));
    texts.filter_map(Result::transpose).collect()
}

/// A string, or a number or boolean as it is written; `Some(None)` for null, and `None` for an object or a list.
fn text(value: &RawValue) -> Option<Option<String>> {
    let json = value.get();
    match json.as_bytes().first() {
        Some(b'"') => serde_json::from_str(json).ok(),
        Some(b'n') => Some(None),
        Some(b'{' | b'[') => None,
        _ => Some(Some(json.to_owned())),
    }
}

fn malformed(field: &str, value: &RawValue, expected: &str) -> MalformedResponse {
    let json = value.get();
    let shown: String = json.chars().take(SHOWN_CHARS_MAX).collect();
    MalformedResponse(format!("{field} is {shown}, expected {expected}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(object: &str, status: u16, headers: &[(&str, &str)], body: &str) {
        let answer = Answer::read(object.as_bytes()).expect(object);
        let read = answer.headers.iter();
        let read: Vec<_> = read
            .map(|(name, value)| (name.as_str(), value.as_str()))
            .collect();
        assert_eq!(
            (answer.status, read, &answer.body[..]),
            (status, headers.to_vec(), body.as_bytes()),
            "{object}"
        );
    }

    #[test]
    fn response_objects_are_read_as_aws_reads_them() {
        check("null", 200, &[], "");
        check("{}", 200, &[], "");
        check(r#"{"statusCode":"201","body":"x"}"#, 201, &[], "x");
        check(r#"{"StatusCode":404,"Body":"x","more":{}}"#, 404, &[], "x");
        check(
            r#"{"statusCode":null,"headers":null,"body":null,"cookies":null,"multiValueHeaders":null,"isBase64Encoded":null}"#,
            200,
            &[],
            "",
        );
        check(
            r#"{"headers":{"a":true,"b":10.50,"c":null,"d":"e"}}"#,
            200,
            &[("a", "true"), ("b", "10.50"), ("d", "e")],
            "",
        );
        check(
            r#"{"cookies":["a=1","b=2; Secure"],"headers":{"Set-Cookie":"c=3"}}"#,
            200,
            &[
                ("set-cookie", "a=1"),
                ("set-cookie", "b=2; Secure"),
                ("Set-Cookie", "c=3"),
            ],
            "",
        );
        check(
            r#"{"multiValueHeaders":{"x":["1","2"]},"headers":{"X":"2","y":"3"}}"#,
            200,
            &[("x", "1"), ("x", "2"), ("y", "3")],
            "",
        );
        check(r#"{"body":{"a": 1.0}}"#, 200, &[], r#"{"a": 1.0}"#);
        check(r#"{"body":5}"#, 200, &[], "5");
        check(
            r#"{"isBase64Encoded":"true","body":"aGk="}"#,
            200,
            &[],
            "hi",
        );
        check(
            r#"{"isBase64Encoded":false,"body":"aGk="}"#,
            200,
            &[],
            "aGk=",
        );
    }

    #[test]
    fn a_malformed_object_is_told_by_field_and_value() {
        for (object, expected) in [
            ("", "the response is not a JSON object"),
            ("[]", "the response is not a JSON object"),
            ("\"x\"", "the response is not a JSON object"),
            (
                r#"{"statusCode":200.5}"#,
                "statusCode is 200.5, expected a number from 200 to 999",
            ),
            (r#"{"statusCode":"ok"}"#, "statusCode is \"ok\", expected"),
            (r#"{"statusCode":99}"#, "statusCode is 99, expected"),
            (r#"{"statusCode":[200]}"#, "statusCode is [200], expected"),
            (
                r#"{"headers":["a"]}"#,
                "headers is [\"a\"], expected an object of strings",
            ),
            (
                r#"{"headers":{"a":{}}}"#,
                "headers.a is {}, expected a string or a list of strings",
            ),
            (r#"{"cookies":[["a"]]}"#, "cookies is [[\"a\"]], expected"),
            (
                r#"{"isBase64Encoded":"yes"}"#,
                "isBase64Encoded is \"yes\", expected true or false",
            ),
            (
                r#"{"isBase64Encoded":true,"body":"*"}"#,
                "body is \"*\", expected base64",
            ),
        ] {
            let why = Answer::read(object.as_bytes()).expect_err(object);
            let why = why.to_string();
            assert!(why.starts_with("HTTP response object malformed"), "{why}");
            assert!(why.contains(expected), "{object}: {why}");
        }
    }
}
