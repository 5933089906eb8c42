//! Executions, which any node can read, cancel and retry. The functions API has the same routes.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use background::destinations;
use background::executions::{self, Filter};
use gateway_core::{Error, GatewayState, PathParams, Query};
use protocol::api::{self, Errors, ExecutionDetail, Executions, InvokeError};
use protocol::execution::{Retried, Status, check_group};
use protocol::{Execution, ExecutionId, FunctionId, Space};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use workflows::ErrorObject;

use super::JsonLine;
use super::execution_results::wait_for_any;
use super::execution_search::search;
use super::workflows::{add_to_page, check_name, find, read_detail};

/// The default and the maximum number of executions on a page.
const PAGE_LEN: usize = 100;
const PAGE_LEN_MAX: usize = 1_000;

/// How long a cancellation waits for a running job to stop. It is short, because clients do not expect this request to wait.
const CANCEL_WAIT: Duration = Duration::from_secs(3);

/// An error, in the format of the listener.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
#[schema(as = ExecutionError)]
#[expect(dead_code, reason = "only describes the errors")]
pub(super) enum ErrorBody {
    Functions(InvokeError),
    Config(Errors),
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Page {
    /// Only executions of this function.
    function: Option<String>,
    /// Only executions of this group.
    group: Option<String>,
    /// Only the workflow with this name; needs `function`.
    name: Option<String>,
    /// Only executions with this idempotency key or workflow name, or whose ID ends with these eight or more characters.
    search: Option<String>,
    /// Only executions with this status: `queued`, `running`, `succeeded` and so on.
    status: Option<String>,
    /// `true` for only the executions that are waiting for their earliest start time, `false` for only the others.
    delayed: Option<bool>,
    /// Only executions that were accepted since this time, in milliseconds since 1970.
    since: Option<u64>,
    /// Only executions after this one: `next` of the previous page.
    after: Option<String>,
    /// The maximum number of executions to return. Defaults to 100.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Wait {
    /// How long to wait for the execution to finish, such as `30s`, and at most `60s`. Check `status` in the response.
    #[param(example = "30s")]
    wait: Option<String>,
}

/// List the executions of a space, newest first.
#[utoipa::path(
    get,
    operation_id = "list_executions",
    path = "/v1/spaces/{space}/executions",
    tag = "executions",
    params(("space" = Space, Path, description = "The space"), Page),
    responses((status = 200, description = "A page of executions", body = Executions)),
)]
pub(super) async fn list(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<String>,
    Query(page): Query<Page>,
) -> Result<JsonLine<api::Executions>, Error> {
    let space = parse_space(&space)?;
    Ok(JsonLine(page.read(&shared, &space).await?))
}

impl Page {
    /// Limits the page to executions of one function.
    pub(crate) fn of_function(self, id: &FunctionId) -> Self {
        Self {
            function: Some(id.to_string()),
            ..self
        }
    }

    /// Reads the page.
    ///
    /// # Errors
    /// When a parameter is invalid, or the store fails.
    pub(crate) async fn read(
        self,
        shared: &GatewayState,
        space: &Space,
    ) -> Result<api::Executions, Error> {
        let limit = page_len(self.limit)?;
        let function_id = self.function.map(|id| id.parse::<FunctionId>());
        let function_id = function_id.transpose();
        let function_id =
            function_id.map_err(|error| Error::invalid(format!("function: {error}")))?;
        if let Some(group) = &self.group {
            check_group(group).map_err(Error::invalid)?;
        }
        let filter = Filter {
            function_id,
            group: self.group,
            status: self.status.as_deref().map(parse_status).transpose()?,
            is_delayed: self.delayed,
            since_ms: self.since,
            workflow_name: self.name.clone(),
        };
        let after = self.after.as_deref().map(parse_id).transpose();
        let after = after.map_err(|why| Error::invalid(format!("after: {why}")))?;
        if let Some(text) = self.search.filter(|text| !text.is_empty()) {
            if self.name.is_some() {
                return Err(Error::invalid(
                    "search and name are both set, expected only one",
                ));
            }
            return Box::pin(search(shared, space, &text, &filter, after)).await;
        }
        let jobs = shared
            .emitter
            .executions()
            .list(space, &filter, after, limit);
        let Some(name) = self.name else {
            return add_to_page(shared, (space, &filter, None), (after, limit), jobs.await?).await;
        };
        check_name(&name, &filter)?;
        let empty = api::Executions {
            executions: Vec::new(),
            next: None,
        };
        let started =
            add_to_page(shared, (space, &filter, Some(name)), (after, limit), empty).await?;
        if !started.executions.is_empty() {
            return Ok(started);
        }
        // A workflow that waits for its group is still a job, which only a scan can find.
        Ok(jobs.await?)
    }
}

