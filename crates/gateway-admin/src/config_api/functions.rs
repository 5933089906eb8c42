//! Function records in Event Gateway's shape.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use accounts::Caller;
use axum::Extension;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use gateway_core::{Error, GatewayState, PathParams, Query, warnings};
use http::{HeaderMap, StatusCode};
use protocol::api::{self, DeployFunction, Errors, FunctionDeployed, Functions};
use protocol::application::VersionCheck;
use protocol::{Function, FunctionId, Space};
use releases::{ChangeMode, FunctionDeploy, FunctionUpdate};
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::time::timeout;
use utoipa::IntoParams;

use super::filter::MetadataFilter;
use super::function_check::get_call;
use super::{
    JsonLine, decode, etag, no_content_response, parse_json, read_body, record_warnings, refused,
};
use crate::confirmation::Confirmation;
use crate::graceful::{self, GracefulOption};
use crate::ineffective;

/// How long a deletion waits for the size of the backlog, which it only needs for a warning.
const COUNT_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct DeleteQuery {
    /// With `false`, the deletion is rejected with the reason `confirmation_required` while work waits for the function. The
    /// default is `true`, as clients of the Event Gateway expect.
    confirm: Option<bool>,
}

/// Create a function.
#[utoipa::path(
    post,
    operation_id = "create_function",
    path = "/v1/spaces/{space}/functions",
    tag = "config",
    params(("space" = Space, Path, description = "The space")),
    request_body = Function,
    responses(
        (status = 201, description = "Registered", body = Function, headers(("x-hearth-warning" = Option<String>, description = "Unknown fields that were ignored, if the type of the function allows them"))),
        (status = 404, description = "The image does not exist", body = Errors),
        (status = 409, description = "A concurrent request changed the function", body = Errors),
    ),
)]
pub(super) async fn create(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<String>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Error> {
    let (_, body) = read_body(&shared, request).await?;
    let (function, unknown) = parse(&space, None, &body)?;
    ineffective::check_function(&shared, &function).await?;
    let catalog = shared.catalog().on_behalf_of(&caller);
    let stored = catalog.create(function).await?;
    let created = (StatusCode::CREATED, etag::record(&stored)).into_response();
    let found = record_warnings::of_function(&stored.record, &body, &unknown, &shared.limits);
    Ok(warnings::attach(created, found))
}

/// List the functions of a space.
#[utoipa::path(
    get,
    operation_id = "list_functions",
    path = "/v1/spaces/{space}/functions",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("metadata.KEY" = Option<String>, Query, description = "Only records whose metadata has this key with this value")),
    responses((status = 200, description = "The functions", body = Functions)),
)]
pub(super) async fn list(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<String>,
    filter: MetadataFilter,
) -> Result<JsonLine<api::Functions>, Error> {
    let stored = shared.catalog().list::<Function>(&space).await?;
    let functions = stored
        .into_iter()
        .map(|stored| Arc::unwrap_or_clone(stored.record))
        .filter(|function| filter.accepts(function.metadata.as_ref()));
    Ok(JsonLine(api::Functions {
        functions: functions.collect(),
    }))
}

/// Read a function.
#[utoipa::path(
    get,
    operation_id = "read_function",
    path = "/v1/spaces/{space}/functions/{id}",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = FunctionId, Path, description = "The function's id")),
    responses(
        (status = 200, description = "The record", body = Function),
        (status = 404, description = "There is no such function", body = Errors),
    ),
)]
pub(super) async fn read(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(String, String)>,
) -> Result<Response, Error> {
    Ok(etag::record(
        &shared.catalog().get::<Function>(&space, &id).await?,
    ))
}

