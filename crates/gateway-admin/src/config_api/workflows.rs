//! Routes for workflow timelines, callbacks and resumption. The functions API serves them too.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use background::content;
use background::executions::Filter;
use gateway_core::{Error, GatewayState, PathParams, Query, body};
use protocol::workflow::{Resume, Timeline, is_name};
use protocol::{Component, Effect, ErrorCode, Execution, ExecutionId, Failure, Space, api};
use serde::Deserialize;
use utoipa::IntoParams;
use workflows::{CallbackAction, Head, Status, TransitionError, Workflows};

use super::executions::{ErrorBody, page_len, parse_path, parse_space};
use super::{JsonLine, decode};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Page {
    /// Only operations after this many: `next` of the previous page.
    after: Option<usize>,
    /// The maximum number of operations to return. Defaults to 100.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
}

/// List the steps, waits, callbacks and calls of a workflow, and its last invocations.
#[utoipa::path(
    get,
    operation_id = "read_execution_operations",
    path = "/v1/spaces/{space}/executions/{id}/operations",
    tag = "executions",
    params(("space" = Space, Path, description = "The space"), ("id" = ExecutionId, Path, description = "The execution's id"), Page),
    responses(
        (status = 200, description = "A page of the timeline", body = Timeline),
        (status = 404, description = "There is no such workflow", body = ErrorBody),
    ),
)]
pub(super) async fn operations(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(String, String)>,
    Query(page): Query<Page>,
) -> Result<JsonLine<Timeline>, Error> {
    let (space, id) = parse_path(&space, &id)?;
    let after = page.after.unwrap_or(0);
    let len = page_len(page.limit)?;
    let read = shared
        .emitter
        .workflows()?
        .read(&space, id, |state| state.timeline(after, len));
    let timeline = read.await;
    if let Err(workflows::Error::NotFound(_)) = timeline
        && let Ok((job, _)) = shared.emitter.executions().get(&space, id).await
        && let Some(group) = job.group.filter(|_| !job.status.is_end())
    {
        let why = format!(
            "execution {id} has no operations: it is a job, or a workflow that is waiting for its turn in group {group:?}"
        );
        let code = ErrorCode::NotFound;
        return Err(Failure::new(code, Component::Gateway, Effect::Refused, why).into());
    }
    Ok(JsonLine(timeline?))
}

/// Continue a failed or timed-out workflow at the operation that failed, or move a workflow to the live code.
#[utoipa::path(
    post,
    operation_id = "resume_execution",
    path = "/v1/spaces/{space}/executions/{id}/resume",
    tag = "executions",
    params(("space" = Space, Path, description = "The space"), ("id" = ExecutionId, Path, description = "The execution's id")),
    request_body = Option<Resume>,
    responses(
        (status = 200, description = "The workflow, which is resumed or moved", body = Execution),
        (status = 202, description = "The workflow, which still waits for the check of the live code", body = Execution),
        (status = 404, description = "There is no such execution", body = ErrorBody),
        (status = 409, description = "The execution is not a failed workflow, needs `force`, or is incompatible with the live code. Nothing was changed", body = ErrorBody),
    ),
)]
pub(super) async fn resume(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(String, String)>,
    fields: HeaderMap,
    mut sent: Body,
) -> Result<(StatusCode, JsonLine<Execution>), Error> {
    let sent = body::read(&fields, &mut sent, &shared.limits).await?;
    let (space, id) = parse_path(&space, &id)?;
    let options = parse_resume(&decode(sent)?)?;
    if find(&shared, &space, id).await?.is_none() {
        shared.emitter.executions().get(&space, id).await?;
        let why = format!("execution {id} is not a workflow: retry it instead");
        let code = ErrorCode::Conflict;
        let effect = Effect::Refused;
        return Err(Failure::new(code, Component::Gateway, effect, why).into());
    }
    let head = Box::pin(shared.emitter.resume_workflow(&space, id, options)).await?;
    let status = if head.is_moving() {
        StatusCode::ACCEPTED
    } else {
        StatusCode::OK
    };
    Ok((status, JsonLine(head.to_execution())))
}

