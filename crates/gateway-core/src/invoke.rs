//! `POST /invoke`, the warm path: no router, no layer, no spawned task, and bodies that are not copied.

use std::sync::Arc;

use accounts::{Caller, Scope};
use actors::invoker::{self, CompletedInvocation, FailedInvocation};
use background::executions::QualifiedRequest;
use base64::Engine;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, Response, Uri, header};
use http1::server::Incoming;
use protocol::api::{InvokeBody, InvokeRequest};
use protocol::event::is_json;
use protocol::invocation::{Chain, TraceContext};
use protocol::json::{self, UnknownField, reject_mistakes};
use protocol::media_type::is_binary;
use protocol::{Component, Effect, ErrorCode, Failure, InvocationId, Qualifier, Space};
use serde_json::error::Category;
use tracing::{Instrument, Span};

use crate::answer_body::AnswerBody;
use crate::error::{Error, ErrorFormat};
use crate::executions::{self, AsyncOptions};
use crate::in_flight::Requester;
use crate::shared::GatewayState;
use crate::spans::{note_failure, open_span};
use crate::{access, body, headers, qualified, warnings};

pub mod batch;

/// The path of the invoke endpoint.
pub const PATH: &str = "/invoke";

/// The start of every successful response's body; the function's result follows.
const ANSWER_START: &[u8] = br#"{"message":"Function invoked successfully","result":"#;

/// Results up to this size are copied into one buffer: one short write costs less than three pieces.
const COPY_BYTES_MAX: usize = 8 * 1024;

/// The caller of an invocation.
#[derive(Debug)]
pub enum CallerIdentity {
    /// A client; `None` if its access was not checked.
    Client(Option<Caller>),
    /// A function in this space, with the chain of calls and events that triggered it.
    Function(Space, Option<Arc<Chain>>),
}

/// The parsed body of `POST /invoke`.
#[derive(Debug)]
struct ParsedInvokeRequest {
    request: invoker::Request,
    /// The version or alias that the function's name includes, if any.
    qualifier: Option<Qualifier>,
}

/// Handles `POST /invoke`.
pub async fn answer(
    shared: &GatewayState,
    id: &InvocationId,
    parts: &Parts,
    body: &mut Incoming,
    caller: CallerIdentity,
) -> Response<AnswerBody> {
    let fields = &parts.headers;
    let fail = |error: &Error| error.answer(ErrorFormat::Functions, id, shared.node.name());
    let in_flight = match shared.in_flight.enter(caller.requester()) {
        Ok(in_flight) => in_flight,
        Err(error) => {
            body::discard(fields, body).await;
            return fail(&error);
        }
    };
    let read = body::read_incoming(fields, body, &shared.limits).await;
    let mut ignored = Vec::new();
    let mut parsed =
        match read.and_then(|body| prepare(shared, id, parts, body, &caller, &mut ignored)) {
            Ok((parsed, None)) => parsed,
            // Boxed, to keep the future of a synchronous call small.
            Ok((parsed, Some(async_options))) => {
                let request = QualifiedRequest {
                    request: parsed.request,
                    qualifier: parsed.qualifier,
                };
                let response =
                    Box::pin(executions::answer(shared, request, &async_options, fields)).await;
                return warnings::attach(response, ignored);
            }
            Err(error) => return warnings::attach(fail(&error), ignored),
        };
    let request = &parsed.request;
    let assigned = shared.in_flight.assign(
        &in_flight,
        &request.space,
        &request.function_id,
        request.payload.len(),
    );
    if let Err(error) = assigned {
        return warnings::attach(fail(&error), ignored);
    }
    let version = request.version;
    let span = open_span(shared, &mut parsed.request, fields);
    let outcome = if span.is_none() {
        shared.node.invoke(parsed.request).await
    } else {
        shared
            .node
            .invoke(parsed.request)
            .instrument(span.clone())
            .await
    };
    let mut response = respond(shared, id, &outcome, &span);
    drop(outcome);
    if parsed.qualifier.is_some() {
        qualified::set_version_header(response.headers_mut(), version);
    }
    let held = shared.in_flight.hold(&in_flight, response).await;
    warnings::attach(held.unwrap_or_else(|error| fail(&error)), ignored)
}

