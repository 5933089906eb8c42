//! Hearth's own headers, `server-timing`, and rate limit headers.

use core::fmt::NumBuffer;
use std::borrow::Cow;

use actors::invoker::FailedInvocation;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use limits::RateLimitStatus;
use protocol::invocation::StartKind;
use protocol::{Failure, Phases};

/// The request ID, which also appears in the invocation's logs and traces.
pub const INVOCATION: HeaderName = HeaderName::from_static("x-hearth-invocation");
/// The node that ran the invocation, or else the node that responds.
pub const NODE: HeaderName = HeaderName::from_static("x-hearth-node");
/// `warm` or `cold`.
pub const START: HeaderName = HeaderName::from_static("x-hearth-start");
/// The version that ran, or `$LATEST`, where the call named a qualifier.
pub const VERSION: HeaderName = HeaderName::from_static("x-hearth-version");
/// `local` or `forwarded`.
pub const ROUTE: HeaderName = HeaderName::from_static("x-hearth-route");
/// `true`, on the 204 of a removal that found nothing to remove.
pub const UNCHANGED: HeaderName = HeaderName::from_static("x-hearth-unchanged");
/// Reports input that was ignored, or that cannot do what the client meant. Set it with [`crate::warnings::append`].
pub const WARNING: HeaderName = HeaderName::from_static("x-hearth-warning");
/// `<code>;<component>`, on errors.
pub const ERROR: HeaderName = HeaderName::from_static("x-hearth-error");
/// The reason of an error, if it has one.
const REASON: HeaderName = HeaderName::from_static("x-hearth-reason");
/// The path of the field that an error is about, if it is known.
const FIELD: HeaderName = HeaderName::from_static("x-hearth-field");
/// The listener that rejected a request with a 4xx status, so that a client can detect a wrong port.
pub const API: HeaderName = HeaderName::from_static("x-hearth-api");
/// The outcome of an invocation whose output is the response body: `ok`, `failed` or `timeout`.
pub const OUTCOME: HeaderName = HeaderName::from_static("x-hearth-outcome");
/// The exit code that accompanies [`OUTCOME`].
pub const EXIT_CODE: HeaderName = HeaderName::from_static("x-hearth-exit-code");
/// The number of bytes truncated from the end of the output.
pub const CUT: HeaderName = HeaderName::from_static("x-hearth-output-cut");
/// The phases of an invocation, in milliseconds.
pub const SERVER_TIMING: HeaderName = HeaderName::from_static("server-timing");
/// The space that an event or an invocation is for.
pub const SPACE: HeaderName = HeaderName::from_static("space");
/// The request id that AWS's clients show.
pub const AWS_REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");

/// The burst size of the strictest rate limit.
const RATE_LIMIT: HeaderName = HeaderName::from_static("ratelimit-limit");
/// The number of calls that the rate limit still allows.
const RATE_REMAINING: HeaderName = HeaderName::from_static("ratelimit-remaining");
/// Whole seconds until a full burst is allowed again.
const RATE_RESET: HeaderName = HeaderName::from_static("ratelimit-reset");

/// All headers that web pages of other origins may read.
pub const EXPOSED: &str = "x-hearth-invocation, x-hearth-node, x-hearth-start, x-hearth-version, x-hearth-route, x-hearth-error, x-hearth-reason, x-hearth-field, x-hearth-outcome, x-hearth-exit-code, x-hearth-output-cut, x-hearth-missing-nodes, x-hearth-truncated, x-hearth-next, x-hearth-dropped, x-hearth-overlapping, x-hearth-warning, server-timing, etag, location, preference-applied, retry-after, ratelimit-limit, ratelimit-remaining, ratelimit-reset";

/// Security headers for API responses. Browsers may display the body, but not run, frame or cache it.
pub const OF_DOCUMENTS: [(HeaderName, HeaderValue); 4] = [
    (
        header::CONTENT_SECURITY_POLICY,
        HeaderValue::from_static("default-src 'none'; frame-ancestors 'none'"),
    ),
    (header::X_FRAME_OPTIONS, HeaderValue::from_static("DENY")),
    (
        header::REFERRER_POLICY,
        HeaderValue::from_static("no-referrer"),
    ),
    (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
];

/// The media type of JSON responses.
pub const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// The value of the route header.
pub fn route(is_forwarded: bool) -> HeaderValue {
    if is_forwarded {
        const { HeaderValue::from_static("forwarded") }
    } else {
        const { HeaderValue::from_static("local") }
    }
}

/// The value of the start header.
pub fn start(kind: StartKind) -> HeaderValue {
    HeaderValue::from_static(kind.as_str())
}

/// Converts a string to a header value, replacing invalid characters with `?`.
pub fn text(value: &str) -> HeaderValue {
    HeaderValue::from_str(value).unwrap_or_else(|_| {
        let plain: String = value
            .chars()
            .map(|c| if matches!(c, ' '..='~') { c } else { '?' })
            .collect();
        HeaderValue::from_str(&plain).expect("visible ASCII and spaces are a valid header value")
    })
}

/// A header's value as text. Invalid UTF-8 is replaced.
pub fn lossy(value: &HeaderValue) -> Cow<'_, str> {
    std::str::from_utf8(value.as_bytes())
        .map_or_else(|_| String::from_utf8_lossy(value.as_bytes()), Cow::Borrowed)
}