/// Complete a callback of a workflow with a result.
#[utoipa::path(
    post,
    operation_id = "succeed_callback",
    path = "/v1/spaces/{space}/executions/callbacks/{callback}/succeed",
    tag = "executions",
    params(("space" = Space, Path, description = "The space"), ("callback" = String, Path, description = "The callback's id")),
    request_body(content = serde_json::Value, description = "The result, which the workflow gets as text"),
    responses(
        (status = 204, description = "The callback was completed with this result, by this request or an earlier one"),
        (status = 404, description = "There is no such callback", body = ErrorBody),
        (status = 409, description = "The callback or its workflow has already finished with another outcome", body = ErrorBody),
    ),
)]
pub(super) async fn succeed(
    State(shared): State<Arc<GatewayState>>,
    PathParams(path): PathParams<(String, String)>,
    fields: HeaderMap,
    mut sent: Body,
) -> Result<StatusCode, Error> {
    let sent = body::read(&fields, &mut sent, &shared.limits).await?;
    send(&shared, path, CallbackAction::succeed(&sent)).await
}

/// Complete a callback of a workflow with an error.
#[utoipa::path(
    post,
    operation_id = "fail_callback",
    path = "/v1/spaces/{space}/executions/callbacks/{callback}/fail",
    tag = "executions",
    params(("space" = Space, Path, description = "The space"), ("callback" = String, Path, description = "The callback's id")),
    request_body(content = serde_json::Value, description = "An object with `ErrorType`, `ErrorMessage` and `ErrorData`, all optional"),
    responses(
        (status = 204, description = "The callback was completed with this error, by this request or an earlier one"),
        (status = 404, description = "There is no such callback", body = ErrorBody),
        (status = 409, description = "The callback or its workflow has already finished with another outcome", body = ErrorBody),
    ),
)]
pub(super) async fn fail(
    State(shared): State<Arc<GatewayState>>,
    PathParams(path): PathParams<(String, String)>,
    fields: HeaderMap,
    mut sent: Body,
) -> Result<StatusCode, Error> {
    let sent = body::read(&fields, &mut sent, &shared.limits).await?;
    send(&shared, path, CallbackAction::fail(&sent)).await
}

/// Send a heartbeat to keep a workflow callback from timing out.
#[utoipa::path(
    post,
    operation_id = "heartbeat_callback",
    path = "/v1/spaces/{space}/executions/callbacks/{callback}/heartbeat",
    tag = "executions",
    params(("space" = Space, Path, description = "The space"), ("callback" = String, Path, description = "The callback's id")),
    responses(
        (status = 204, description = "The callback is still open"),
        (status = 404, description = "There is no such callback", body = ErrorBody),
        (status = 409, description = "The callback or its workflow has ended", body = ErrorBody),
    ),
)]
pub(super) async fn heartbeat(
    State(shared): State<Arc<GatewayState>>,
    PathParams(path): PathParams<(String, String)>,
) -> Result<StatusCode, Error> {
    send(&shared, path, Ok(CallbackAction::Heartbeat)).await
}

