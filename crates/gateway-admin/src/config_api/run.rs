//! Runs a user's command in a new or a running instance of a function. See docs/adr/0075.

use std::sync::Arc;
use std::time::Duration;

use accounts::audit::AuditOutcome;
use accounts::{Caller, Scope};
use actors::invoker;
use axum::Extension;
use axum::body::{Body, BodyDataStream, Bytes};
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, TryStreamExt, stream};
use gateway_core::access::may;
use gateway_core::revocation::Interactive;
use gateway_core::{AuditNote, Error, GatewayState, PathParams, ReadDeadline};
use http::header;
use http1::server::FullDuplex;
use protocol::api::Errors;
use protocol::application::Application;
use protocol::function::Contract;
use protocol::id::InvalidId;
use protocol::invocation::{self, Call, RequestStream, StreamKind, TraceContext};
use protocol::one_off::{
    DURATION_MAX, ExecCommand, JsonLines, OneOff, RunCommand, RunOutput, json_line,
};
use protocol::{Component, Effect, ErrorCode, Failure, Function, FunctionId, InvocationId, Space};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

const FIRST_LINE_TIMEOUT: Duration = Duration::from_secs(10);
const COMMAND_LINE: &str = r#"{"command": ["PROGRAM", "ARGUMENT"]}"#;

/// The maximum size of a command line, which must fit into the header of a peer message.
const COMMAND_BYTES_MAX: usize = 32 * 1024;