/// Replace a function.
///
/// Running instances get replacements first, which must become ready. A function without instances is stored at once.
#[utoipa::path(
    put,
    operation_id = "replace_function",
    path = "/v1/spaces/{space}/functions/{id}",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = FunctionId, Path, description = "The function's id"), ("if-match" = Option<String>, Header, description = "Only if the record has this `ETag`"), GracefulOption, Confirmation),
    request_body = Function,
    responses(
        (status = 200, description = "The record", body = Function, headers(("x-hearth-warning" = Option<String>, description = "Unknown fields that were ignored, if the type of the function allows them; or that the change does not reach the function's application"))),
        (status = 404, description = "There is no such function", body = Errors),
        (status = 409, description = "A concurrent request changed the function, or the change needs a confirmation", body = Errors),
        (status = 412, description = "`if-match` does not match the current revision", body = Errors),
        (status = 502, description = "The new version failed to start, so nothing was changed", body = Errors),
    ),
)]
pub(super) async fn replace(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(String, String)>,
    Query(Confirmation { confirm }): Query<Confirmation>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Error> {
    let mode = graceful::mode(request.uri())?;
    let (fields, body) = read_body(&shared, request).await?;
    let (function, unknown) = parse(&space, Some(&id), &body)?;
    let expected = etag::expected_revision::<Function>(&shared, &space, &id, &fields).await?;
    ineffective::check_function(&shared, &function).await?;
    let update = FunctionUpdate::new(function, expected, confirm);
    let applied = Box::pin(shared.changes.apply(&caller, update, mode)).await?;
    let stored = applied.stored;
    let mut found = record_warnings::of_function(&stored.record, &body, &unknown, &shared.limits);
    found.extend(applied.notes);
    found.extend(application_warning(&shared, &stored.record));
    Ok(warnings::attach(etag::record(&stored), found))
}

/// Create or replace a function, with a check.
///
/// The node starts the new record, even if no instance is running, checks one of the new instances, and then stores the
/// record. That instance goes on to serve. A new function, a worker and a function with volumes are stored before their check.
#[utoipa::path(
    post,
    operation_id = "deploy_function",
    path = "/v1/spaces/{space}/functions/{id}/deploy",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = FunctionId, Path, description = "The function's id"), ("if-match" = Option<String>, Header, description = "Only if the record has this `ETag`"), ("if-none-match" = Option<String>, Header, description = "With `*`, only if the function does not exist"), ("graceful" = Option<bool>, Query, description = "With `true`, the deploy is cancelled if the client disconnects. `false` is rejected"), Confirmation),
    request_body = DeployFunction,
    responses(
        (status = 200, description = "The record was replaced", body = FunctionDeployed),
        (status = 201, description = "The function was created. It stays even if its check failed", body = FunctionDeployed),
        (status = 404, description = "The image does not exist", body = Errors),
        (status = 409, description = "A concurrent request changed the function, or the change needs a confirmation", body = Errors),
        (status = 412, description = "`if-match` does not match the current revision", body = Errors),
        (status = 502, description = "The new version failed to start or failed its check, so nothing was changed", body = Errors),
    ),
)]
pub(super) async fn deploy(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(String, String)>,
    Query(Confirmation { confirm }): Query<Confirmation>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Error> {
    let mode = graceful::mode(request.uri())?;
    if mode == ChangeMode::Immediate {
        let why = "graceful is false, expected true or none: use PUT to skip the check";
        return Err(Error::invalid(why));
    }
    let fields = request.headers().clone();
    let must_be_new = etag::must_be_new(&fields)?;
    let (_, text) = read_body(&shared, request).await?;
    let text = decode(text)?;
    let sent: DeployFunction = parse_json(&text, "a function and its check")?;
    if let VersionCheck::Health(path) | VersionCheck::Responds(path) = &sent.check {
        get_call(path.clone())?;
    }
    let body = sent.function.to_string().into_bytes();
    let (function, unknown) = parse(&space, Some(&id), &body)?;
    let expected = etag::expected_revision::<Function>(&shared, &space, &id, &fields).await?;
    ineffective::check_function(&shared, &function).await?;
    let update = FunctionUpdate::new(function, expected, confirm);
    let change =
        FunctionDeploy::new(update, sent.check, must_be_new).with_payload_text(payload_text(&text));
    let applied = Box::pin(shared.changes.apply(&caller, change, mode)).await?;
    let (written, check) = applied.stored;
    let function = Arc::unwrap_or_clone(written.stored.record);
    let mut found = record_warnings::of_function(&function, &body, &unknown, &shared.limits);
    found.extend(applied.notes);
    found.extend(application_warning(&shared, &function));
    let status = if written.is_new {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    let deployed = etag::tagged(
        FunctionDeployed { function, check },
        written.stored.revision,
    );
    Ok(warnings::attach((status, deployed).into_response(), found))
}

/// Returns the payload of a deploy's check as the client wrote it, or `None` for another kind of check.
fn payload_text(body: &[u8]) -> Option<Bytes> {
    #[derive(Deserialize)]
    struct Deploy {
        check: Check,
    }
    #[derive(Deserialize)]
    struct Check {
        invoke: Box<RawValue>,
    }
    let deploy: Deploy = serde_json::from_slice(body).ok()?;
    Some(Bytes::copy_from_slice(deploy.check.invoke.get().as_bytes()))
}

/// Warns that a change to a function's record does not reach the function's application.
fn application_warning(shared: &GatewayState, function: &Function) -> Option<String> {
    let registry = shared.node.registry();
    let id = &function.function_id;
    let application = registry.application_of(&function.space, id)?;
    Some(format!(
        "{id} belongs to application {}, whose domains, routes, events, schedules and functions keep calling the release in service: change hearth.toml, and run `hearth up`",
        application.name
    ))
}

/// Delete a function.
#[utoipa::path(
    delete,
    operation_id = "delete_function",
    path = "/v1/spaces/{space}/functions/{id}",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = FunctionId, Path, description = "The function's id"), ("if-match" = Option<String>, Header, description = "Only if the record has this `ETag`"), DeleteQuery),
    responses(
        (status = 204, description = "Removed"),
        (status = 404, description = "There is no such function", body = Errors),
        (status = 409, description = "A concurrent request changed the function, or the deletion needs a confirmation", body = Errors),
        (status = 412, description = "`if-match` does not match the current revision", body = Errors),
    ),
)]
pub(super) async fn delete(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(String, String)>,
    Query(query): Query<DeleteQuery>,
    fields: HeaderMap,
) -> Result<Response, Error> {
    let expected = etag::expected_revision::<Function>(&shared, &space, &id, &fields).await?;
    let catalog = shared.catalog();
    if query.confirm == Some(false) {
        let function = catalog.get::<Function>(&space, &id).await?.record;
        let ids = std::slice::from_ref(&function.function_id);
        Box::pin(
            shared
                .releases()
                .require_no_waiting_work(&function.space, ids),
        )
        .await?;
    }
    // Count meanwhile, because the backlog starts to fail with the deletion.
    let (warning, deleted) = tokio::join!(
        Box::pin(backlog_warning(&shared, &space, &id)),
        catalog.delete::<Function>(&space, &id, expected),
    );
    deleted?;
    Ok(warnings::attach(no_content_response(), warning))
}

