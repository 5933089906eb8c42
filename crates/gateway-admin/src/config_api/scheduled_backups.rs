//! The scheduled backups of a cluster or a single node.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use backups::Backups;
use gateway_core::{Error, GatewayState, routes};
use http::StatusCode;
use protocol::api::{BackupReport, BackupSchedule, Errors};
use utoipa_axum::router::OpenApiRouter;

use super::{JsonLine, read_json, removed};

pub(super) fn routes() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(show, request_backup))
        .routes(routes!(schedule, unschedule))
}

/// Show the backup schedule and the result of the last backup.
#[utoipa::path(
    get,
    path = "/v1/cluster/backups",
    operation_id = "show_backups",
    tag = "config",
    responses((status = 200, description = "The status", body = BackupReport)),
)]
async fn show(State(shared): State<Arc<GatewayState>>) -> Result<JsonLine<BackupReport>, Error> {
    let status = match shared.backups() {
        Some(backups) => backups.status().await?,
        None => None,
    };
    Ok(JsonLine(BackupReport { status }))
}

/// Request a backup to the scheduled destination.
///
/// The backup has finished once `served` in the status reaches the `requested` value in this response.
#[utoipa::path(
    post,
    path = "/v1/cluster/backups",
    operation_id = "request_backup",
    tag = "config",
    responses(
        (status = 202, description = "The backup is requested", body = BackupReport),
        (status = 400, description = "The node is part of a recovery drill", body = Errors),
        (status = 409, description = "No backups are scheduled", body = Errors),
    ),
)]
async fn request_backup(
    State(shared): State<Arc<GatewayState>>,
) -> Result<(StatusCode, JsonLine<BackupReport>), Error> {
    let status = Some(require_backups(&shared)?.request().await?);
    Ok((StatusCode::ACCEPTED, JsonLine(BackupReport { status })))
}

/// Schedule backups to a directory or to S3.
///
/// The node tests the destination first. Setting a new destination starts a backup immediately.
#[utoipa::path(
    put,
    path = "/v1/cluster/backups/schedule",
    operation_id = "schedule_backups",
    tag = "config",
    request_body = BackupSchedule,
    responses(
        (status = 200, description = "The backups are scheduled", body = BackupReport),
        (status = 400, description = "A field is invalid, the destination cannot be used, or the node is part of a recovery drill", body = Errors),
        (status = 409, description = "Nobody has confirmed the recovery key", body = Errors),
    ),
)]
async fn schedule(
    State(shared): State<Arc<GatewayState>>,
    request: Request,
) -> Result<JsonLine<BackupReport>, Error> {
    let expected = r#"{"destination": "/DIRECTORY" or "s3://BUCKET/PREFIX", "everyMs": N, "keep": N, "keepDaily": N, "keepWeekly": N}"#;
    let wanted: BackupSchedule = read_json(&shared, request, expected).await?;
    let backups = require_backups(&shared)?;
    let status = backups.schedule(&wanted).await?;
    tracing::info!(destination = %status.destination, "backups scheduled");
    let status = Some(status);
    Ok(JsonLine(BackupReport { status }))
}

/// Stop taking backups.
///
/// Existing backups are kept.
#[utoipa::path(
    delete,
    path = "/v1/cluster/backups/schedule",
    operation_id = "unschedule_backups",
    tag = "config",
    responses((status = 204, description = "No backups are scheduled", headers(("x-hearth-unchanged" = Option<String>, description = "`true` if nothing changed")))),
)]
async fn unschedule(State(shared): State<Arc<GatewayState>>) -> Result<Response, Error> {
    let mut was_scheduled = false;
    if let Some(backups) = shared.backups() {
        was_scheduled = backups.unschedule().await?;
        tracing::info!("backups unscheduled");
    }
    Ok(removed(was_scheduled))
}

fn require_backups(shared: &GatewayState) -> Result<&Backups, Error> {
    let message = "this node was started for a restore drill, and takes no backups";
    shared.backups().ok_or_else(|| Error::invalid(message))
}

#[cfg(test)]
mod tests {
    #[test]
    fn unchanged_header_is_documented_for_unscheduling_only() {
        let paths = serde_json::to_value(super::routes().into_openapi().paths).unwrap();
        let has_header = |path: &str| paths[path].to_string().contains("x-hearth-unchanged");
        assert!(has_header("/v1/cluster/backups/schedule"));
        assert!(!has_header("/v1/cluster/backups"));
    }
}