/// Reads a request, checks its caller, and resolves its qualifier. Also returns the options of an asynchronous one, and adds
/// warnings to `ignored`.
fn prepare(
    shared: &GatewayState,
    id: &InvocationId,
    parts: &Parts,
    body: Bytes,
    caller: &CallerIdentity,
    ignored: &mut Vec<String>,
) -> Result<(ParsedInvokeRequest, Option<Box<AsyncOptions>>), Error> {
    let fields = &parts.headers;
    let body = body::plain(fields, body, &shared.limits)?;
    let mut scratch = Vec::new();
    let (mut sent, payload) = parse_body(&body, &mut scratch, ignored)?;
    ignored.extend(query_warning(&parts.uri));
    let space = caller.select_space(sent.space.take(), fields, ignored)?;
    let mut parsed = build_request(id, payload, &sent, space)?;
    let request = &mut parsed.request;
    caller.check(shared, &request.space)?;
    if let CallerIdentity::Function(_, chain) = caller {
        request.trace.chain.clone_from(chain);
    }
    let async_options = AsyncOptions::read(fields, &sent, ignored)?;
    if let Some(qualifier) = &parsed.qualifier {
        resolve_version(shared, request, qualifier, fields)?;
    }
    Ok((parsed, async_options.map(Box::new)))
}

fn query_warning(uri: &Uri) -> Option<String> {
    uri.query()?;
    let warning = warnings::unknown_parameters(&warnings::query_parameters(uri))?;
    Some(format!("{warning}; put options in the body"))
}

/// Sets the version that a qualifier selects. A call of `$LATEST` leaves the release of its caller.
fn resolve_version(
    shared: &GatewayState,
    request: &mut invoker::Request,
    qualifier: &Qualifier,
    fields: &HeaderMap,
) -> Result<(), Error> {
    let space = &request.space;
    let id = &request.function_id;
    request.version = qualified::resolve(&shared.node.registry(), space, id, qualifier, fields)?;
    request.is_latest_named = request.version.is_none();
    if let Some(chain) = request
        .trace
        .chain
        .as_mut()
        .filter(|_| request.version.is_none())
    {
        Arc::make_mut(chain).release = None;
    }
    Ok(())
}

impl CallerIdentity {
    fn requester(&self) -> Requester {
        match self {
            Self::Client(caller) => Requester::of(caller.as_ref()),
            Self::Function(space, _) => Requester::of_space(space.as_str()),
        }
    }

    /// The space of a call: from its body, else from the `Space` header, else the calling function's, else the default.
    pub fn select_space(
        &self,
        in_body: Option<Space>,
        fields: &HeaderMap,
        ignored: &mut Vec<String>,
    ) -> Result<Space, Error> {
        if let Some(space) = in_body {
            let named = fields.get(headers::SPACE);
            if named.is_some_and(|name| !name.is_empty() && name != space.as_str()) {
                ignored.push(format!(
                    "the Space header was ignored, because the body selects space {space}"
                ));
            }
            return Ok(space);
        }
        Ok(access::named_space(fields)?.unwrap_or_else(|| match self {
            Self::Client(_) => Space::default_space(),
            Self::Function(function_space, _) => function_space.clone(),
        }))
    }

    /// Checks that the caller may call functions of a space.
    pub fn check(&self, shared: &GatewayState, space: &Space) -> Result<(), Error> {
        match self {
            Self::Client(Some(caller)) => access::may(caller, space, Scope::Invoke),
            Self::Function(function_space, _)
                if shared.requires_token && space != function_space =>
            {
                Err(Error::other_space(space.as_str(), function_space))
            }
            Self::Client(None) | Self::Function(..) => Ok(()),
        }
    }
}

