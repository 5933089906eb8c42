//! Collects the tail of one invocation's log, for `X-Amz-Log-Result`.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::StreamExt;
use gateway_core::Error;
use http::{HeaderMap, HeaderName};
use protocol::{FunctionId, InvocationId};
use serde::Deserialize;
use tokio::time::{Instant, timeout_at};

use crate::context::Context;
use crate::name::invalid;

/// Whether a client wants the end of the log: `None` or `Tail`.
const LOG_TYPE: HeaderName = HeaderName::from_static("x-amz-log-type");
/// The end of the log, in base64.
pub(crate) const LOG_RESULT: HeaderName = HeaderName::from_static("x-amz-log-result");

/// The length of the log that AWS returns.
const BYTES_MAX: usize = 4 * 1024;

/// Caps the total wait, in multiples of `lambda.log_wait`, for a function that keeps logging.
const WAITS_MAX: u32 = 10;

/// The lines of one request.
#[derive(Default)]
struct Tail {
    text: Vec<u8>,
    /// The length of the lines `END` and `REPORT`, which stay last if output arrives after them.
    closing_len: usize,
    awaits_report: bool,
}

#[derive(Deserialize)]
struct Line<'a> {
    #[serde(borrow)]
    text: Cow<'a, str>,
    #[serde(default, borrow)]
    stream: Cow<'a, str>,
    #[serde(default, borrow)]
    invocations: Vec<Cow<'a, str>>,
}

/// Whether the client asks for the end of the log.
///
/// # Errors
/// When the header has another value.
pub(crate) fn is_wanted(fields: &HeaderMap) -> Result<bool, Error> {
    match fields.get(LOG_TYPE).map(http::HeaderValue::as_bytes) {
        None | Some(b"None") => Ok(false),
        Some(b"Tail") => Ok(true),
        Some(other) => Err(invalid(
            "logType",
            &String::from_utf8_lossy(other),
            "one of None, Tail",
        )),
    }
}

/// Returns the tail of this request's log in base64. Lines can arrive shortly after the response, so this waits up to
/// `lambda.log_wait` for each further line.
pub(crate) async fn read(context: &Context, function: &FunctionId) -> String {
    let wait = context.shared.lambda.log_wait;
    let lines = context.shared.node.output(&context.space, function, true);
    let mut lines = lines.await.lines;
    let started_at = Instant::now();
    let mut tail = Tail::default();
    loop {
        let latest = started_at + wait * WAITS_MAX;
        let deadline = if tail.awaits_report {
            latest
        } else {
            latest.min(Instant::now() + wait)
        };
        match timeout_at(deadline, lines.next()).await {
            Ok(Some(Ok(chunk))) => append_request_lines(&mut tail, &chunk, &context.id),
            Ok(Some(Err(_)) | None) | Err(_) => break,
        }
    }
    STANDARD.encode(tail.text)
}

/// Appends those lines that belong to a request.
fn append_request_lines(tail: &mut Tail, lines: &[u8], id: &InvocationId) {
    for line in lines.split(|byte| *byte == b'\n') {
        let Ok(line) = serde_json::from_slice::<Line<'_>>(line) else {
            continue;
        };
        if line.invocations.iter().any(|entry| entry == id.as_str()) {
            let is_platform = line.stream == "platform";
            let mut at = tail.text.len();
            if is_platform && !line.text.starts_with("START") {
                tail.closing_len += line.text.len() + 1;
            } else {
                at = at.saturating_sub(tail.closing_len);
            }
            if is_platform {
                tail.awaits_report = !line.text.starts_with("REPORT");
            }
            tail.text.splice(at..at, line.text.bytes().chain(*b"\n"));
        }
    }
    let excess = tail.text.len().saturating_sub(BYTES_MAX);
    tail.text.drain(..excess);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_tail_keeps_last_lines_of_request() {
        let id: InvocationId = "a".parse().unwrap();
        let mut tail = Tail::default();
        let lines = b"{\"text\":\"one\",\"invocations\":[\"a\"]}\n{\"text\":\"x\",\"invocations\":[\"b\"]}\n{\"text\":\"of the node\"}\nbroken\n{\"text\":\"\\\"two\\\"\",\"invocations\":[\"b\",\"a\"]}\n";
        append_request_lines(&mut tail, lines, &id);
        assert_eq!(tail.text, b"one\n\"two\"\n");
        let long = format!(
            "{{\"text\":\"{}\",\"invocations\":[\"a\"]}}\n",
            "y".repeat(BYTES_MAX)
        );
        append_request_lines(&mut tail, long.as_bytes(), &id);
        assert_eq!(tail.text.len(), BYTES_MAX);
        assert!(tail.text.ends_with(b"y\n"));
    }
}
