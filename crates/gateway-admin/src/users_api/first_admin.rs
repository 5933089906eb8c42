//! Creates the first admin, or recovers one, for a caller that has a one-time token from a node's log or data directory.

use std::sync::Arc;

use accounts::Recovery;
use axum::Json;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use config::settings::Secret;
use gateway_core::{AuditNote, Error, GatewayState};
use http::StatusCode;
use protocol::api::InvokeError;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::config_api::read_json;

/// The first admin to create.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = FirstAdmin)]
struct FirstAdminRequest {
    /// The one-time token from the node's log.
    #[schema(value_type = String)]
    token: Secret,
    /// The admin's email.
    email: String,
    /// The admin's password: 8 characters or more.
    #[schema(value_type = String)]
    password: Secret,
}

/// The newly created admin.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = FirstAdminMade)]
struct AdminCreated {
    /// `Admin created successfully.`
    message: &'static str,
    /// The admin's id.
    user_id: String,
}

/// Create the first admin with the one-time token from a node's log.
#[utoipa::path(
    post,
    path = "/api/v1/admin/init",
    operation_id = "init_admin",
    tag = "users",
    security(()),
    request_body = FirstAdminRequest,
    responses(
        (status = 201, description = "The admin is created", body = AdminCreated),
        (status = 409, description = "There is an account with this email", body = InvokeError),
    ),
)]
pub(super) async fn init(
    State(shared): State<Arc<GatewayState>>,
    note: AuditNote,
    request: Request,
) -> Result<Response, Error> {
    let init: FirstAdminRequest =
        read_json(&shared, request, r#"{"token","email","password"}"#).await?;
    let accounts = shared.accounts()?;
    let admin = accounts.init_admin(&init.token, &init.email, &init.password);
    let admin = admin.await?;
    note.target(&admin.email);
    note.detail("role", admin.role);
    let answer = AdminCreated {
        message: "Admin created successfully.",
        user_id: admin.id.to_string(),
    };
    Ok((StatusCode::CREATED, Json(answer)).into_response())
}

/// The admin to recover.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct AdminRecovery {
    /// The content of the file `recovery-token` in the node's data directory: 32 bytes or more, written in the last 10 minutes.
    #[schema(value_type = String)]
    token: Secret,
    /// The admin's email.
    email: String,
    /// The admin's new password: 8 characters or more.
    #[schema(value_type = String)]
    password: Secret,
    /// Whether an existing admin keeps their API keys. A member's keys are always revoked.
    #[serde(default)]
    keep_keys: bool,
}

/// The recovered admin.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct RecoveredAdmin {
    /// What was done.
    message: String,
    /// The admin's id.
    user_id: String,
}

/// Create an admin, or promote an account and reset its password.
///
/// Requires a one-time token from the node's data directory.
#[utoipa::path(
    post,
    path = "/api/v1/admin/recover",
    operation_id = "recover_admin",
    tag = "users",
    security(()),
    request_body = AdminRecovery,
    responses((status = 200, description = "The admin can log in", body = RecoveredAdmin)),
)]
pub(super) async fn recover(
    State(shared): State<Arc<GatewayState>>,
    note: AuditNote,
    request: Request,
) -> Result<Json<RecoveredAdmin>, Error> {
    let sent: AdminRecovery = read_json(
        &shared,
        request,
        r#"{"token","email","password","keepKeys"?}"#,
    )
    .await?;
    let accounts = shared.accounts()?;
    let recovered =
        accounts.recover_admin(&sent.token, &sent.email, &sent.password, sent.keep_keys);
    let (admin, recovery) = recovered.await?;
    note.target(&admin.email);
    note.detail("role", admin.role);
    let message = match recovery {
        Recovery::Created => "Admin created.".to_owned(),
        Recovery::Promoted { revoked_keys } => format!(
            "The member is now an admin with the new password. Its sessions have ended. API keys revoked: {revoked_keys}."
        ),
        Recovery::Reset { revoked_keys } => format!(
            "The admin has the new password. Its sessions have ended. API keys revoked: {revoked_keys}."
        ),
    };
    Ok(Json(RecoveredAdmin {
        message,
        user_id: admin.id.to_string(),
    }))
}