/// Records an invocation's metrics and builds its response.
fn respond(
    shared: &GatewayState,
    id: &InvocationId,
    outcome: &Result<CompletedInvocation, Box<FailedInvocation>>,
    span: &Span,
) -> Response<AnswerBody> {
    shared.invocations.record(outcome);
    let completed = match outcome {
        Ok(completed) => completed,
        Err(failed) => return fail(shared, id, failed, span),
    };
    match answer_body(completed) {
        Ok(body) => {
            let mut response = Response::new(body);
            let mut lines = shared.description(response.headers_mut(), completed);
            lines.push(&header::CONTENT_TYPE, &headers::JSON);
            response.extensions_mut().insert(lines);
            response
        }
        Err(failure) => {
            let failed = FailedInvocation {
                failure,
                is_forwarded: completed.is_forwarded,
                phases: completed.phases,
                rate_limit_status: completed.rate_limit_status,
            };
            let mut response = fail(shared, id, &failed, span);
            response
                .headers_mut()
                .insert(headers::START, headers::start(completed.start));
            response
        }
    }
}

/// Parses the body, and returns the request and its payload, which shares the body's memory. Unknown fields that are evidently
/// mistakes are rejected, and the others cause a warning in `ignored`.
fn parse_body<'a>(
    body: &'a Bytes,
    scratch: &'a mut Vec<u8>,
    ignored: &mut Vec<String>,
) -> Result<(InvokeRequest<'a>, Bytes), Error> {
    let (text, large_payload): (&[u8], _) = match json::split_member(body, "payload") {
        Some((rest, payload)) => {
            *scratch = rest;
            (scratch.as_slice(), Some(payload))
        }
        None => (&body[..], None),
    };
    // Validating the whole text as UTF-8 once is cheaper than validating each string.
    let parsed = std::str::from_utf8(text)
        .map_or_else(|_| serde_json::from_slice(text), serde_json::from_str);
    let parsed: InvokeBody<'a> = parsed.map_err(|_| explain_parse_error(body))?;
    if !parsed.unknown.is_empty() {
        let names = parsed.unknown.iter();
        let unknown: Vec<_> = names
            .map(|name| UnknownField::new(name, &InvokeRequest::FIELDS))
            .collect();
        reject_mistakes(&unknown).map_err(Error::invalid)?;
        ignored.extend(warnings::unknown_fields(unknown));
    }
    for name in parsed.shadowed {
        ignored.push(format!(
            "{name} was ignored, because the body also has it in snake case"
        ));
    }
    let small_payload = parsed.request.payload.map(|json| json.get().as_bytes());
    let payload = match large_payload.or(small_payload) {
        Some(payload) => body.slice_ref(payload),
        None => Bytes::from_static(b"null"),
    };
    Ok((parsed.request, payload))
}

/// Builds the request for the invoker.
fn build_request(
    id: &InvocationId,
    payload: Bytes,
    request: &InvokeRequest<'_>,
    space: Space,
) -> Result<ParsedInvokeRequest, Error> {
    let (function_id, qualifier) = Qualifier::split(&request.function_name)
        .map_err(|error| Error::invalid(format!("function_name: {error}")))?;
    let request = invoker::Request {
        id: id.clone(),
        space,
        function_id,
        version: None,
        payload,
        content_type: "application/json".to_owned(),
        call: None,
        trace: TraceContext::default(),
        begun: None,
        is_from_release: false,
        is_rate_counted: false,
        is_latest_named: false,
    };
    Ok(ParsedInvokeRequest { request, qualifier })
}

/// Rejects a body with a byte order mark. Payloads are forwarded byte for byte, so it is not converted.
fn check_encoding(body: &[u8]) -> Result<(), Error> {
    if protocol::text::has_byte_order_mark(body) {
        return Err(Error::invalid(
            "the body is not valid JSON: it has a byte order mark, expected UTF-8 without one",
        ));
    }
    Ok(())
}

/// Parses a rejected body again, more slowly, to report which field is wrong and what was expected.
fn explain_parse_error(body: &[u8]) -> Error {
    let syntax_error =
        |error: serde_json::Error| Error::invalid(format!("the body is not valid JSON: {error}"));
    if let Err(error) = check_encoding(body) {
        return error;
    }
    if let Err(error) = json::validate(body) {
        return syntax_error(error);
    }
    let is_object = body.trim_ascii_start().first() == Some(&b'{');
    let mut deserializer = serde_json::Deserializer::from_slice(body);
    match serde_path_to_error::deserialize::<_, InvokeBody<'_>>(&mut deserializer) {
        Err(error) if is_object => {
            let path = error.path().to_string();
            let field = if matches!(path.as_str(), "." | "?") {
                String::new()
            } else {
                format!("{path}: ")
            };
            match error.into_inner() {
                error if error.classify() == Category::Data => {
                    Error::invalid(format!("{field}{error}"))
                }
                error => syntax_error(error),
            }
        }
        _ => Error::invalid(
            r#"the body is not an object, expected {"function_name": "...", "payload": ...}"#,
        ),
    }
}

