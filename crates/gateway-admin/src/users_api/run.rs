//! Runs a user's function to completion, responds with its output, and records an execution.

use std::sync::Arc;
use std::time::Duration;

use accounts::Scope;
use actors::invoker::{self, CompletedInvocation, FailedInvocation, OpenGate};
use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use background::executions::Run;
use gateway_core::spans::{note_failure, open_span};
use gateway_core::{
    AnswerBody, Error, GatewayState, InFlight, PathParams, Requester, body, headers,
};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use protocol::api::InvokeError;
use protocol::function::Contract;
use protocol::invocation::{AnswerRule, Call, TraceContext};
use protocol::{Component, Effect, ErrorCode, Failure, Function, FunctionId, InvocationId};
use serde::de::IgnoredAny;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::Instrument;

use super::functions::Owner;
use super::run_result::{RunResult, end_of};
use crate::config_api::read_body;

/// Run one of the caller's functions; the same as `POST /api/v1/functions/{id}`.
#[utoipa::path(
    post,
    path = "/api/v1/functions/execute/{id}",
    operation_id = "execute_own_function",
    tag = "users",
    params(("id" = FunctionId, Path, description = "The function's id")),
    request_body(content = Option<serde_json::Value>, description = "The payload, if any"),
    responses(
        (status = 201, description = "What the function printed; `x-hearth-outcome` says `ok`, `failed` or `timeout`", body = String, content_type = "text/plain"),
        (status = 404, description = "The caller has no such function", body = InvokeError),
        (status = 502, description = "The function could not be started or reached", body = InvokeError),
        (status = 504, description = "The deadline passed before it ran", body = InvokeError),
    ),
)]
pub(super) async fn execute(
    state: State<Arc<GatewayState>>,
    owner: Owner,
    id: PathParams<String>,
    request: Request,
) -> Result<Response, Error> {
    run(state, owner, id, request).await
}

/// Run one of the caller's functions and return its output.
#[utoipa::path(
    post,
    path = "/api/v1/functions/{id}",
    operation_id = "run_own_function",
    tag = "users",
    params(("id" = FunctionId, Path, description = "The function's id")),
    request_body(content = Option<serde_json::Value>, description = "The payload, if any"),
    responses(
        (status = 201, description = "What the function printed; `x-hearth-outcome` says `ok`, `failed` or `timeout`", body = String, content_type = "text/plain"),
        (status = 404, description = "The caller has no such function", body = InvokeError),
        (status = 502, description = "The function could not be started or reached", body = InvokeError),
        (status = 504, description = "The deadline passed before it ran", body = InvokeError),
    ),
)]
pub(super) async fn run(
    State(shared): State<Arc<GatewayState>>,
    owner: Owner,
    PathParams(id): PathParams<String>,
    request: Request,
) -> Result<Response, Error> {
    let space = owner.may(Scope::Invoke)?;
    let in_flight = shared
        .in_flight
        .enter(Requester::of_space(space.as_str()))?;
    let (fields, payload) = read_body(&shared, request).await?;
    let payload = body::plain(&fields, payload, &shared.limits)?;
    check_payload(&payload)?;
    let stored = shared
        .catalog()
        .get_applied::<Function>(space.as_str(), &id);
    let function = Arc::unwrap_or_clone(stored.await?.record);
    shared.in_flight.assign(
        &in_flight,
        &function.space,
        &function.function_id,
        payload.len(),
    )?;
    let (sender, receiver) = oneshot::channel();
    // Spawn a task so that the outcome is recorded even if the client disconnects.
    let job = run_recorded(Arc::clone(&shared), function, payload, fields, sender);
    shared.tasks.spawn(job);
    let (id, outcome) = receiver.await.map_err(|_| Error::lost())?;
    let mut response = match outcome {
        Ok(ran) => answer(&shared, &in_flight, ran).await?,
        Err(failed) => {
            let mut fields = HeaderMap::new();
            headers::describe_failed(&mut fields, &failed);
            let error = Error::from(failed.failure).with_fields(fields);
            error.into_response()
        }
    };
    let id = headers::text(id.as_str());
    response.headers_mut().insert(headers::INVOCATION, id);
    Ok(response)
}

/// Checks that the payload is JSON or empty.
fn check_payload(payload: &[u8]) -> Result<(), Error> {
    if payload.is_empty() {
        return Ok(());
    }
    match serde_json::from_slice::<IgnoredAny>(payload) {
        Ok(_) => Ok(()),
        Err(error) => {
            let why = format!("the body is not valid JSON: {error}");
            Err(Error::invalid(why))
        }
    }
}

/// The id of a run, and its result.
type Outcome = (InvocationId, Result<RunResult, Box<FailedInvocation>>);

