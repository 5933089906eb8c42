//! Sends the whole result or payload of an execution, as it was and not as a field of JSON.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use gateway_core::{AnswerBody, Error, GatewayState, InFlight, PathParams, headers};
use http::{HeaderValue, header};
use protocol::api::ExecutionDetail;
use protocol::{Component, Effect, ErrorCode, ExecutionId, Failure, Space};

use super::executions::{ErrorBody, parse_path, read_current};

const UNKNOWN_TYPE: &str = "application/octet-stream";

/// Download the whole result of an execution.
///
/// The body is the function's response, with its content type. Viewers of the space cannot download it.
#[utoipa::path(
    get,
    operation_id = "download_execution_result",
    path = "/v1/spaces/{space}/executions/{id}/result",
    tag = "executions",
    params(("space" = Space, Path, description = "The space"), ("id" = ExecutionId, Path, description = "The execution's id")),
    responses(
        (status = 200, description = "The result", content(("application/octet-stream"))),
        (status = 404, description = "There is no such execution, or it has no whole result", body = ErrorBody),
        (status = 409, description = "The execution has not finished", body = ErrorBody),
    ),
)]
pub(super) async fn result(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(String, String)>,
) -> Result<Response, Error> {
    let (detail, in_flight) = begin(&shared, &space, &id).await?;
    let execution = detail.execution;
    let status = execution.status;
    let Some(result) = detail.result else {
        let why = format!("execution {id} has no result: its status is {status}");
        return Err(if status.is_end() {
            Error::not_found(why)
        } else {
            let code = ErrorCode::Conflict;
            Failure::new(code, Component::Gateway, Effect::Refused, why).into()
        });
    };
    let executions = shared.emitter.executions();
    let whole = executions.whole_result(&execution.space, execution.id, &result);
    let body = whole.await?.ok_or_else(|| {
        Error::not_found(format!(
            "only the beginning of the result of execution {id} was stored"
        ))
    })?;
    let content_type = result.content_type.unwrap_or_default();
    send(&shared, &in_flight, &content_type, body).await
}

/// Download the whole payload of a failed or expired execution.
///
/// Viewers of the space cannot download it.
#[utoipa::path(
    get,
    operation_id = "download_execution_payload",
    path = "/v1/spaces/{space}/executions/{id}/payload",
    tag = "executions",
    params(("space" = Space, Path, description = "The space"), ("id" = ExecutionId, Path, description = "The execution's id")),
    responses(
        (status = 200, description = "The payload", content(("application/octet-stream"))),
        (status = 404, description = "There is no such execution, or its payload is not kept", body = ErrorBody),
    ),
)]
pub(super) async fn payload(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(String, String)>,
) -> Result<Response, Error> {
    let (detail, in_flight) = begin(&shared, &space, &id).await?;
    let executions = shared.emitter.executions();
    let kept = match detail.payload {
        // The input of a workflow is JSON, and is never truncated.
        Some(input) => {
            let json = Bytes::copy_from_slice(input.value.get().as_bytes());
            Some((input.content_type.unwrap_or_default(), json))
        }
        None => executions.whole_payload(&detail.execution).await?,
    };
    let (content_type, body) = kept.ok_or_else(|| {
        Error::not_found(format!(
            "the payload of execution {id} is not kept: only a failed or expired job keeps it, until it is retried"
        ))
    })?;
    send(&shared, &in_flight, &content_type, body).await
}

/// Reads an execution, and counts the download like a call of its function, so that slow clients cannot fill the memory.
async fn begin(
    shared: &GatewayState,
    space: &str,
    id: &str,
) -> Result<(ExecutionDetail, InFlight), Error> {
    let (space, id) = parse_path(space, id)?;
    let detail = read_current(shared, &space, id).await?;
    let function_id = &detail.execution.function_id;
    let in_flight = shared.in_flight.enter_function(&space, function_id)?;
    Ok((detail, in_flight))
}

async fn send(
    shared: &GatewayState,
    in_flight: &InFlight,
    content_type: &str,
    body: Bytes,
) -> Result<Response, Error> {
    let content_type = match content_type {
        "" => UNKNOWN_TYPE,
        known => known,
    };
    // A function chooses the content and its type, and this origin also serves the console.
    let fields = [
        (header::CONTENT_TYPE, headers::text(content_type)),
        (
            header::CONTENT_DISPOSITION,
            HeaderValue::from_static("attachment"),
        ),
        (
            header::CONTENT_SECURITY_POLICY,
            HeaderValue::from_static("sandbox; default-src 'none'"),
        ),
        (
            header::X_CONTENT_TYPE_OPTIONS,
            HeaderValue::from_static("nosniff"),
        ),
    ];
    let held = shared.in_flight.hold_result(in_flight, body).await?;
    Ok((fields, Body::new(AnswerBody::from(held))).into_response())
}