fn fail(
    shared: &GatewayState,
    id: &InvocationId,
    failed: &FailedInvocation,
    span: &Span,
) -> Response<AnswerBody> {
    let Failure {
        code,
        component,
        message,
        ..
    } = &failed.failure;
    note_failure(span, *code);
    if *code == ErrorCode::Internal {
        tracing::error!(invocation = %id, %component, message, "invocation failed");
    } else {
        tracing::debug!(invocation = %id, %code, %component, message, "invocation failed");
    }
    let error = Error::from(failed.failure.clone());
    let mut response = error.answer(ErrorFormat::Functions, id, shared.node.name());
    headers::describe_failed(response.headers_mut(), failed);
    response
}

/// The function's result as the member `result`: JSON as it is, other text as a string, other bytes as base64 with the
/// member `encoding`, an empty body as null.
fn answer_body(completed: &CompletedInvocation) -> Result<AnswerBody, Failure> {
    let body = completed.reply.body.expect_whole();
    let content_type = completed.reply.content_type.as_deref();
    if content_type.is_some_and(is_binary) {
        return Ok(wrap_as_base64(body));
    }
    if body.is_empty() {
        return Ok(wrap(Bytes::from_static(b"null")));
    }
    if content_type.is_some_and(is_json) {
        let result = json::validate(body).map_err(|error| {
            let message = format!("the function responded with invalid JSON: {error}");
            Failure::new(
                ErrorCode::MalformedAnswer,
                Component::Function,
                Effect::Finished,
                message,
            )
            .at_node(&completed.node)
        })?;
        return Ok(wrap(body.slice_ref(result)));
    }
    match std::str::from_utf8(body) {
        Ok(text) => {
            let mut answer =
                Vec::with_capacity(ANSWER_START.len() + text.len() + text.len() / 8 + 16);
            answer.extend_from_slice(ANSWER_START);
            serde_json::to_writer(&mut answer, text).expect("a text can be written as JSON");
            answer.push(b'}');
            Ok(AnswerBody::full(answer))
        }
        Err(_) => Ok(wrap_as_base64(body)),
    }
}