async fn send(
    shared: &GatewayState,
    (space, id): (String, String),
    action: Result<CallbackAction, TransitionError>,
) -> Result<StatusCode, Error> {
    let space = parse_space(&space)?;
    let action = action.map_err(workflows::Error::from)?;
    shared
        .emitter
        .workflows()?
        .callback(&space, &id, &action)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Returns the workflow service if `id` belongs to a workflow rather than an ordinary execution.
pub(super) async fn find<'a>(
    shared: &'a GatewayState,
    space: &Space,
    id: ExecutionId,
) -> Result<Option<&'a Workflows>, Error> {
    let Ok(workflows) = shared.emitter.workflows() else {
        return Ok(None);
    };
    match workflows.head(space, id).await {
        Ok(_) => Ok(Some(workflows)),
        Err(workflows::Error::NotFound(_)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Reads a workflow with its input and its result. Returns `None` if there is no such workflow.
pub(super) async fn read_detail(
    shared: &GatewayState,
    space: &Space,
    id: ExecutionId,
) -> Result<Option<api::ExecutionDetail>, Error> {
    let Ok(workflows) = shared.emitter.workflows() else {
        return Ok(None);
    };
    let result_max = shared.emitter.executions().settings().result_max;
    let bytes_max = usize::try_from(result_max.as_u64()).unwrap_or(usize::MAX);
    match workflows
        .read(space, id, |state| detail(state, bytes_max))
        .await
    {
        Ok(detail) => Ok(Some(detail)),
        Err(workflows::Error::NotFound(_)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Describes a workflow with its input and its full result or error. `bytes_max` limits the error, and also the input
/// unless the workflow failed.
pub(super) fn detail(state: &workflows::State, bytes_max: usize) -> api::ExecutionDetail {
    let head = &state.head;
    let outcome = state.outcome();
    let mut execution = head.to_execution();
    if let (Some(shown), Some(error)) = (&mut execution.error, &outcome.error) {
        shown.message = error.shortened(bytes_max).to_string();
    }
    let result = (head.status == Status::Succeeded && !head.lacks_result()).then(|| {
        let shown = content::payload(&outcome.result_json(), "application/json", usize::MAX);
        api::ExecutionResult {
            status: 200,
            content_type: shown.content_type,
            bytes: shown.bytes,
            truncated: shown.truncated,
            value: shown.value,
            encoding: shown.encoding,
            url: None,
        }
    });
    // Clients poll a running workflow, so they get a large input only after a failure.
    let has_failed = matches!(head.status, Status::Failed | Status::TimedOut);
    api::ExecutionDetail {
        progress: None,
        progress_at_ms: None,
        execution,
        result,
        payload: (has_failed || (!head.is_reduced() && state.input().len() <= bytes_max))
            .then(|| content::payload(state.input().as_bytes(), "application/json", usize::MAX)),
        logs: format!(
            "/v1/spaces/{}/functions/{}/logs",
            head.space, head.function_id
        ),
    }
}

/// Checks the parameter `name` of a list.
pub(super) fn check_name(name: &str, filter: &Filter) -> Result<(), Error> {
    let expected = if !is_name(name) {
        "1 to 64 letters, digits, - and _"
    } else if filter.function_id.is_none() {
        "the parameter function as well, because workflow names are only unique per function"
    } else {
        return Ok(());
    };
    let why = format!("name is {name:?}, expected {expected}");
    Err(Error::invalid(why))
}

/// Adds the workflows to a page of other executions.
pub(super) async fn add_to_page(
    shared: &GatewayState,
    (space, filter, name): (&Space, &Filter, Option<String>),
    (after, len_max): (Option<ExecutionId>, usize),
    page: api::Executions,
) -> Result<api::Executions, Error> {
    let statuses = filter.status.map(|wanted| {
        Status::ALL
            .into_iter()
            .filter(|status| status.of_execution() == wanted)
            .collect()
    });
    let (Ok(workflows), false) = (
        shared.emitter.workflows(),
        statuses.as_ref().is_some_and(Vec::is_empty),
    ) else {
        return Ok(page);
    };
    let of_workflows = workflows::Filter {
        function_id: filter.function_id.clone(),
        group: filter.group.clone(),
        name,
        statuses,
        since_ms: filter.since_ms,
        ..workflows::Filter::default()
    };
    let more = workflows.list(space, &of_workflows, after, len_max).await?;
    let mut executions = page.executions;
    let mut next = page.next.max(more.next);
    let found = more.heads.iter().map(Head::to_execution);
    executions.extend(found.filter(|workflow| filter.accepts_delay(workflow)));
    // The merged list is only complete down to the newer of the two page boundaries.
    executions.retain(|execution| Some(execution.id) >= next);
    executions.sort_by_key(|execution| std::cmp::Reverse(execution.id));
    if executions.len() > len_max {
        executions.truncate(len_max);
        next = executions.last().map(|execution| execution.id);
    }
    Ok(api::Executions { executions, next })
}

/// Parses the resume options. Requires an object explicitly, because serde would also accept an array.
fn parse_resume(body: &[u8]) -> Result<Resume, Error> {
    let refused = |why: String| {
        Error::invalid(format!(
            "the body cannot be read, expected none or an object with the booleans force and latest: {why}"
        ))
    };
    if body.trim_ascii().is_empty() {
        return Ok(Resume::default());
    }
    let sent: serde_json::Value =
        serde_json::from_slice(body).map_err(|why| refused(why.to_string()))?;
    if sent.is_null() {
        return Ok(Resume::default());
    }
    if !sent.is_object() {
        return Err(refused(format!("it is {:.100}", sent.to_string())));
    }
    serde_path_to_error::deserialize(sent).map_err(|why| refused(why.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_of_a_resumption_are_an_object_or_absent() {
        for (body, force) in [("", false), ("null", false), (r#"{"force":true}"#, true)] {
            assert_eq!(parse_resume(body.as_bytes()).unwrap().force, force);
        }
        for (body, expected) in [
            ("[true]", "force and latest: it is [true]"),
            ("7", "force and latest: it is 7"),
            (r#"{"force":1}"#, "force: invalid type: integer `1`"),
        ] {
            let error = format!("{:?}", parse_resume(body.as_bytes()).unwrap_err());
            assert!(error.contains(expected), "{body}: {error}");
        }
    }
}
