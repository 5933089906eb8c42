//! The response to `next`: an invocation, with its metadata in AWS's headers.

use std::io::Write;
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use protocol::{Invocation, InvocationId};
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use tokio::time::Instant;

/// The heads of one function's invocations; the constant part is built once.
#[derive(Debug)]
pub(super) struct NextHead {
    /// The status line, and the header with the function's ARN.
    start: String,
    arn: String,
}

/// The header of a call with the client context of AWS's mobile SDK: JSON in base64, as in the Invoke API.
const CLIENT_CONTEXT: &str = "x-amz-client-context";
/// The header of a call with the client's identity in Amazon Cognito, in JSON.
const COGNITO_IDENTITY: &str = "lambda-runtime-cognito-identity";
/// The header of a call with the ARN by which the function was called, if that is not its own. Clients cannot send it.
const INVOKED_ARN: &str = "lambda-runtime-invoked-function-arn";
/// The header of a call with the caller's trace in the form of X-Ray.
const TRACE_ID: &str = "x-amzn-trace-id";

impl NextHead {
    pub(super) fn new(arn: &str) -> Self {
        Self {
            start: start(arn),
            arn: arn.to_owned(),
        }
    }

    /// Writes the head of an invocation that ends at `until` at the latest. Invalid header values are left out, since they come
    /// from a client. Returns its trace id.
    pub(super) fn write(
        &self,
        id: &InvocationId,
        invocation: &Invocation,
        until: Instant,
        head: &mut Vec<u8>,
    ) -> String {
        match header(invocation, INVOKED_ARN) {
            None => head.extend_from_slice(self.start.as_bytes()),
            Some(arn) => head.extend_from_slice(start(arn).as_bytes()),
        }
        let mut field = |name: &str, value: &[u8]| {
            if !value.is_empty() && HeaderValue::from_bytes(value).is_ok() {
                for piece in [name.as_bytes(), b": ", value, b"\r\n"] {
                    head.extend_from_slice(piece);
                }
            }
        };
        field("Lambda-Runtime-Aws-Request-Id", id.as_str().as_bytes());
        if let Some(job) = invocation.job() {
            for (name, value) in job.headers() {
                field(name, value.as_bytes());
            }
        }
        let content_type = match invocation.content_type.as_str() {
            "" => "application/json",
            content_type => content_type,
        };
        field("Content-Type", content_type.as_bytes());
        let trace_id = trace_id(invocation);
        field("Lambda-Runtime-Trace-Id", trace_id.as_bytes());
        let headers = invocation.call.iter().flat_map(|call| call.headers.iter());
        for (name, value) in headers {
            match name {
                CLIENT_CONTEXT => {
                    let mut context = STANDARD.decode(value).unwrap_or_default();
                    // A header has one line, and in JSON a line end is only white space.
                    if serde_json::from_slice::<IgnoredAny>(&context).is_ok() {
                        context.retain(|byte| !matches!(byte, b'\r' | b'\n'));
                    }
                    field("Lambda-Runtime-Client-Context", &context);
                }
                COGNITO_IDENTITY => field("Lambda-Runtime-Cognito-Identity", value),
                _ => {}
            }
        }
        let deadline_ms = epoch_ms(until);
        let length = invocation.payload.len();
        write!(
            head,
            "Lambda-Runtime-Deadline-Ms: {deadline_ms}\r\nContent-Length: {length}\r\n\r\n"
        )
        .expect("writing to a `Vec` cannot fail");
        trace_id
    }

    /// The same invocation as extensions get it.
    pub(super) fn invoke_event(
        &self,
        id: &InvocationId,
        invocation: &Invocation,
        until: Instant,
        trace_id: &str,
    ) -> Value {
        json!({
            "eventType": "INVOKE",
            "deadlineMs": epoch_ms(until),
            "requestId": id,
            "invokedFunctionArn": header(invocation, INVOKED_ARN).unwrap_or(&self.arn),
            "tracing": tracing(trace_id),
        })
    }
}

/// The member `tracing` of events.
pub(super) fn tracing(trace_id: &str) -> Value {
    json!({"type": "X-Amzn-Trace-Id", "value": trace_id})
}

/// A moment that is not in the past, in milliseconds since 1970.
pub(super) fn epoch_ms(moment: Instant) -> u64 {
    let time = SystemTime::now() + moment.saturating_duration_since(Instant::now());
    protocol::time::duration_ms(time.duration_since(UNIX_EPOCH).unwrap_or_default())
}

/// A header of the call, if it is printable ASCII.
fn header<'a>(invocation: &'a Invocation, name: &str) -> Option<&'a str> {
    let value = invocation.call.as_ref()?.headers.get(name)?;
    let is_printable = value.iter().all(|byte| (b' '..=b'~').contains(byte));
    std::str::from_utf8(value).ok().filter(|_| is_printable)
}

/// The caller's trace, or a new one that is not sampled. Runtimes put it into `_X_AMZN_TRACE_ID`.
fn trace_id(invocation: &Invocation) -> String {
    let sent = header(invocation, TRACE_ID).filter(|value| value.contains("Root="));
    let known = sent
        .map(str::to_owned)
        .or_else(|| x_ray(invocation.trace.parent.as_deref()?));
    let mut trace_id = known.unwrap_or_else(|| {
        let seconds = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_secs();
        let root = rand::random::<u128>() >> 32;
        let parent = rand::random::<u64>();
        format!("Root=1-{seconds:08x}-{root:024x};Parent={parent:016x};Sampled=0")
    });
    if let Some(chain) = &invocation.trace.chain {
        chain.add_to_x_ray(&mut trace_id);
    }
    trace_id
}

