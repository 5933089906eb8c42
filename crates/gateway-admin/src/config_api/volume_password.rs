//! The recovery key, which opens the backups of the store and of volumes.

use std::sync::Arc;

use axum::extract::{Request, State};
use gateway_core::{AuditNote, Error, GatewayState, Query};
use http::StatusCode;
use protocol::api::{Errors, VolumePassword};
use serde::Deserialize;
use utoipa::IntoParams;

use super::{JsonLine, read_body};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct SetQuery {
    /// Use this key from now on, even if the cluster has a different one. Existing backups still need the old key.
    force: Option<bool>,
}

/// Show the recovery key.
///
/// Generates one if necessary. Keep a copy, because no backup contains it. Then send it back with `PUT`.
#[utoipa::path(
    post,
    path = "/v1/cluster/backups/password",
    operation_id = "show_volume_password",
    tag = "config",
    responses(
        (status = 200, description = "The recovery key", body = VolumePassword),
        (status = 409, description = "No running node has the recovery key", body = Errors),
    ),
)]
pub(super) async fn show(
    State(shared): State<Arc<GatewayState>>,
) -> Result<JsonLine<VolumePassword>, Error> {
    let password = shared
        .services()?
        .volumes
        .show_password()
        .await?
        .expose()
        .to_owned();
    Ok(JsonLine(VolumePassword { password }))
}

/// Confirm or set the recovery key.
///
/// This proves that you have the key, so all further backups are encrypted under it.
#[utoipa::path(
    put,
    path = "/v1/cluster/backups/password",
    operation_id = "set_volume_password",
    tag = "config",
    params(SetQuery),
    request_body = VolumePassword,
    responses(
        (status = 204, description = "The cluster uses the key"),
        (status = 400, description = "The key is not 32 to 1,024 visible ASCII characters", body = Errors),
        (status = 409, description = "The cluster already has a different key", body = Errors),
    ),
)]
pub(super) async fn set(
    State(shared): State<Arc<GatewayState>>,
    Query(query): Query<SetQuery>,
    note: AuditNote,
    request: Request,
) -> Result<StatusCode, Error> {
    note.detail("force", query.force);
    let (_, body) = read_body(&shared, request).await?;
    // The parser's message could quote the password.
    let VolumePassword { password } = serde_json::from_slice(&body)
        .map_err(|_| Error::invalid(r#"the body cannot be read, expected {"password": TEXT}"#))?;
    shared
        .services()?
        .volumes
        .set_password(&password, query.force == Some(true))
        .await?;
    Ok(StatusCode::NO_CONTENT)
}