/// Runs a function, records the end of its execution, and sends the result to the waiting handler. The client's disconnect cancels
/// the run, unless that would cost a warm instance.
async fn run_recorded(
    shared: Arc<GatewayState>,
    function: Function,
    payload: Bytes,
    fields: HeaderMap,
    mut sender: oneshot::Sender<Outcome>,
) {
    let begun = begin(&shared, &function).await;
    let id = match &begun {
        Some(run) => run.id().invocation_id(),
        None => InvocationId::random(),
    };
    let invoked = async {
        tokio::select! {
            biased;
            () = cancelled(begun.as_ref()) => Err(Box::new(stopped("the execution was cancelled"))),
            () = sender.closed(), if !has_warm_instances(&function) => Err(Box::new(stopped("the client disconnected"))),
            outcome = invoke(&shared, &id, &function, payload, &fields) => outcome,
        }
    };
    let outcome = match invoked.await {
        Ok(completed) => Ok(RunResult::of_completed(completed)),
        Err(failed) => RunResult::of_failed(failed),
    };
    let Some(run) = begun else {
        let _ = sender.send((id, outcome));
        return;
    };
    let executions = shared.emitter.executions();
    let result_max = executions.settings().result_max.as_u64();
    let end = match &outcome {
        Ok(ran) => ran.end(usize::try_from(result_max).unwrap_or(usize::MAX)),
        Err(failed) => end_of(failed),
    };
    // Record the outcome before responding, so that the client can read it from any node. Do not wait for an
    // unavailable store.
    let recorded = executions
        .end_synchronous_run(&run, &end, Duration::ZERO)
        .await;
    let _ = sender.send((id, outcome));
    if recorded.is_ok() {
        return;
    }
    let timeout = executions.settings().record_timeout;
    let recorded = tokio::select! {
        result = executions.end_synchronous_run(&run, &end, timeout) => result,
        // Do not delay shutdown. Another node's sweep finalizes the execution.
        () = shared.closing.cancelled() => recorded,
    };
    if let Err(error) = recorded {
        tracing::warn!(execution = %run.id(), space = %function.space, function = %function.function_id, %error, "end of execution not recorded; it is shown as running until the sweep ends it");
    }
}

/// Records the start of a run. While the store is unreachable the function still runs, without an execution.
async fn begin(shared: &GatewayState, function: &Function) -> Option<Run> {
    let space = &function.space;
    let id = &function.function_id;
    let limit = function.limits().timeout + function.start_timeout(shared.start_timeout);
    let begun = shared
        .emitter
        .executions()
        .begin_synchronous_run(space, id, limit);
    match begun.await {
        Ok(run) => Some(run),
        Err(error) => {
            tracing::debug!(%space, function = %id, %error, "start of execution not recorded");
            None
        }
    }
}

fn has_warm_instances(function: &Function) -> bool {
    matches!(function.contract(), Some(Contract::Http | Contract::Lambda))
}

async fn cancelled(run: Option<&Run>) {
    match run {
        Some(run) => run.cancelled().await,
        None => std::future::pending().await,
    }
}

fn stopped(why: &str) -> FailedInvocation {
    FailedInvocation {
        failure: Failure::new(
            ErrorCode::Cancelled,
            Component::Gateway,
            Effect::Interrupted,
            why,
        ),
        is_forwarded: false,
        phases: protocol::Phases::default(),
        rate_limit_status: None,
    }
}

async fn invoke(
    shared: &GatewayState,
    id: &InvocationId,
    function: &Function,
    payload: Bytes,
    fields: &HeaderMap,
) -> Result<CompletedInvocation, Box<FailedInvocation>> {
    let begun = Instant::now();
    // HTTP functions receive the invocation's attributes, which a `Call` would replace.
    let call = (function.contract() == Some(Contract::Stdio)).then(|| {
        Arc::new(Call {
            answer: AnswerRule::Output,
            ..Call::default()
        })
    });
    let content_type = if payload.is_empty() {
        ""
    } else {
        "application/json"
    };
    let mut request = invoker::Request {
        id: id.clone(),
        space: function.space.clone(),
        function_id: function.function_id.clone(),
        version: None,
        payload,
        content_type: content_type.to_owned(),
        call,
        trace: TraceContext::default(),
        begun: None,
        is_from_release: false,
        is_rate_counted: false,
        is_latest_named: false,
    };
    let span = open_span(shared, &mut request, fields);
    // Invoke as a job, because only jobs are stopped on a warm instance when their execution is cancelled.
    let invoking = if has_warm_instances(function) {
        shared.node.invoke_job(request, &OpenGate)
    } else {
        shared.node.invoke(request)
    };
    let outcome = invoking.instrument(span.clone()).await;
    let start = match &outcome {
        Ok(completed) => Some(completed.start),
        Err(failed) => {
            note_failure(&span, failed.failure.code);
            None
        }
    };
    shared.invocations.duration(start).record(begun.elapsed());
    outcome
}

/// Builds the response for a successful or failed run.
async fn answer(
    shared: &GatewayState,
    in_flight: &InFlight,
    ran: RunResult,
) -> Result<Response, Error> {
    let mut fields = HeaderMap::with_capacity(10);
    fields.insert(
        headers::NODE,
        headers::text(ran.node.as_deref().unwrap_or(shared.node.name())),
    );
    if let Some(start) = ran.start {
        fields.insert(headers::START, headers::start(start));
    }
    fields.insert(headers::ROUTE, headers::route(ran.is_forwarded));
    if let Some(timing) = headers::server_timing(&ran.phases) {
        fields.insert(headers::SERVER_TIMING, timing);
    }
    if let Some(rate_limit_status) = &ran.rate_limit_status {
        headers::rate_limit(&mut fields, rate_limit_status);
    }
    let ended = &ran.ended;
    let outcome = HeaderValue::from_static(ended.outcome.as_str());
    fields.insert(headers::OUTCOME, outcome);
    if let Some(exit_code) = ended.exit_code {
        fields.insert(headers::EXIT_CODE, HeaderValue::from(exit_code));
    }
    if ended.cut_bytes > 0 {
        fields.insert(headers::CUT, HeaderValue::from(ended.cut_bytes));
    }
    if let Some(code) = ran.code() {
        let error = format!("{code};{}", Component::Function);
        fields.insert(headers::ERROR, headers::text(&error));
    }
    fields.insert(header::CONTENT_TYPE, ran.media_type());
    let output = shared.in_flight.hold_result(in_flight, ran.output).await?;
    let mut response = Response::new(Body::new(AnswerBody::from(output)));
    *response.status_mut() = StatusCode::CREATED;
    *response.headers_mut() = fields;
    Ok(response)
}
