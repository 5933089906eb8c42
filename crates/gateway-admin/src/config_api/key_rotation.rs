//! Rotates the data and signing keys, for example after a machine was stolen.

use std::sync::Arc;

use axum::extract::State;
use gateway_core::{Error, GatewayState, Services};
use protocol::Failure;
use protocol::api::{Errors, KeyRotation};

use super::JsonLine;

/// Preview what a key rotation would revoke, and what must be changed at its source.
#[utoipa::path(
    get,
    path = "/v1/cluster/key-rotation",
    operation_id = "preview_key_rotation",
    tag = "config",
    responses((status = 200, description = "What a rotation would affect", body = KeyRotation)),
)]
pub(super) async fn preview(
    State(shared): State<Arc<GatewayState>>,
) -> Result<JsonLine<KeyRotation>, Error> {
    affected(&shared).await.map(JsonLine)
}

/// Rotate the keys that encrypt secrets, sign tokens and order certificates.
///
/// Revokes all user tokens and all access keys for AWS clients. Sessions, API keys and stored secrets remain valid.
/// Retry the request if it fails.
#[utoipa::path(
    post,
    path = "/v1/cluster/key-rotation",
    operation_id = "rotate_keys",
    tag = "config",
    responses(
        (status = 200, description = "The keys are replaced", body = KeyRotation),
        (status = 409, description = "The cluster secret is being rotated", body = Errors),
    ),
)]
pub(super) async fn rotate(
    State(shared): State<Arc<GatewayState>>,
) -> Result<JsonLine<KeyRotation>, Error> {
    let affected = affected(&shared).await?;
    // Rotate the data key first, because it encrypts the other new keys.
    Box::pin(shared.catalog().secrets().rotate_data_key()).await?;
    if let Some(accounts) = &shared.accounts {
        Box::pin(accounts.revoke_signing_keys()).await?;
        accounts.revoke_access_keys().await?;
    }
    if let Some(certificates) = shared.certificates.service() {
        certificates.rotate_keys().await?;
    }
    tracing::info!("keys for data and tokens replaced");
    Ok(JsonLine(affected))
}

async fn affected(shared: &GatewayState) -> Result<KeyRotation, Error> {
    let mut affected = KeyRotation {
        secrets: shared.catalog().secrets().names().await?,
        ..KeyRotation::default()
    };
    if let Some(accounts) = &shared.accounts {
        affected.access_keys = accounts.access_key_ids().await?;
    }
    if let Some(certificates) = shared.certificates.service() {
        (affected.issued_certificates, affected.uploaded_certificates) =
            certificates.stored_names().await?;
    }
    if let Some(Services { alerts, .. }) = &shared.services {
        let targets = alerts.list().await.map_err(Failure::from)?;
        let names = targets.iter().map(|target| target.name.to_string());
        affected.alert_targets = names.collect();
    }
    Ok(affected)
}
