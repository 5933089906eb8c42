//! HTTP invocations of containers, processes and webhooks: the CloudEvents 1.0 binary-mode headers, and the errors of unaccepted
//! answers.

use std::time::{Duration, SystemTime};

use http::header::{CONNECTION, CONTENT_LENGTH};
use http::header::{CONTENT_TYPE, HOST, HeaderMap, HeaderName, HeaderValue};
use http1::{RetryHints, write_field};
use protocol::invocation::{Headers, JobAttempt, is_hop_by_hop};
use protocol::text::truncate_middle;
use protocol::time::duration_ms;
use protocol::{FailureResponse, Function, Invocation, shown_origin};

const CE_ID: HeaderName = HeaderName::from_static("ce-id");
const CE_SOURCE: HeaderName = HeaderName::from_static("ce-source");
const CE_SPEC_VERSION: HeaderName = HeaderName::from_static("ce-specversion");
const CE_TYPE: HeaderName = HeaderName::from_static("ce-type");
const INVOCATION: HeaderName = HeaderName::from_static("x-hearth-invocation");
const TRACE_PARENT: HeaderName = HeaderName::from_static("traceparent");
const TRACE_STATE: HeaderName = HeaderName::from_static("tracestate");

/// The headers of one function's invocations; the constant ones are built once.
#[derive(Debug, Clone)]
pub struct EventHeaders {
    source: HeaderValue,
}

impl EventHeaders {
    pub fn new(function: &Function) -> Self {
        let source = format!(
            "/v1/spaces/{}/functions/{}",
            function.space, function.function_id
        );
        let source = HeaderValue::try_from(source)
            .expect("names hold only letters, digits, '.', '-' and '_'");
        Self { source }
    }

    /// Returns the headers of one invocation. Invalid values are left out, since they come from a client. A client's call has its
    /// own headers, without `host`: that is in the URL of a webhook.
    pub fn for_invocation(&self, invocation: &Invocation) -> HeaderMap {
        let id = HeaderValue::from_str(invocation.id.as_str())
            .expect("an invocation id holds only letters, digits, '.', '-' and '_'");
        let mut headers = HeaderMap::with_capacity(16);
        match invocation.call.as_deref() {
            None => {
                headers.insert(CE_ID, id.clone());
                headers.insert(CE_SOURCE, self.source.clone());
                headers.insert(CE_SPEC_VERSION, HeaderValue::from_static("1.0"));
                headers.insert(CE_TYPE, HeaderValue::from_static("hearth.invocation"));
            }
            Some(call) => {
                for (name, value) in call.headers.iter() {
                    let name = HeaderName::from_bytes(name.as_bytes());
                    let value = HeaderValue::from_bytes(value);
                    if let (Ok(name), Ok(value)) = (name, value)
                        && name != HOST
                    {
                        headers.append(name, value);
                    }
                }
            }
        }
        if has_content_type(invocation) {
            headers.insert(CONTENT_TYPE, content_type(&invocation.content_type));
        }
        headers.insert(INVOCATION, id);
        for (name, value) in invocation.job().into_iter().flat_map(JobAttempt::headers) {
            let value = HeaderValue::try_from(value).expect("a job's headers are visible ASCII");
            headers.insert(name, value);
        }
        let trace = &invocation.trace;
        for (name, value) in [(TRACE_PARENT, &trace.parent), (TRACE_STATE, &trace.state)] {
            if let Some(value) = value
                .as_deref()
                .and_then(|value| HeaderValue::from_str(value).ok())
            {
                headers.insert(name, value);
            }
        }
        headers
    }