fn start(arn: &str) -> String {
    format!("HTTP/1.1 200 OK\r\nLambda-Runtime-Invoked-Function-Arn: {arn}\r\n")
}

/// Converts a W3C `traceparent` to the form of X-Ray. Its root has the same 32 digits, and the first 8 are a time for AWS.
fn x_ray(parent: &str) -> Option<String> {
    let mut parts = parent.split('-');
    let _version = parts.next()?;
    let trace = parts.next()?;
    let span = parts.next()?;
    let flags = parts.next()?;
    let is_hex = |text: &str, len: usize| {
        text.len() == len && text.bytes().all(|byte| byte.is_ascii_hexdigit())
    };
    if !is_hex(trace, 32) || !is_hex(span, 16) {
        return None;
    }
    let flags = u8::from_str_radix(flags, 16).ok()?;
    let (time, rest) = trace.split_at(8);
    let sampled = flags & 1;
    Some(format!(
        "Root=1-{time}-{rest};Parent={span};Sampled={sampled}"
    ))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use bytes::Bytes;
    use protocol::invocation::{Call, TraceContext};
    use protocol::{Deadline, Hop};

    use super::*;

    fn head(content_type: &str, parent: Option<&str>, headers: &[(&str, &str)]) -> Vec<String> {
        let headers = headers
            .iter()
            .map(|(name, value)| ((*name).to_owned(), Bytes::copy_from_slice(value.as_bytes())));
        let until = Instant::now() + Duration::from_secs(3);
        let invocation = Invocation {
            id: "i-1".parse().unwrap(),
            space: "default".parse().unwrap(),
            function_id: "f".parse().unwrap(),
            payload: Bytes::from_static(b"{}"),
            content_type: content_type.to_owned(),
            call: Some(Arc::new(Call {
                headers: headers.collect(),
                ..Call::default()
            })),
            deadline: Deadline::at(until.into_std()),
            hop: Hop::Direct,
            trace: TraceContext {
                parent: parent.map(str::to_owned),
                ..TraceContext::default()
            },
        };
        let mut head = Vec::new();
        NextHead::new("arn:x").write(&invocation.id, &invocation, until, &mut head);
        let text = String::from_utf8(head).unwrap();
        assert!(text.ends_with("\r\n\r\n"));
        text.trim_end().lines().map(str::to_owned).collect()
    }

    #[test]
    fn all_lambda_headers_are_sent() {
        let parent = "00-5759e988bd862e3fe1be46a994272793-53995c3f42cd8ad8-01";
        let context = STANDARD.encode(r#"{"client":{"app_title":"a"}}"#);
        let lines = head(
            "",
            Some(parent),
            &[
                (CLIENT_CONTEXT, &context),
                (COGNITO_IDENTITY, r#"{"cognitoIdentityId":"c"}"#),
                ("x-other", "y"),
            ],
        );
        assert_eq!(
            lines[..7],
            [
                "HTTP/1.1 200 OK",
                "Lambda-Runtime-Invoked-Function-Arn: arn:x",
                "Lambda-Runtime-Aws-Request-Id: i-1",
                "Content-Type: application/json",
                "Lambda-Runtime-Trace-Id: Root=1-5759e988-bd862e3fe1be46a994272793;Parent=53995c3f42cd8ad8;Sampled=1",
                r#"Lambda-Runtime-Client-Context: {"client":{"app_title":"a"}}"#,
                r#"Lambda-Runtime-Cognito-Identity: {"cognitoIdentityId":"c"}"#,
            ]
        );
        let deadline = lines[7]
            .strip_prefix("Lambda-Runtime-Deadline-Ms: ")
            .unwrap();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        let left = deadline.parse::<u128>().unwrap().abs_diff(now.as_millis());
        assert!((1_000..=3_100).contains(&left), "{left} ms");
        assert_eq!(lines[8], "Content-Length: 2");
        assert_eq!(lines.len(), 9);
    }

    #[test]
    fn call_by_an_alias_has_the_arn_of_the_alias() {
        let lines = head("", None, &[(INVOKED_ARN, "arn:x:live")]);
        assert_eq!(lines[1], "Lambda-Runtime-Invoked-Function-Arn: arn:x:live");
    }

    #[test]
    fn headers_that_break_the_head_are_left_out() {
        let context = STANDARD.encode("{}\r\nLambda-Runtime-Aws-Request-Id: other");
        let headers = [(CLIENT_CONTEXT, context.as_str()), (CLIENT_CONTEXT, "&&&")];
        let lines = head("text/plain\r\nx: y", Some("00-zz-1-01"), &headers);
        assert_eq!(lines.len(), 6, "{lines:?}");
        assert!(!lines.iter().any(|line| line.contains("other")));
    }

    fn check(parent: &str, expected: Option<&str>) {
        assert_eq!(x_ray(parent).as_deref(), expected, "{parent}");
    }

    #[test]
    fn trace_context_is_converted_to_x_ray() {
        let trace = "0af7651916cd43dd8448eb211c80319c";
        let root = "Root=1-0af76519-16cd43dd8448eb211c80319c;Parent=b7ad6b7169203331";
        let parent = |flags: &str| format!("00-{trace}-b7ad6b7169203331-{flags}");
        check(&parent("01"), Some(&format!("{root};Sampled=1")));
        check(&parent("00"), Some(&format!("{root};Sampled=0")));
        check(&parent("zz"), None);
        check("00-1-b7ad6b7169203331-01", None);
        check("", None);
        check("00-äääääääääääääääää-b7ad6b7169203331-01", None);
    }
}
