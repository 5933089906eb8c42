//! Reads, lists and stops durable executions.

use std::time::Duration;

use accounts::Scope;
use axum::Json;
use axum::body::Bytes;
use gateway_core::{Error, PathParams, Query};
use protocol::time::duration_ms;
use protocol::{Qualifier, Version};
use serde::Deserialize;
use serde_json::{Value, json};
use utoipa::IntoParams;
use workflows::{ErrorObject, Filter, HistoryQuery, Status};

use super::{check_name, page_len, parse_arn, parse_marker, refused};
use crate::context::Context;
use crate::function_request::{FunctionRequest, QualifierQuery};
use crate::name::{FunctionRef, invalid};

/// AWS statuses that Hearth never uses.
const UNUSED_STATUSES: [&str; 3] = ["PAUSING", "PAUSED", "DELETING"];

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(rename_all = "PascalCase")]
pub(super) struct WithData {
    /// Whether payloads, results and errors are included; true if it is omitted.
    include_execution_data: Option<bool>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Paging {
    /// Whether events come newest first, and executions oldest first.
    reverse_order: Option<bool>,
    /// The `NextMarker` of the previous page.
    marker: Option<String>,
    /// The maximum number of items; 100 if omitted or 0.
    #[param(maximum = 1000)]
    max_items: Option<usize>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Selection {
    /// Only the execution with this name.
    durable_execution_name: Option<String>,
    /// Only executions that were started at this time or later.
    started_after: Option<String>,
    /// Only executions that were started before this time.
    started_before: Option<String>,
}

/// Read a durable execution (AWS Lambda's `GetDurableExecution`).
#[utoipa::path(
    get,
    path = "/2025-12-01/durable-executions/{arn}",
    operation_id = "aws_get_durable_execution",
    tag = "aws",
    params(("arn" = String, Path, description = "The ARN of the execution"), WithData),
    responses((status = 200, description = "The execution", body = Value), (status = 404, description = "There is no such execution")),
)]
pub(super) async fn get(
    context: Context,
    PathParams(arn): PathParams<String>,
    Query(query): Query<WithData>,
) -> Result<Json<Value>, Error> {
    context.may(Scope::Read)?;
    let workflows = context.shared.emitter.workflows()?;
    let includes_data = query.include_execution_data != Some(false);
    let read = workflows.read(&context.space, parse_arn(&arn)?, |state| {
        workflows.arns().detail(state, includes_data)
    });
    Ok(Json(read.await?))
}

/// Read the events of a durable execution (AWS Lambda's `GetDurableExecutionHistory`).
#[utoipa::path(
    get,
    path = "/2025-12-01/durable-executions/{arn}/history",
    operation_id = "aws_get_durable_execution_history",
    tag = "aws",
    params(("arn" = String, Path, description = "The ARN of the execution"), WithData, Paging),
    responses((status = 200, description = "A page of events", body = Value), (status = 404, description = "There is no such execution")),
)]
pub(super) async fn history(
    context: Context,
    PathParams(arn): PathParams<String>,
    Query(data): Query<WithData>,
    Query(paging): Query<Paging>,
) -> Result<Json<Value>, Error> {
    context.may(Scope::Read)?;
    let query = HistoryQuery {
        from: parse_marker(paging.marker.as_deref())?,
        len_max: page_len(paging.max_items)?,
        is_reversed: paging.reverse_order == Some(true),
        includes_data: data.include_execution_data != Some(false),
    };
    let workflows = context.shared.emitter.workflows()?;
    let read = workflows.read(&context.space, parse_arn(&arn)?, |state| {
        workflows.arns().history(state, query)
    });
    Ok(Json(read.await?))
}

/// Stop a durable execution (AWS Lambda's `StopDurableExecution`).
#[utoipa::path(
    post,
    path = "/2025-12-01/durable-executions/{arn}/stop",
    operation_id = "aws_stop_durable_execution",
    tag = "aws",
    params(("arn" = String, Path, description = "The ARN of the execution")),
    request_body(content = Value, description = "The error to record for the execution"),
    responses(
        (status = 200, description = "The time when the execution was stopped, by this request or an earlier one", body = Value),
        (status = 404, description = "There is no such execution"),
        (status = 409, description = "The execution has already finished with another status"),
    ),
)]
pub(super) async fn stop(
    context: Context,
    PathParams(arn): PathParams<String>,
    body: Bytes,
) -> Result<Json<Value>, Error> {
    context.may(Scope::Write)?;
    let id = parse_arn(&arn)?;
    let error = ErrorObject::parse(&body).map_err(refused)?;
    let workflows = context.shared.emitter.workflows()?;
    let head = workflows.stop(&context.space, id, &error).await?;
    Ok(Json(
        json!({"StopTimestamp": workflows.arns().summary(&head)["EndTimestamp"]}),
    ))
}