    /// Writes the same headers as lines of a request's head, except for the `host` of a client's call.
    pub fn write(&self, invocation: &Invocation, head: &mut Vec<u8>) {
        let id = invocation.id.as_str().as_bytes();
        match invocation.call.as_deref() {
            None => {
                write_field(head, "ce-id", id);
                write_field(head, "ce-source", self.source.as_bytes());
                head.extend_from_slice(b"ce-specversion: 1.0\r\nce-type: hearth.invocation\r\n");
            }
            Some(call) => {
                let headers = call.headers.iter_bytes();
                for (name, value) in headers.filter(|(name, _)| name != b"host") {
                    write_field(head, name, value);
                }
            }
        }
        if has_content_type(invocation) {
            let content_type = content_type(&invocation.content_type);
            write_field(head, "content-type", content_type.as_bytes());
        }
        write_field(head, "x-hearth-invocation", id);
        if let Some(job) = invocation.job() {
            for (name, value) in job.headers() {
                write_field(head, name, value.as_bytes());
            }
        }
        let trace = &invocation.trace;
        for (name, value) in [("traceparent", &trace.parent), ("tracestate", &trace.state)] {
            if let Some(value) = value
                .as_deref()
                .and_then(|value| HeaderValue::from_str(value).ok())
            {
                write_field(head, name, value.as_bytes());
            }
        }
    }
}

/// A client's request without a content type is forwarded without one.
fn has_content_type(invocation: &Invocation) -> bool {
    invocation.call.is_none() || !invocation.content_type.is_empty()
}

fn content_type(value: &str) -> HeaderValue {
    match value {
        "application/json" => const { HeaderValue::from_static("application/json") },
        _ => HeaderValue::from_str(value)
            .unwrap_or(HeaderValue::from_static("application/octet-stream")),
    }
}

/// Returns the media type of a response, if it is readable.
pub fn answer_content_type(headers: &HeaderMap) -> Option<String> {
    headers
        .get(CONTENT_TYPE)
        .and_then(|value| value.to_str().ok())
        .map(str::to_owned)
}