/// Run a command in a new instance of the live version.
///
/// The request and response are JSON Lines, streamed in both directions. Empty lines are ignored. After the first line,
/// the client sends `{"stdin": "BASE64"}` and `{"resize": {"rows": 24, "columns": 80}}`. The server sends `{"stdout":
/// "BASE64"}` and `{"stderr": "BASE64"}`, and finally `{"exit": {"code": 0}}` or `{"error": "TEXT"}`. Closing the
/// connection kills the command.
#[utoipa::path(
    post,
    operation_id = "run_command",
    path = "/v1/spaces/{space}/functions/{id}/run",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = FunctionId, Path, description = "The function's id")),
    request_body(content = RunCommand, description = "The first line"),
    responses(
        (status = 200, description = "The command's output and exit status", content_type = "application/x-ndjson", body = String),
        (status = 400, description = "The first line is not valid, or the function cannot run commands", body = Errors),
        (status = 404, description = "There is no such function", body = Errors),
        (status = 503, description = "No node has enough capacity", body = Errors),
    ),
)]
pub(super) async fn run(
    State(shared): State<Arc<GatewayState>>,
    note: AuditNote,
    PathParams((space, id)): PathParams<(String, String)>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Error> {
    let mut body = request.into_body().into_data_stream();
    let (command, rest) = read_first_line::<RunCommand>(&mut body, COMMAND_LINE).await?;
    let function = admit(&shared, &note, &caller, (&space, &id), &command.command)?;
    if function.with_user_command(&command).is_none() {
        return Err(Error::invalid(format!(
            "function {id} cannot run a command, expected a function with an image or of type process"
        )));
    }
    let catalog = shared.catalog().on_behalf_of(&caller);
    catalog.require_isolation(&function).await?;
    relay(
        shared,
        &note,
        function,
        OneOff::Command(command),
        (rest, body),
    )
    .await
}

/// Run a command inside a running instance of the live version.
///
/// The request and response are JSON Lines, as for a command in a new instance. The command has the user, variables,
/// files and limits of the instance. Closing the connection kills the command.
#[utoipa::path(
    post,
    operation_id = "exec_command",
    path = "/v1/spaces/{space}/functions/{id}/exec",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = FunctionId, Path, description = "The function's id")),
    request_body(content = ExecCommand, description = "The first line"),
    responses(
        (status = 200, description = "The command's output and exit status", content_type = "application/x-ndjson", body = String),
        (status = 400, description = "The first line is not valid, or the function has no instances that keep running", body = Errors),
        (status = 404, description = "There is no such function", body = Errors),
        (status = 409, description = "No running instance matches the request", body = Errors),
    ),
)]
pub(super) async fn exec(
    State(shared): State<Arc<GatewayState>>,
    note: AuditNote,
    PathParams((space, id)): PathParams<(String, String)>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Error> {
    let mut body = request.into_body().into_data_stream();
    let (command, rest) = read_first_line::<ExecCommand>(&mut body, COMMAND_LINE).await?;
    let function = admit(&shared, &note, &caller, (&space, &id), &command.command)?;
    if !matches!(function.contract(), Some(Contract::Http | Contract::Lambda)) {
        return Err(Error::invalid(format!(
            "function {id} has no instances to enter, expected a container or process with the http or lambda contract"
        )));
    }
    relay(shared, &note, function, OneOff::Exec(command), (rest, body)).await
}

/// Audits and authorises a command, and returns the function's record in service.
fn admit(
    shared: &GatewayState,
    note: &AuditNote,
    caller: &Caller,
    (space, id): (&str, &str),
    command: &[String],
) -> Result<Arc<Function>, Error> {
    check_command(command)?;
    // Record only the program, because the arguments may contain secrets.
    note.detail("program", command.first());
    find_in_service(shared, caller, space, id)
}

/// Returns a function's record in service, if the caller may run commands in it.
pub(super) fn find_in_service(
    shared: &GatewayState,
    caller: &Caller,
    space: &str,
    id: &str,
) -> Result<Arc<Function>, Error> {
    let not_found = |_: InvalidId| Error::function_not_found(id);
    let space: Space = space.parse().map_err(not_found)?;
    let function_id = id.parse().map_err(not_found)?;
    let registry = shared.node.registry();
    let Some(registered) = registry.in_service(&space, &function_id) else {
        let applications = registry.table::<Application>().of_space(space.as_str());
        let mut applications = applications.map(|stored| &stored.record);
        return Err(
            match applications.find(|application| application.live.is_none()) {
                Some(application) => not_released(id, application),
                None => Error::function_not_found(id),
            },
        );
    };
    authorize(shared, caller, &registered.function)?;
    Ok(Arc::clone(&registered.function))
}

/// A failed first release removes its functions, which users still expect to find.
fn not_released(id: &str, application: &Application) -> Error {
    let name = &application.name;
    let message = format!(
        "function {id} is not in service: application {name} has no functions until its first release succeeds; \
         `hearth releases {name}` shows the state of that release"
    );
    let failure = Failure::new(
        ErrorCode::NotFound,
        Component::Gateway,
        Effect::Refused,
        message,
    );
    failure.into()
}

/// Runs a command whose input is `rest` followed by `body`, and streams its output.
async fn relay(
    shared: Arc<GatewayState>,
    note: &AuditNote,
    function: Arc<Function>,
    command: OneOff,
    (rest, body): (Bytes, BodyDataStream),
) -> Result<Response, Error> {
    let pieces = body.map_err(|error| Error::body_broken(&error).into_failure());
    let input = RequestStream::new(
        StreamKind::Chunked,
        stream::iter([Ok(rest)]).chain(pieces).boxed(),
    );
    let request = one_off_request(&function, command, Some(input));
    let invocation::Body::Stream(output) = shared.node.run_one_off(request).await?.body else {
        return Err(Error::lost());
    };
    note.outcome(AuditOutcome::Accepted);
    let lines =
        output.map(|piece| Ok::<_, !>(piece.unwrap_or_else(|failure| error_line(&failure))));
    Ok(interactive_response(
        shared,
        function,
        Body::from_stream(lines),
    ))
}

/// A response that streams while its request does, and ends when the caller loses access to the function.
pub(super) fn interactive_response(
    shared: Arc<GatewayState>,
    function: Arc<Function>,
    lines: Body,
) -> Response {
    let interactive = Interactive {
        authorize: Arc::new(move |caller| authorize(&shared, caller, &function)),
        last_piece: error_line,
    };
    let headers = [(header::CONTENT_TYPE, "application/x-ndjson")];
    (
        headers,
        Extension(FullDuplex),
        Extension(ReadDeadline(Instant::now() + DURATION_MAX)),
        Extension(interactive),
        lines,
    )
        .into_response()
}

fn error_line(failure: &Failure) -> Bytes {
    let line = json_line(&RunOutput::Error(failure.to_string()));
    // The newline terminates any partial line.
    [&b"\n"[..], &line].concat().into()
}

fn authorize(shared: &GatewayState, caller: &Caller, function: &Function) -> Result<(), Error> {
    may(caller, &function.space, Scope::Write)?;
    let catalog = shared.catalog().on_behalf_of(caller);
    Ok(catalog.authorize_command(function)?)
}

/// The request for an instance of exactly this record.
pub(super) fn one_off_request(
    function: &Function,
    one_off: OneOff,
    stream: Option<RequestStream>,
) -> invoker::Request {
    let call = Call {
        one_off: Some(Box::new(one_off)),
        may_stream: stream.is_some(),
        stream,
        ..Call::default()
    };
    invoker::Request {
        id: InvocationId::random(),
        space: function.space.clone(),
        function_id: function.function_id.clone(),
        version: function.version,
        payload: Bytes::new(),
        content_type: String::new(),
        call: Some(Arc::new(call)),
        trace: TraceContext::default(),
        begun: None,
        is_from_release: false,
        is_rate_counted: false,
        is_latest_named: false,
    }
}

/// Returns the first line, and the bytes that were read after it.
pub(super) async fn read_first_line<T: DeserializeOwned>(
    body: &mut BodyDataStream,
    expected: &str,
) -> Result<(T, Bytes), Error> {
    let until = Instant::now() + FIRST_LINE_TIMEOUT;
    let mut lines = JsonLines::default();
    loop {
        let piece = tokio::time::timeout_at(until, body.try_next())
            .await
            .map_err(|_| Error::body_slow(FIRST_LINE_TIMEOUT))?
            .map_err(|error| Error::body_broken(&error))?;
        lines.push(piece.as_deref().unwrap_or(b"\n"));
        match lines.take().map_err(|why| invalid_line(expected, &why))? {
            Some(first) => return Ok((first, lines.into_rest())),
            None if piece.is_none() => return Err(invalid_line(expected, "the body is empty")),
            None => {}
        }
    }
}

fn check_command(command: &[String]) -> Result<(), Error> {
    if command.first().is_none_or(String::is_empty) {
        return Err(invalid_line(COMMAND_LINE, "command names no program"));
    }
    if command.iter().any(|word| word.contains('\0')) {
        return Err(invalid_line(COMMAND_LINE, "command has a NUL character"));
    }
    let bytes: usize = command.iter().map(|word| word.len() + 1).sum();
    if bytes > COMMAND_BYTES_MAX {
        return Err(invalid_line(
            COMMAND_LINE,
            &format!("command has {bytes} bytes, the limit is {COMMAND_BYTES_MAX}"),
        ));
    }
    Ok(())
}

fn invalid_line(expected: &str, why: &str) -> Error {
    Error::invalid(format!(
        "the first line cannot be read, expected {expected}: {why}"
    ))
}