/// Read an execution, with its result, or with its payload if it failed or is being retried.
#[utoipa::path(
    get,
    operation_id = "read_execution",
    path = "/v1/spaces/{space}/executions/{id}",
    tag = "executions",
    params(("space" = Space, Path, description = "The space"), ("id" = ExecutionId, Path, description = "The execution's id"), Wait),
    responses(
        (status = 200, description = "The execution", body = ExecutionDetail),
        (status = 404, description = "There is no such execution", body = ErrorBody),
    ),
)]
pub(super) async fn read(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(String, String)>,
    Query(query): Query<Wait>,
) -> Result<JsonLine<api::ExecutionDetail>, Error> {
    let (space, id) = parse_path(&space, &id)?;
    let executions = shared.emitter.executions();
    let mut finished = None;
    if let Some(wait) = query.wait {
        let wait = api::parse_wait(&wait).map_err(Error::invalid)?;
        let mut results = Box::pin(wait_for_any(&shared, &space, &[id], wait)).await?;
        finished = results.finished.pop();
    }
    let mut detail = match finished {
        Some(detail) => detail,
        None => read_current(&shared, &space, id).await?,
    };
    if detail.execution.workflow.is_none() {
        detail.payload = executions.payload(&detail.execution).await?;
    }
    Ok(JsonLine(detail))
}

/// Reads a workflow, or a job without its payload.
pub(super) async fn read_current(
    shared: &GatewayState,
    space: &Space,
    id: ExecutionId,
) -> Result<ExecutionDetail, Error> {
    let found = shared.emitter.executions().detail(space, id).await;
    if let Err(executions::Error::NotFound { .. }) = found
        && let Some(detail) = read_detail(shared, space, id).await?
    {
        return Ok(detail);
    }
    Ok(found?)
}

/// Cancel a queued or running execution.
///
/// For a running job, this waits up to 3 seconds for the run to end. If it takes longer, the status is still `running`, and
/// `cancelRequestedAtMs` is set.
#[utoipa::path(
    delete,
    operation_id = "cancel_execution",
    path = "/v1/spaces/{space}/executions/{id}",
    tag = "executions",
    params(("space" = Space, Path, description = "The space"), ("id" = ExecutionId, Path, description = "The execution's id")),
    responses(
        (status = 200, description = "The execution, even if it was already cancelled", body = Execution),
        (status = 404, description = "There is no such execution", body = ErrorBody),
        (status = 409, description = "The execution has already finished with another status", body = ErrorBody),
    ),
)]
pub(super) async fn cancel(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(String, String)>,
) -> Result<JsonLine<Execution>, Error> {
    let (space, id) = parse_path(&space, &id)?;
    let cancelled = shared.emitter.executions().cancel(&space, id).await;
    if let Err(executions::Error::NotFound { .. }) = cancelled
        && let Some(workflows) = find(&shared, &space, id).await?
    {
        let error = ErrorObject::new("Execution.Stopped", "the execution was cancelled");
        return Ok(JsonLine(
            workflows.stop(&space, id, &error).await?.to_execution(),
        ));
    }
    let (execution, notification) = cancelled?;
    if execution.is_cancelling() {
        // The cancellation is stored, so a failure to read its outcome is not an error.
        let results = Box::pin(wait_for_any(&shared, &space, &[id], CANCEL_WAIT)).await;
        let finished = results.ok().and_then(|mut results| results.finished.pop());
        return Ok(JsonLine(finished.map_or(execution, |job| job.execution)));
    }
    let Some(notification) = notification else {
        return Ok(JsonLine(execution));
    };
    let notified = destinations::notify_execution_end(
        &shared.emitter,
        notification,
        None,
        None,
        Duration::ZERO,
    );
    // The execution is cancelled in any case. If this node cannot notify the destinations, the sweep does.
    let notified = notified.await.unwrap_or_else(|failure| {
        tracing::info!(execution = %id, error = %failure, "notification of cancelled execution postponed");
        Vec::new()
    });
    Ok(JsonLine(Execution {
        told: notified,
        ..execution
    }))
}