/// List the durable executions of a function, newest first (AWS Lambda's `ListDurableExecutionsByFunction`).
#[utoipa::path(
    get,
    path = "/2025-12-01/functions/{name}/durable-executions",
    operation_id = "aws_list_durable_executions",
    tag = "aws",
    params(
        ("name" = String, Path, description = "A name, a partial ARN or an ARN, with an optional qualifier"),
        QualifierQuery,
        ("Statuses" = Option<Vec<String>>, Query, description = "Only executions with one of these statuses"),
        Selection,
        Paging,
    ),
    responses((status = 200, description = "A page of executions", body = Value), (status = 404, description = "There is no such function")),
)]
pub(super) async fn list(
    function: FunctionRequest,
    Query(selection): Query<Selection>,
    Query(paging): Query<Paging>,
    Query(pairs): Query<Vec<(String, String)>>,
) -> Result<Json<Value>, Error> {
    let (context, named) = function.authorize_qualified(Scope::Read)?;
    check_name(selection.durable_execution_name.as_deref())?;
    let filter = Filter {
        versions: versions(&context, &named)?,
        function_id: Some(named.id),
        group: None,
        name: selection.durable_execution_name,
        statuses: statuses(&pairs)?,
        since_ms: parse_time("startedAfter", selection.started_after.as_deref())?,
        until_ms: parse_time("startedBefore", selection.started_before.as_deref())?,
    };
    let after = parse_marker(paging.marker.as_deref())?;
    let len = page_len(paging.max_items)?;
    let workflows = context.shared.emitter.workflows()?;
    let page = if paging.reverse_order == Some(true) {
        workflows
            .list_oldest(&context.space, &filter, after, len)
            .await?
    } else {
        workflows.list(&context.space, &filter, after, len).await?
    };
    let executions: Vec<_> = page
        .heads
        .iter()
        .map(|head| workflows.arns().summary(head))
        .collect();
    let mut answer = json!({"DurableExecutions": executions});
    if let Some(next) = page.next {
        answer["NextMarker"] = json!(next);
    }
    Ok(Json(answer))
}

/// The versions that a qualifier stands for now; `None` for all.
fn versions(context: &Context, named: &FunctionRef) -> Result<Option<Vec<Option<Version>>>, Error> {
    let registry = context.shared.node.registry();
    if !registry.is_loaded {
        return Err(Error::not_loaded());
    }
    let not_found = || context.not_found(named);
    registry
        .function(&context.space, &named.id)
        .ok_or_else(not_found)?;
    Ok(match &named.qualifier {
        None | Some(Qualifier::Latest) => named.names_latest.then(|| vec![None]),
        Some(Qualifier::Version(version)) => Some(vec![Some(*version)]),
        Some(Qualifier::Alias(name)) => {
            let alias = registry
                .alias(&context.space, &named.id, name)
                .ok_or_else(not_found)?;
            let target = alias.record.target.as_ref();
            Some(target.map_or_else(
                || vec![None],
                |target| target.versions().map(Some).collect(),
            ))
        }
    })
}

fn statuses(pairs: &[(String, String)]) -> Result<Option<Vec<Status>>, Error> {
    let named: Vec<_> = pairs
        .iter()
        .filter(|(name, _)| name == "Statuses")
        .map(|(_, status)| status.as_str())
        .collect();
    let used = named.iter().filter(|name| !UNUSED_STATUSES.contains(name));
    let parsed = used.map(|name| {
        let expected = "one of RUNNING, SUCCEEDED, FAILED, TIMED_OUT, STOPPED";
        serde_json::from_value(json!(name)).map_err(|_| invalid("statuses", name, expected))
    });
    (!named.is_empty()).then(|| parsed.collect()).transpose()
}

/// Reads a time in milliseconds from RFC 3339, as AWS's clients write it, or from seconds since 1970.
fn parse_time(field: &str, text: Option<&str>) -> Result<Option<u64>, Error> {
    let parse = |text: &str| {
        let since_epoch = match text.parse::<f64>() {
            Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
            Err(_) => humantime::parse_rfc3339_weak(text)
                .ok()
                .and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok()),
        };
        since_epoch
            .map(duration_ms)
            .ok_or_else(|| invalid(field, text, "a time such as 2026-01-02T03:04:05Z"))
    };
    text.map(parse).transpose()
}
