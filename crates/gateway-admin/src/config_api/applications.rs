//! Applications and their releases.

use std::sync::Arc;

use accounts::Caller;
use axum::Extension;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use futures_util::FutureExt;
use gateway_core::{AuditNote, Error, GatewayState, PathParams, Query, routes, warnings};
use http::StatusCode;
use protocol::api::Errors;
use protocol::application::{
    Application, ApplicationSpec, ApplicationView, ReleasePlan, ReleaseView,
};
use protocol::{ApplicationName, Space};
use releases::{ChangeMode, ReleaseMode, ReleaseRequest, ReleaseSource};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;

use super::{JsonLine, no_content_response, read_body, read_json, record_warnings};
use crate::confirmation::Confirmation;
use crate::graceful::{self, GracefulOption};
use crate::ineffective;

/// The author of a release on a node without authentication.
const ANONYMOUS: &str = "anonymous";

/// The applications of a space.
#[derive(Serialize, ToSchema)]
struct Applications {
    /// The applications, by name.
    applications: Vec<ApplicationView>,
}

/// The releases of an application.
#[derive(Serialize, ToSchema)]
struct Releases {
    /// The retained releases, newest first.
    releases: Vec<ReleaseView>,
}

/// What a rollback restores.
#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ReleaseToRestore {
    /// The release number. Defaults to the release that was live before the current one.
    release: Option<u64>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(rename_all = "camelCase")]
struct ReleaseQuery {
    /// Validate the release and report its changes without storing anything.
    #[serde(default)]
    dry_run: bool,
    /// Skip image lookups, because the images are not built yet. Requires `dryRun`.
    #[serde(default)]
    unbuilt: bool,
    /// Makes the release even if it would be rejected with the reason `confirmation_required`.
    #[serde(default)]
    confirm: bool,
}

pub(super) fn routes() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(list))
        .routes(routes!(read, delete))
        .routes(routes!(list_releases, deploy))
        .routes(routes!(read_release))
        .routes(routes!(roll_back))
}

/// List the applications of a space.
#[utoipa::path(
    get,
    operation_id = "list_applications",
    path = "/v1/spaces/{space}/applications",
    tag = "config",
    params(("space" = Space, Path, description = "The space")),
    responses((status = 200, description = "The applications", body = Applications)),
)]
async fn list(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<String>,
) -> Result<JsonLine<Applications>, Error> {
    let stored = shared.catalog().list::<Application>(&space).await?;
    let applications = stored.iter().map(|stored| stored.record.view()).collect();
    Ok(JsonLine(Applications { applications }))
}

/// Read an application.
#[utoipa::path(
    get,
    operation_id = "read_application",
    path = "/v1/spaces/{space}/applications/{name}",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("name" = ApplicationName, Path, description = "The application")),
    responses(
        (status = 200, description = "The application", body = ApplicationView),
        (status = 404, description = "There is no such application", body = Errors),
    ),
)]
async fn read(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, name)): PathParams<(String, String)>,
) -> Result<JsonLine<ApplicationView>, Error> {
    let stored = shared.catalog().get::<Application>(&space, &name).await?;
    Ok(JsonLine(stored.record.view()))
}

/// Delete an application with its releases, functions, domains, subscriptions and schedules.
#[utoipa::path(
    delete,
    operation_id = "delete_application",
    path = "/v1/spaces/{space}/applications/{name}",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("name" = ApplicationName, Path, description = "The application"), Confirmation),
    responses(
        (status = 204, description = "Removed"),
        (status = 404, description = "There is no such application", body = Errors),
        (status = 409, description = "A release is in progress, or work waits and the deletion is not confirmed", body = Errors),
    ),
)]
async fn delete(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, name)): PathParams<(Space, ApplicationName)>,
    Query(Confirmation { confirm }): Query<Confirmation>,
) -> Result<Response, Error> {
    let deleted = shared.releases().delete_application(&space, &name, confirm);
    deleted.boxed().await?;
    Ok(no_content_response())
}

/// List the releases of an application.
#[utoipa::path(
    get,
    operation_id = "list_releases",
    path = "/v1/spaces/{space}/applications/{name}/releases",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("name" = ApplicationName, Path, description = "The application")),
    responses(
        (status = 200, description = "The releases", body = Releases),
        (status = 404, description = "There is no such application", body = Errors),
    ),
)]
async fn list_releases(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, name)): PathParams<(String, String)>,
) -> Result<JsonLine<Releases>, Error> {
    let releases = shared.releases().list(&space, &name).await?;
    Ok(JsonLine(Releases { releases }))
}

/// Read a release.
#[utoipa::path(
    get,
    operation_id = "read_release",
    path = "/v1/spaces/{space}/applications/{name}/releases/{number}",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("name" = ApplicationName, Path, description = "The application"), ("number" = u64, Path, description = "The release's number")),
    responses(
        (status = 200, description = "The release", body = ReleaseView),
        (status = 404, description = "There is no such release", body = Errors),
    ),
)]
async fn read_release(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, name, number)): PathParams<(String, String, u64)>,
) -> Result<JsonLine<ReleaseView>, Error> {
    let release = shared.releases().get(&space, &name, number).await?;
    Ok(JsonLine(release))
}

