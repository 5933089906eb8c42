//! Converts a function's reply to the client's response.

use actors::invoker::CompletedInvocation;
use gateway_core::{AnswerBody, Error};
use http::header::{CONTENT_TYPE, DATE};
use http::{HeaderMap, HeaderName, Method, Response, StatusCode, Version};
use http1::server::FieldLines;
use protocol::invocation::{Body, BodyStream, Headers};
use protocol::{Failure, Reply};

use super::{ProxyRequest, ProxyTarget, read_ahead};
use crate::call::streamed::count;
use crate::response::{ResponseFormat, for_visitor, may_set};

/// Counts a streamed response's outcome on drop. The outcome is `left` (the client disconnected) unless the stream
/// finished or failed.
struct StreamOutcomeCounter {
    outcome: &'static str,
}

/// Passes the function's response through. The common case avoids building a header map.
pub(super) fn response(
    request: &ProxyRequest<'_>,
    mut completed: CompletedInvocation,
) -> Result<Response<AnswerBody>, Error> {
    let mut reply = std::mem::take(&mut completed.reply);
    remove_unsafe_headers(request.target, &mut reply.headers);
    if let Body::Stream(mut stream) = reply.body {
        // Applications that are written for nginx ask for backpressure with this header.
        let is_declined = reply
            .headers
            .get("x-accel-buffering")
            .is_some_and(|value| value.eq_ignore_ascii_case(b"no"));
        if request.target.is_buffered() && !is_declined {
            stream = read_ahead(request.shared, request.buffer_owner(), stream);
        }
        reply.body = Body::Stream(report_end(request, stream));
    }
    let is_of_head = request.parts.method == Method::HEAD;
    // HTTP/2 needs a map, and the conversion of lines would drop repeated headers.
    let takes_lines =
        !is_of_head && request.parts.version != Version::HTTP_2 && !request.target.edits_headers;
    let Some(status) = usual_status(&reply).filter(|_| takes_lines) else {
        let mut fields = HeaderMap::new();
        request
            .description(&mut fields, &completed)
            .insert_into(&mut fields);
        let mut response = for_visitor(ResponseFormat::Http, reply, fields, is_of_head)
            .map_err(|why| Error::malformed_answer(&why, &completed.node))?;
        response.headers_mut().remove(DATE);
        return Ok(response);
    };
    let mut response = Response::new(AnswerBody::from(reply.body));
    *response.status_mut() = status;
    let mut lines = request.description(response.headers_mut(), &completed);
    if let Some(content_type) = &reply.content_type {
        lines.push_if_valid(&CONTENT_TYPE, content_type.as_bytes());
    }
    push_headers(&mut lines, &reply.headers);
    response.extensions_mut().insert(lines);
    Ok(response)
}

/// Removes the headers with which the response at a plain URL could act on the API's origin.
pub(super) fn remove_unsafe_headers(target: &ProxyTarget<'_>, headers: &mut Headers) {
    if target.domain().is_none() {
        let kept = headers.iter().filter(|(name, _)| !affects_origin(name));
        *headers = kept.collect();
    }
}

/// Adds the valid headers that a function may set. The server writes the date.
pub(super) fn push_headers(lines: &mut FieldLines, headers: &Headers) {
    for (name, value) in headers.iter_bytes() {
        if let Ok(name) = HeaderName::from_bytes(name)
            && name != DATE
            && may_set(&name, false)
        {
            lines.push_if_valid(&name, value);
        }
    }
}

/// The status of a reply that has a body with a media type, and no header that the node may replace later.
fn usual_status(reply: &Reply) -> Option<StatusCode> {
    let is_usual = reply.content_type.is_some()
        && !matches!(reply.status, ..200 | 204 | 205 | 304)
        && !reply
            .headers
            .iter_bytes()
            .any(|(name, _)| name.starts_with(b"ratelimit-"));
    StatusCode::from_u16(reply.status).ok().filter(|_| is_usual)
}

/// Counts a streamed response's outcome, and logs the cause if it was aborted.
fn report_end(request: &ProxyRequest<'_>, stream: BodyStream) -> BodyStream {
    let target = request.target;
    let invocation = request.id.clone();
    let space = target.space.clone();
    let function = target.function_id.clone();
    let ending = StreamOutcomeCounter { outcome: "left" };
    stream.on_end(move |ended: Result<(), &mut Failure>| {
        let Err(failure) = ended else {
            ending.finish("finished");
            return;
        };
        ending.finish("cut");
        let code = failure.code;
        let component = failure.component;
        let node = failure.node.as_deref().unwrap_or_default();
        tracing::info!(%space, %function, %invocation, %node, %code, %component, error = %failure, "function response was cut short, client connection closed");
    })
}

impl StreamOutcomeCounter {
    fn finish(mut self, outcome: &'static str) {
        self.outcome = outcome;
    }
}

impl Drop for StreamOutcomeCounter {
    fn drop(&mut self) {
        count(self.outcome);
    }
}

/// Whether a response header, named in lower case, changes what a browser stores or permits for the whole origin or host.
fn affects_origin(name: &str) -> bool {
    name.starts_with("access-control-")
        || matches!(
            name,
            "set-cookie"
                | "set-cookie2"
                | "clear-site-data"
                | "service-worker-allowed"
                | "strict-transport-security"
                | "alt-svc"
                | "nel"
                | "report-to"
                | "reporting-endpoints"
                | "refresh"
                | "use-as-dictionary"
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_headers_of_the_function_become_lines() {
        let headers = [
            ("set-cookie", "a=1"),
            ("set-cookie", "b=2"),
            ("x-hearth-node", "forged"),
            ("content-length", "1"),
            ("date", "today"),
            ("x-a", "1\r\nx-b: 2"),
            ("x c", "1"),
        ];
        let mut lines = FieldLines::default();
        push_headers(&mut lines, &Headers::from_iter(headers));
        assert_eq!(lines.as_bytes(), b"set-cookie: a=1\r\nset-cookie: b=2\r\n");
    }
}
