//! The silences that mute alerts.

use std::sync::Arc;

use accounts::Caller;
use axum::Extension;
use axum::extract::{Request, State};
use axum::response::Response;
use gateway_core::{AuditNote, Error, GatewayState, PathParams, routes};
use http::StatusCode;
use protocol::api::Errors;
use protocol::silence::{AddedSilence, NewSilence, SilenceList};
use protocol::{Failure, SilenceId};
use utoipa_axum::router::OpenApiRouter;

use super::{JsonLine, findings, no_content_response, read_json};

pub(super) fn routes() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(list, add))
        .routes(routes!(remove))
}

/// List the silences that have not expired.
#[utoipa::path(
    get,
    path = "/v1/cluster/silences",
    operation_id = "list_silences",
    tag = "config",
    responses((status = 200, description = "The silences", body = SilenceList)),
)]
async fn list(State(shared): State<Arc<GatewayState>>) -> Result<JsonLine<SilenceList>, Error> {
    let silences = shared.services()?.alerts.list_silences().await;
    let silences = silences.map_err(Failure::from)?;
    Ok(JsonLine(SilenceList { silences }))
}

/// Mute an alert, or the alerts of a check, node or space, for up to seven days.
#[utoipa::path(
    post,
    path = "/v1/cluster/silences",
    operation_id = "add_silence",
    tag = "config",
    request_body = NewSilence,
    responses(
        (status = 201, description = "The silence is added", body = AddedSilence),
        (status = 400, description = "A field is invalid, or names an unknown alert, check or node", body = Errors),
        (status = 409, description = "There are 100 silences", body = Errors),
    ),
)]
async fn add(
    State(shared): State<Arc<GatewayState>>,
    Extension(caller): Extension<Caller>,
    note: AuditNote,
    request: Request,
) -> Result<(StatusCode, JsonLine<AddedSilence>), Error> {
    let expected =
        r#"{"selector": {"alert"?, "check"?, "node"?, "space"?}, "durationSeconds", "reason"?}"#;
    let new: NewSilence = read_json(&shared, request, expected).await?;
    note.target(&new.selector.to_string());
    note.detail("durationSeconds", new.duration_seconds);
    note.detail("reason", &new.reason);
    let mut report = Box::pin(findings::collect(&shared)).await?;
    // A check that does not apply now can be silenced in advance.
    let checks = doctor::CHECKS.iter().chain(volumes::CHECKS);
    report.checks.extend(checks.map(|&check| check.to_owned()));
    let alerts = &shared.services()?.alerts;
    let added = alerts.add_silence(new, caller.label(), &report).await;
    Ok((StatusCode::CREATED, JsonLine(added.map_err(Failure::from)?)))
}

/// Remove a silence before it expires.
#[utoipa::path(
    delete,
    path = "/v1/cluster/silences/{id}",
    operation_id = "remove_silence",
    tag = "config",
    params(("id" = String, Path, description = "The silence's ID")),
    responses(
        (status = 204, description = "The silence is removed"),
        (status = 404, description = "There is no such silence", body = Errors),
    ),
)]
async fn remove(
    State(shared): State<Arc<GatewayState>>,
    PathParams(id): PathParams<SilenceId>,
) -> Result<Response, Error> {
    let alerts = &shared.services()?.alerts;
    alerts.remove_silence(&id).await.map_err(Failure::from)?;
    Ok(no_content_response())
}
