//! The route through which a running job reports its progress.

use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use background::executions::ProgressReport;
use gateway_core::{CallingFunction, Error, GatewayState, PathParams, Query, body};
use protocol::{Component, Effect, ErrorCode, ExecutionId, Failure, Space};
use serde::Deserialize;
use utoipa::IntoParams;

use super::executions::{ErrorBody, parse_path};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ProgressQuery {
    /// The number that the job received in `x-hearth-attempt`.
    attempt: u32,
}

/// Report the progress of a running job. Only an instance of the job's function can do this, at `HEARTH_URL`.
#[utoipa::path(
    put,
    operation_id = "report_execution_progress",
    path = "/v1/spaces/{space}/executions/{id}/progress",
    tag = "executions",
    params(("space" = Space, Path, description = "The space"), ("id" = ExecutionId, Path, description = "The execution's id"), ProgressQuery),
    request_body(content = serde_json::Value, description = "Any JSON value of up to 4 KiB"),
    responses(
        (status = 204, description = "The value is stored"),
        (status = 403, description = "The caller is not an instance of the job's function", body = ErrorBody),
        (status = 404, description = "There is no such job", body = ErrorBody),
        (status = 409, description = "This attempt is not running", body = ErrorBody),
        (status = 413, description = "The value is too large", body = ErrorBody),
        (status = 429, description = "The attempt reports more than once a second", body = ErrorBody),
    ),
)]
pub(super) async fn report(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(String, String)>,
    Query(query): Query<ProgressQuery>,
    caller: Option<Extension<CallingFunction>>,
    fields: HeaderMap,
    mut sent: Body,
) -> Result<StatusCode, Error> {
    let json = body::read(&fields, &mut sent, &shared.limits).await?;
    let (space, id) = parse_path(&space, &id)?;
    let Some(Extension(caller)) = caller.filter(|caller| caller.space == space) else {
        let why = "only an instance of the job's function can report its progress, at HEARTH_URL";
        let code = ErrorCode::Forbidden;
        return Err(Failure::new(code, Component::Gateway, Effect::Refused, why).into());
    };
    let report = ProgressReport {
        function_id: &caller.function_id,
        attempt: query.attempt,
        json: &json,
    };
    let executions = shared.emitter.executions();
    executions.report_progress(&space, id, report).await?;
    Ok(StatusCode::NO_CONTENT)
}
