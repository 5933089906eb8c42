//! `POST /api/v1/admin/recover`: gives an admin back to a caller that has written a token to this node's data directory.

use std::sync::Arc;

use accounts::Recovery;
use axum::Json;
use axum::extract::{Request, State};
use config::settings::Secret;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::admin::read_json;
use crate::error::Error;
use crate::shared::Shared;

/// The admin to recover.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct AdminRecovery {
    /// The content of the file `recovery-token` in the node's data directory: 32 bytes or more, written in the last 10 minutes.
    #[schema(value_type = String)]
    token: Secret,
    /// The admin's email.
    email: String,
    /// The admin's new password: 8 characters or more.
    #[schema(value_type = String)]
    password: Secret,
}

/// The recovered admin.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct RecoveredAdmin {
    /// What was done.
    #[schema(value_type = String)]
    message: &'static str,
    /// The admin's id.
    user_id: String,
}

/// Create an admin, or make an account one and set its password, with a one-time token in the node's data directory.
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
    State(shared): State<Arc<Shared>>,
    request: Request,
) -> Result<Json<RecoveredAdmin>, Error> {
    let sent: AdminRecovery =
        read_json(&shared, request, r#"{"token","email","password"}"#).await?;
    let accounts = shared.accounts()?;
    let recovered = accounts.recover_admin(&sent.token, &sent.email, &sent.password);
    let (admin, recovery) = recovered.await?;
    let message = match recovery {
        Recovery::Created => "Admin created.",
        Recovery::Promoted => {
            "The member is now an admin with the new password. Its sessions and keys have ended."
        }
        Recovery::Reset => {
            "The admin has the new password. Its sessions have ended; its keys stay valid."
        }
    };
    Ok(Json(RecoveredAdmin {
        message,
        user_id: admin.id.to_string(),
    }))
}