/// The warning for deleting a function that has waiting work. The queues of other nodes are not counted.
async fn backlog_warning(shared: &GatewayState, space: &str, id: &str) -> Option<String> {
    let space: Space = space.parse().ok()?;
    let id: FunctionId = id.parse().ok()?;
    let backlogs = shared.emitter.queue().backlogs();
    let queued: usize = backlogs
        .iter()
        .filter(|backlog| backlog.space == space && backlog.function_id == id)
        .map(|backlog| backlog.waiting)
        .sum();
    let grouped = timeout(COUNT_TIME_MAX, shared.emitter.group_backlog(&space, &id)).await;
    let waiting = queued + grouped.ok().and_then(Result::ok).unwrap_or_default();
    (waiting > 0).then(|| {
        format!(
            "function {id} had waiting work (at least {waiting}): its jobs fail, and its events become dead letters, \
             unless a new function of this name receives them first"
        )
    })
}

/// Pause a function's background work.
///
/// Events, jobs and workflows for all its versions are still accepted, but wait, and its SQS queues are not polled.
/// Running work and synchronous calls continue.
#[utoipa::path(
    post,
    operation_id = "pause_function",
    path = "/v1/spaces/{space}/functions/{id}/pause",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = FunctionId, Path, description = "The function's id")),
    responses(
        (status = 200, description = "The record, even if it was already paused", body = Function),
        (status = 400, description = "The function is a worker", body = Errors),
        (status = 404, description = "There is no such function", body = Errors),
    ),
)]
pub(super) async fn pause(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(String, String)>,
) -> Result<Response, Error> {
    let stored = shared.catalog().set_paused(&space, &id, true).await?;
    Ok(etag::record(&stored))
}

/// Resume a function's background work.
///
/// The maximum age of waiting work is counted from now.
#[utoipa::path(
    post,
    operation_id = "resume_function",
    path = "/v1/spaces/{space}/functions/{id}/resume",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = FunctionId, Path, description = "The function's id")),
    responses(
        (status = 200, description = "The record, even if it was not paused", body = Function),
        (status = 404, description = "There is no such function", body = Errors),
    ),
)]
pub(super) async fn resume(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(String, String)>,
) -> Result<Response, Error> {
    let stored = shared.catalog().set_paused(&space, &id, false).await?;
    Ok(etag::record(&stored))
}

/// The function, and the unknown fields that are ignored.
fn parse(
    space: &str,
    id: Option<&str>,
    body: &[u8],
) -> Result<(Function, Vec<impl Display>), Error> {
    let parsed = Function::parse_with_unknown(space, id, body);
    parsed.map_err(|why| refused(Error::invalid_function(&why), body))
}
