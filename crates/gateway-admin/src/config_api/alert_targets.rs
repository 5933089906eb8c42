//! The URLs that receive alerts and heartbeats.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use gateway_core::{AuditNote, Error, GatewayState, PathParams, routes};
use http::StatusCode;
use protocol::alert::{AlertTargetList, AlertTargetStatus, NewAlertTarget};
use protocol::api::Errors;
use protocol::{AlertTargetName, Failure};
use utoipa_axum::router::OpenApiRouter;

use super::{JsonLine, no_content_response, read_json};

pub(super) fn routes() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(list, add))
        .routes(routes!(remove))
        .routes(routes!(send_sample))
}

/// List the alert targets, without their URLs.
#[utoipa::path(
    get,
    path = "/v1/cluster/alerts",
    operation_id = "list_alert_targets",
    tag = "config",
    responses((status = 200, description = "The targets, each with the result of its last request", body = AlertTargetList)),
)]
async fn list(State(shared): State<Arc<GatewayState>>) -> Result<JsonLine<AlertTargetList>, Error> {
    let targets = shared
        .services()?
        .alerts
        .list()
        .await
        .map_err(Failure::from)?;
    Ok(JsonLine(AlertTargetList { targets }))
}

/// Add a URL that receives alerts or heartbeats.
#[utoipa::path(
    post,
    path = "/v1/cluster/alerts",
    operation_id = "add_alert_target",
    tag = "config",
    request_body = NewAlertTarget,
    responses(
        (status = 201, description = "The target is added", body = AlertTargetStatus),
        (status = 400, description = "A field is invalid", body = Errors),
        (status = 409, description = "The name or URL is taken, or there are 16 targets", body = Errors),
    ),
)]
async fn add(
    State(shared): State<Arc<GatewayState>>,
    note: AuditNote,
    request: Request,
) -> Result<(StatusCode, JsonLine<AlertTargetStatus>), Error> {
    let expected = r#"{"url", "name"?, "format"?, "filter"?: {"severity"?, "spaces"?}}"#;
    let new: NewAlertTarget = read_json(&shared, request, expected).await?;
    let target = shared
        .services()?
        .alerts
        .add(new)
        .await
        .map_err(Failure::from)?;
    note.detail("format", target.format);
    note.detail(
        "filter",
        Some(&target.filter).filter(|filter| !filter.is_empty()),
    );
    Ok((StatusCode::CREATED, JsonLine(target)))
}

/// Remove an alert target.
#[utoipa::path(
    delete,
    path = "/v1/cluster/alerts/{name}",
    operation_id = "remove_alert_target",
    tag = "config",
    params(("name" = String, Path, description = "The target's name")),
    responses(
        (status = 204, description = "The target is removed"),
        (status = 404, description = "There is no such target", body = Errors),
    ),
)]
async fn remove(
    State(shared): State<Arc<GatewayState>>,
    PathParams(name): PathParams<AlertTargetName>,
) -> Result<Response, Error> {
    let alerts = &shared.services()?.alerts;
    alerts.remove(&name).await.map_err(Failure::from)?;
    Ok(no_content_response())
}

/// Send a sample alert or a heartbeat to a target.
#[utoipa::path(
    post,
    path = "/v1/cluster/alerts/{name}/test",
    operation_id = "test_alert_target",
    tag = "config",
    params(("name" = String, Path, description = "The target's name")),
    responses(
        (status = 200, description = "The request has finished. If it failed, `error` says why", body = AlertTargetStatus),
        (status = 400, description = "The node is part of a recovery drill", body = Errors),
        (status = 404, description = "There is no such target", body = Errors),
    ),
)]
async fn send_sample(
    State(shared): State<Arc<GatewayState>>,
    PathParams(name): PathParams<AlertTargetName>,
) -> Result<JsonLine<AlertTargetStatus>, Error> {
    let target = shared
        .services()?
        .alerts
        .test(&name)
        .await
        .map_err(Failure::from)?;
    Ok(JsonLine(target))
}