/// Deploy an application: run its release commands, check its new versions, and then switch all its records at once.
#[utoipa::path(
    post,
    operation_id = "create_release",
    path = "/v1/spaces/{space}/applications/{name}/releases",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("name" = ApplicationName, Path, description = "The application"), ReleaseQuery, GracefulOption),
    request_body = ApplicationSpec,
    responses(
        (status = 200, description = "There are no changes, or this was a dry run", body = ReleasePlan),
        (status = 202, description = "The release has begun", body = ReleasePlan),
        (status = 404, description = "An image does not exist", body = Errors),
        (status = 409, description = "Another release is in progress, the application does not own one of the records, or the release needs a confirmation", body = Errors),
    ),
)]
async fn deploy(
    State(shared): State<Arc<GatewayState>>,
    PathParams(place): PathParams<(Space, ApplicationName)>,
    Query(query): Query<ReleaseQuery>,
    Extension(caller): Extension<Caller>,
    note: AuditNote,
    request: Request,
) -> Result<Response, Error> {
    let change_mode = graceful::mode(request.uri())?;
    let spec: ApplicationSpec =
        read_json(&shared, request, "an application with its functions").await?;
    let issuers: Vec<_> = spec
        .functions
        .values()
        .filter_map(|function| Some(function.jwt.as_ref()?.key_source()))
        .collect();
    Box::pin(ineffective::check_application(&shared, &spec, &place.0)).await?;
    let found = record_warnings::of_application(&spec, &place.0, &shared.limits);
    let source = ReleaseSource::Spec(spec);
    let plan = release(&shared, &caller, place, &query, source, change_mode).await?;
    let generated = plan.changes.iter().filter(|change| change.kind == "secret");
    let generated: Vec<_> = generated.map(|change| change.name.as_str()).collect();
    if !generated.is_empty() {
        note.detail("generatedSecrets", generated.join(", "));
    }
    let response = warnings::attach(plan_response(plan), found);
    Ok(super::issuers::with_warnings(&shared, issuers, response).await)
}

/// Roll back by redeploying an earlier release as a new one.
///
/// Keeps the live `basicAuth`, `jwt` and authorizers where the earlier release has none.
///
/// Cancels any release in progress, but lets its running release command finish. If that release is a deploy and the
/// request names no release, the cancellation is the only change: `{"action": "cancel", "kind": "release", "name":
/// NUMBER}`.
#[utoipa::path(
    post,
    operation_id = "roll_back_application",
    path = "/v1/spaces/{space}/applications/{name}/rollback",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("name" = ApplicationName, Path, description = "The application"), ReleaseQuery, GracefulOption),
    request_body = Option<ReleaseToRestore>,
    responses(
        (status = 200, description = "There are no changes, a deploy was only cancelled, or this was a dry run", body = ReleasePlan),
        (status = 202, description = "The release has begun", body = ReleasePlan),
        (status = 404, description = "There is no such application or release", body = Errors),
        (status = 409, description = "There is no release to return to, another one has just begun, or the rollback needs a confirmation", body = Errors),
    ),
)]
async fn roll_back(
    State(shared): State<Arc<GatewayState>>,
    PathParams(place): PathParams<(Space, ApplicationName)>,
    Query(query): Query<ReleaseQuery>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Error> {
    let change_mode = graceful::mode(request.uri())?;
    let (_, body) = read_body(&shared, request).await?;
    let sent: ReleaseToRestore = match body.trim_ascii() {
        b"" | b"null" => ReleaseToRestore::default(),
        body => serde_json::from_slice(body).map_err(|why| {
            Error::invalid(format!(
                "the body cannot be read, expected none or {{\"release\": NUMBER}}: {why}"
            ))
        })?,
    };
    let source = ReleaseSource::Rollback(sent.release);
    let plan = release(&shared, &caller, place, &query, source, change_mode).await?;
    Ok(plan_response(plan))
}

async fn release(
    shared: &Arc<GatewayState>,
    caller: &Caller,
    (space, name): (Space, ApplicationName),
    query: &ReleaseQuery,
    source: ReleaseSource,
    change_mode: ChangeMode,
) -> Result<ReleasePlan, Error> {
    let mode = match (query.dry_run, query.unbuilt) {
        (false, false) => ReleaseMode::Apply,
        (true, false) => ReleaseMode::DryRun,
        (true, true) => ReleaseMode::Unbuilt,
        (false, true) => return Err(Error::invalid("unbuilt=true requires dryRun=true")),
    };
    let author = if shared.requires_token {
        caller.label()
    } else {
        ANONYMOUS.to_owned()
    };
    let request = ReleaseRequest {
        space,
        name,
        author,
        source,
        mode,
        is_confirmed: query.confirm,
    };
    Ok(shared
        .changes
        .start_release(caller, request, change_mode)
        .await?)
}

fn plan_response(plan: ReleasePlan) -> Response {
    let status = match plan.release {
        Some(_) => StatusCode::ACCEPTED,
        None => StatusCode::OK,
    };
    (status, JsonLine(plan)).into_response()
}