/// Run a failed or expired execution again, as a new one with the same payload, or run a job in backoff now.
#[utoipa::path(
    post,
    operation_id = "retry_execution",
    path = "/v1/spaces/{space}/executions/{id}/retry",
    tag = "executions",
    params(("space" = Space, Path, description = "The space"), ("id" = ExecutionId, Path, description = "The execution's id")),
    responses(
        (status = 202, description = "The new execution; a repeated request returns the same one. A job in backoff keeps its ID", body = Retried),
        (status = 404, description = "There is no such execution, or its function is gone", body = ErrorBody),
        (status = 409, description = "The execution has not failed and is not in backoff, or its payload is not kept", body = ErrorBody),
    ),
)]
pub(super) async fn retry(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(String, String)>,
) -> Result<(StatusCode, JsonLine<Retried>), Error> {
    let (space, id) = parse_path(&space, &id)?;
    if shared.closing.is_cancelled() {
        return Err(Error::draining());
    }
    if find(&shared, &space, id).await?.is_some() {
        let why = "it is a workflow, whose steps would run again: resume it".to_owned();
        return Err(executions::Error::NotRetryable { id, why }.into());
    }
    let retried =
        executions::retry(shared.emitter.jobs(), &space, id, shared.queued_age_max).await?;
    Ok((StatusCode::ACCEPTED, JsonLine(retried)))
}

/// Delete a failed or expired job with its payload, to free its storage.
#[utoipa::path(
    post,
    operation_id = "delete_execution",
    path = "/v1/spaces/{space}/executions/{id}/delete",
    tag = "executions",
    params(("space" = Space, Path, description = "The space"), ("id" = ExecutionId, Path, description = "The execution's id")),
    responses(
        (status = 204, description = "The job is deleted"),
        (status = 404, description = "There is no such execution", body = ErrorBody),
        (status = 409, description = "The execution has not failed or expired, or is a workflow", body = ErrorBody),
    ),
)]
pub(super) async fn delete(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(String, String)>,
) -> Result<StatusCode, Error> {
    let (space, id) = parse_path(&space, &id)?;
    if find(&shared, &space, id).await?.is_some() {
        let why = "it is a workflow, which stays for its retention period".to_owned();
        return Err(executions::Error::NotDeletable { id, why }.into());
    }
    shared
        .emitter
        .executions()
        .delete_failed(&space, id)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) fn page_len(limit: Option<usize>) -> Result<usize, Error> {
    let limit = limit.unwrap_or(PAGE_LEN);
    if !(1..=PAGE_LEN_MAX).contains(&limit) {
        let why = format!("limit is {limit}, expected 1 to {PAGE_LEN_MAX}");
        return Err(Error::invalid(why));
    }
    Ok(limit)
}

pub(super) fn parse_path(space: &str, id: &str) -> Result<(Space, ExecutionId), Error> {
    let space = parse_space(space)?;
    let id = parse_id(id).map_err(Error::invalid)?;
    Ok((space, id))
}

pub(super) fn parse_space(space: &str) -> Result<Space, Error> {
    let parsed = space.parse::<Space>();
    parsed.map_err(|error| Error::invalid(format!("space: {error}")))
}

fn parse_id(id: &str) -> Result<ExecutionId, String> {
    let parsed = id.parse::<ExecutionId>();
    parsed.map_err(|error| error.to_string())
}

fn parse_status(text: &str) -> Result<Status, Error> {
    let status = text.parse::<Status>().ok();
    status.ok_or_else(|| {
        let all = Status::NAMES.join(", ");
        Error::invalid(format!("status is \"{text}\", expected one of: {all}"))
    })
}