/// Adds the status of a rate limit, in the fields of draft-ietf-httpapi-ratelimit-headers-03. Of two limits, the stricter one is
/// kept.
pub fn rate_limit(fields: &mut HeaderMap, rate_limit_status: &RateLimitStatus) {
    // The values share a buffer, since a separate one costs two allocations.
    let mut text = Vec::with_capacity(32);
    let numbers = [
        rate_limit_status.limit.get(),
        rate_limit_status.remaining,
        rate_limit_status.reset_seconds,
    ];
    let ranges = numbers.map(|number| {
        let start = text.len();
        push_number(&mut text, number.into());
        start..text.len()
    });
    let text = Bytes::from(text);
    let [limit, remaining, reset] = ranges.map(|range| {
        let value = HeaderValue::from_maybe_shared(text.slice(range));
        value.expect("digits are a valid header value")
    });
    if let Some(old) = fields.insert(RATE_REMAINING, remaining) {
        let old_remaining = old.to_str().ok().and_then(|old| old.parse::<u32>().ok());
        if old_remaining.is_some_and(|old| old <= rate_limit_status.remaining) {
            fields.insert(RATE_REMAINING, old);
            return;
        }
    }
    fields.insert(RATE_LIMIT, limit);
    fields.insert(RATE_RESET, reset);
}

/// Appends a number. This runs for every response, and `std::fmt` is several times slower.
fn push_number(text: &mut Vec<u8>, number: u64) {
    text.extend_from_slice(number.format_into(&mut NumBuffer::new()).as_bytes());
}

/// The phases as `server-timing`, such as `queue;dur=0.012, run;dur=1.503`. `None` if there are none.
pub fn server_timing(phases: &Phases) -> Option<HeaderValue> {
    let mut value = Vec::new();
    write_phases(&mut value, phases);
    let value = (!value.is_empty()).then(|| HeaderValue::from_maybe_shared(Bytes::from(value)))?;
    Some(value.expect("names, digits and punctuation are a valid header value"))
}

/// Writes the value of `server-timing`.
pub(crate) fn write_phases(text: &mut Vec<u8>, phases: &Phases) {
    for (index, (name, micros)) in phases.named().enumerate() {
        if index > 0 {
            text.extend_from_slice(b", ");
        }
        text.extend_from_slice(name.as_bytes());
        text.extend_from_slice(b";dur=");
        push_millis(text, micros);
    }
}

/// Writes microseconds as milliseconds with three decimals.
fn push_millis(text: &mut Vec<u8>, micros: u64) {
    push_number(text, micros / 1_000);
    let digit = |unit: u64| b'0' + (micros / unit % 10) as u8;
    text.extend_from_slice(&[b'.', digit(100), digit(10), digit(1)]);
}

/// Whether a request is a browser's preflight.
pub fn is_preflight(method: &Method, fields: &HeaderMap) -> bool {
    method == Method::OPTIONS && fields.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
}

/// Adds the code, component, reason and field of an error.
pub fn describe_error(headers: &mut HeaderMap, failure: &Failure) {
    headers.insert(
        ERROR,
        text(&format!("{};{}", failure.code, failure.component)),
    );
    if let Some(reason) = failure.reason {
        headers.insert(REASON, text(&reason.to_string()));
    }
    if let Some(field) = &failure.field {
        headers.insert(FIELD, text(field.as_str()));
    }
}

/// Adds the route, timing and rate limit headers of a failed call.
pub fn describe_failed(fields: &mut HeaderMap, failed: &FailedInvocation) {
    // A call that was rejected before routing, for example to an unknown function, has no route.
    if failed.is_forwarded || failed.phases.route.is_some() {
        fields.insert(ROUTE, route(failed.is_forwarded));
    }
    if let Some(timing) = server_timing(&failed.phases) {
        fields.insert(SERVER_TIMING, timing);
    }
    if let Some(rate_limit_status) = &failed.rate_limit_status {
        rate_limit(fields, rate_limit_status);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_timing_has_milliseconds_in_the_order_of_phases() {
        let phases = Phases {
            run: Some(1_503),
            queue: Some(12),
            create: Some(2_000_000),
            ..Phases::default()
        };
        let value = server_timing(&phases).unwrap();
        assert_eq!(value, "queue;dur=0.012, create;dur=2000.000, run;dur=1.503");
        assert_eq!(server_timing(&Phases::default()), None);
        for (micros, expected) in [
            (0, "run;dur=0.000"),
            (7, "run;dur=0.007"),
            (1_000, "run;dur=1.000"),
            (10_050, "run;dur=10.050"),
            (u64::MAX, "run;dur=18446744073709551.615"),
        ] {
            let phases = Phases {
                run: Some(micros),
                ..Phases::default()
            };
            assert_eq!(server_timing(&phases).unwrap(), expected);
        }
    }

    #[test]
    fn tighter_of_two_rates_is_reported() {
        let rate_limit_status = |limit: u32, remaining, reset_seconds| RateLimitStatus {
            limit: limit.try_into().unwrap(),
            remaining,
            reset_seconds,
        };
        let mut fields = HeaderMap::new();
        for (rate_limit_status, expected) in [
            (rate_limit_status(1_000, 900, 10), ["1000", "900", "10"]),
            (rate_limit_status(u32::MAX, 901, 0), ["1000", "900", "10"]),
            (rate_limit_status(20, 0, 1), ["20", "0", "1"]),
            (rate_limit_status(7, 0, 2), ["20", "0", "1"]),
        ] {
            rate_limit(&mut fields, &rate_limit_status);
            let values = [RATE_LIMIT, RATE_REMAINING, RATE_RESET].map(|name| &fields[name]);
            assert_eq!(values, expected);
            assert_eq!(fields.len(), 3);
        }
    }

    #[test]
    fn characters_invalid_in_headers_are_replaced() {
        assert_eq!(text("n1"), "n1");
        assert_eq!(text("a\nb\u{1F600}"), "a?b?");
    }
}