fn wrap_as_base64(body: &[u8]) -> AnswerBody {
    let text = base64::engine::general_purpose::STANDARD.encode(body);
    let mut answer = ANSWER_START.to_vec();
    answer.extend_from_slice(format!(r#""{text}","encoding":"base64"}}"#).as_bytes());
    AnswerBody::full(answer)
}

fn wrap(result: Bytes) -> AnswerBody {
    if result.len() > COPY_BYTES_MAX {
        return AnswerBody::Pieces([
            Bytes::from_static(ANSWER_START),
            result,
            Bytes::from_static(b"}"),
        ]);
    }
    let mut answer = Vec::with_capacity(ANSWER_START.len() + result.len() + 1);
    answer.extend_from_slice(ANSWER_START);
    answer.extend_from_slice(&result);
    answer.push(b'}');
    AnswerBody::full(answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_request(body: &str) -> Result<ParsedInvokeRequest, Error> {
        let body = Bytes::copy_from_slice(body.as_bytes());
        let mut scratch = Vec::new();
        let (sent, payload) = parse_body(&body, &mut scratch, &mut Vec::new())?;
        build_request(
            &InvocationId::random(),
            payload,
            &sent,
            Space::default_space(),
        )
    }

    fn refuses(body: &str, expected: &str) {
        let error = read_request(body).expect_err(body);
        assert!(
            format!("{error:?}").contains(expected),
            "{body}\n got {error:?}\nnot {expected}"
        );
    }

    #[test]
    fn refusal_names_field_value_and_expectation() {
        refuses("", "not valid JSON: EOF");
        refuses("{", "not valid JSON: EOF");
        refuses("\u{feff}{}", "it has a byte order mark, expected UTF-8");
        refuses(r#"{"function_name":"\ud800"}"#, "not valid JSON: ");
        refuses("{}x", "not valid JSON: trailing characters");
        refuses("{}", "missing field `function_name`");
        refuses(r#"["f"]"#, "the body is not an object");
        refuses("null", "the body is not an object");
        refuses(
            r#"{"function_name":5}"#,
            "function_name: invalid type: integer `5`, expected",
        );
        refuses(
            r#"{"function_name":null}"#,
            "function_name: invalid type: null, expected",
        );
        refuses(
            r#"{"function_name":"a b"}"#,
            "function_name: a function id may contain only",
        );
        refuses(
            r#"{"function_name":""}"#,
            "function_name: a function id is required",
        );
        refuses(
            r#"{"function_name":"f:"}"#,
            "function_name: a qualifier is $LATEST, the number of a version or the name",
        );
        refuses(
            r#"{"function_name":"f:0"}"#,
            "function_name: a version is a whole number",
        );
        refuses(
            r#"{"function_name":"f","space":7}"#,
            "space: invalid type: integer `7`, expected",
        );
        refuses(
            r#"{"function_name":"f","space":"ab"}"#,
            "space: a space name must have at least 3 characters",
        );
        refuses(
            r#"{"function_name":"f","async":"yes"}"#,
            "async: invalid type: string",
        );
        refuses(
            r#"{"function_name":"f","function_name":"g"}"#,
            "duplicate field `function_name`",
        );
    }

    fn payload(body: &str) -> String {
        let request = read_request(body).expect(body);
        String::from_utf8(request.request.payload.into()).unwrap()
    }

    #[test]
    fn payload_is_forwarded_byte_for_byte() {
        assert_eq!(
            payload(r#"{"function_name":"f","payload": {"b" : 1.00, "a":1e400 } }"#),
            r#"{"b" : 1.00, "a":1e400 }"#
        );
        assert_eq!(
            payload(r#" {"payload":"\u0041","function_name":"\u0066","more":[1]}"#),
            r#""\u0041""#
        );
        assert_eq!(payload(r#"{"function_name":"f"}"#), "null");
        assert_eq!(payload(r#"{"function_name":"f","payload":null}"#), "null");
        let deep = "[".repeat(5_000) + &"]".repeat(5_000);
        assert_eq!(
            payload(&format!(r#"{{"function_name":"f","payload":{deep}}}"#)),
            deep
        );
    }

    #[test]
    fn large_body_has_the_same_result_as_a_small_one() {
        let outcome = |body: &str| {
            let parsed = read_request(body).map_err(|error| error.into_failure().message)?;
            Ok::<_, String>((parsed.request.function_id, parsed.request.payload))
        };
        for body in [
            r#"{"payload": {"a" : [1.00, "\ud800"]} ,"function_name":"f"}"#,
            r#"{"function_name":"f","payload":null}"#,
            r#"{"function_name":"f"}"#,
            r#"{"function_name":"f","payload":[1,2],"payload":3}"#,
            r#"{"function_name":"f","payload":null,"payload":3}"#,
            r#"{"function_name":"f","payload":[1,2,]}"#,
            r#"{"function_name":"f","payload":12x}"#,
            r#"{"payload":[1,2,3,4],"function_name":5}"#,
            r#"{"function_name":"f","payload":[1,2,3,4]}x"#,
        ] {
            let large = body.to_owned() + &" ".repeat(10_000);
            assert_eq!(outcome(&large), outcome(body), "{body}");
        }
    }

    #[test]
    fn json_is_recognized_by_media_type() {
        for (content_type, expected) in [
            ("application/json", true),
            ("Application/JSON; charset=utf-8", true),
            ("application/problem+json", true),
            ("text/plain", false),
            ("application/jsonx", false),
            ("", false),
            ("é+jso", false),
        ] {
            assert_eq!(is_json(content_type), expected, "{content_type:?}");
        }
    }
}