/// Returns the response headers, excluding hop-by-hop headers and the content type and length, which the reply stores
/// separately.
pub fn answer_headers(headers: &HeaderMap, is_of_head: bool) -> Headers {
    let options: Vec<_> = headers
        .get_all(CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .map(|option| option.trim().to_ascii_lowercase())
        .collect();
    let is_forwarded = |name: &HeaderName| {
        let is_parsed = name == CONTENT_TYPE || (name == CONTENT_LENGTH && !is_of_head);
        !is_parsed
            && !is_hop_by_hop(name.as_str())
            && !options.iter().any(|option| option == name.as_str())
    };
    headers
        .iter()
        .filter(|(name, _)| is_forwarded(name))
        .collect()
}

/// Like [`status_failure`], but keeps more of the body for a caller of `POST /invoke`, whose error is not stored.
pub fn call_failure(
    invocation: &Invocation,
    status: u16,
    retry_hints: Option<&RetryHints>,
    body: &[u8],
) -> crate::Error {
    let mut error = status_failure(status, retry_hints, body);
    if invocation.call.is_none()
        && invocation.job().is_none()
        && let crate::Error::Failed {
            answered: Some(response),
            ..
        } = &mut error
    {
        response.said = if body.len() <= BODY_BYTES_MAX {
            String::from_utf8_lossy(body).into_owned()
        } else {
            let head = String::from_utf8_lossy(&body[..BODY_BYTES_MAX / 2]);
            let tail = String::from_utf8_lossy(&body[body.len() - BODY_BYTES_MAX / 2..]);
            format!("{head} … {tail}")
        };
    }
    error
}

/// Builds the error of an answer with an unaccepted status: the status, the origin that a redirect leads to, and both ends of the body.
pub fn status_failure(status: u16, retry_hints: Option<&RetryHints>, body: &[u8]) -> crate::Error {
    // The body may be large, so only its ends are decoded.
    let (head, rest) = body.split_at(body.len().min(4 * MESSAGE_CHARS_MAX));
    let tail = &rest[rest.len().saturating_sub(4 * MESSAGE_CHARS_MAX)..];
    let ends = [head, tail].concat();
    let text = String::from_utf8_lossy(&ends);
    let message = truncate_middle(text.trim(), MESSAGE_CHARS_MAX);
    let location = retry_hints.and_then(|retry_hints| retry_hints.location.as_deref());
    let mut why = format!("status {status}");
    if let Some(location) = location.filter(|_| (300..400).contains(&status)) {
        let origin = if location.starts_with('/') && !location.starts_with("//") {
            "another path".to_owned()
        } else {
            shown_origin(location)
        };
        let origin: String = origin.chars().take(MESSAGE_CHARS_MAX).collect();
        why.push_str(&format!(", a redirect to {origin} that was not followed"));
    }
    if !message.is_empty() {
        why.push_str(": ");
        why.push_str(&message);
    }
    let retry_after_ms = retry_after(retry_hints).map(duration_ms);
    let answered = FailureResponse {
        status,
        said: message,
        retry_after_ms,
    };
    crate::Error::Failed {
        why,
        answered: Some(answered),
    }
}

/// Returns the retry delay that a response requests, given in seconds or as a date.
pub fn retry_after(retry_hints: Option<&RetryHints>) -> Option<Duration> {
    let value = retry_hints?.retry_after.as_deref()?.trim();
    if let Ok(seconds) = value.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let until = httpdate::parse_http_date(value).ok()?;
    until.duration_since(SystemTime::now()).ok()
}

/// The error of a run that was stopped after `limit`.
pub fn timeout_error(limit: Duration) -> crate::Error {
    crate::Error::TimedOut {
        timeout_ms: duration_ms(limit),
    }
}

/// How many characters of a failed answer an error quotes.
const MESSAGE_CHARS_MAX: usize = 512;
/// How much of a failed answer a synchronous caller gets. It must fit into the header of a reply between nodes.
const BODY_BYTES_MAX: usize = 16 * 1024;

#[cfg(test)]
mod tests {
    use protocol::invocation::{Chain, TraceContext};
    use protocol::{Deadline, Hop, InvocationId};

    use super::*;

    #[test]
    fn lines_and_map_have_the_same_headers() {
        let record =
            r#"{"space":"default","functionId":"f","type":"process","provider":{"command":["x"]}}"#;
        let events = EventHeaders::new(&serde_json::from_str(record).unwrap());
        let mut chain = Chain::default();
        chain.job = Some(JobAttempt {
            number: 2,
            group: Some("é".to_owned()),
            progress: Some("{\n}".to_owned()),
        });
        for (content_type, parent, state) in [
            ("application/json", None, None),
            ("text/plain", Some("00-a-b-01"), Some("bad\r\nvalue: x")),
            ("bad\ntype", Some("00-a-b-01"), Some("vendor=1")),
        ] {
            let invocation = Invocation {
                id: InvocationId::random(),
                space: "default".parse().unwrap(),
                function_id: "f".parse().unwrap(),
                payload: bytes::Bytes::new(),
                content_type: content_type.to_owned(),
                call: None,
                deadline: Deadline::at(tokio::time::Instant::now().into_std()),
                hop: Hop::Direct,
                trace: TraceContext {
                    parent: parent.map(str::to_owned),
                    state: state.map(str::to_owned),
                    chain: Some(chain.clone().into()),
                },
            };
            let mut written = Vec::new();
            events.write(&invocation, &mut written);
            let mut lines: Vec<_> = std::str::from_utf8(&written).unwrap().lines().collect();
            let map = events.for_invocation(&invocation);
            let mut expected: Vec<_> = map
                .iter()
                .map(|(name, value)| format!("{name}: {}", value.to_str().unwrap()))
                .collect();
            lines.sort_unstable();
            expected.sort_unstable();
            assert_eq!(lines, expected);
            assert_eq!(map["x-hearth-attempt"], "2");
            assert_eq!(map["x-hearth-group"], "%C3%A9");
        }
    }
}
