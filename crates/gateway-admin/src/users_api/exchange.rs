//! `POST /api/v1/oidc/exchange`: a CI job trades its OIDC token for a token of one space.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use config::settings::Secret;
use gateway_core::{AuditNote, Error, GatewayState};
use http::{StatusCode, header};
use protocol::Space;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::config_api::read_json;

/// The token of a job.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct TokenExchange {
    /// The OIDC token that the CI service issued.
    #[schema(value_type = String)]
    token: Secret,
    /// The space. Defaults to the first space with a matching trust rule.
    space: Option<Space>,
}

/// A token with the rights of a member in one space.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct ExchangedToken<'a> {
    /// The token to call with: `Authorization: Bearer TOKEN`.
    token: &'a str,
    /// The token's lifetime, unless its trust rule is deleted first.
    expires_in_seconds: u64,
    /// The space that the token can access.
    space: Space,
}

/// Exchange a CI job's OIDC token for a Hearth token, using a trust rule.
#[utoipa::path(
    post,
    path = "/api/v1/oidc/exchange",
    operation_id = "exchange_token",
    tag = "users",
    security(()),
    request_body = TokenExchange,
    responses((status = 201, description = "The token", body = ExchangedToken)),
)]
pub(super) async fn exchange(
    State(shared): State<Arc<GatewayState>>,
    note: AuditNote,
    request: Request,
) -> Result<Response, Error> {
    let sent: TokenExchange = read_json(&shared, request, r#"{"token","space"?}"#).await?;
    let claims = oidc::unverified_claims(sent.token.expose())?;
    let exchange =
        shared
            .accounts()?
            .exchange(&shared.verifier, &sent.token, sent.space.as_ref(), |job| {
                note.actor(job.actor());
                for name in [
                    "sub",
                    "ref",
                    "event_name",
                    "pipeline_source",
                    "workflow_ref",
                    "run_id",
                    "job_id",
                ] {
                    note.detail(name, claims[name].as_str());
                }
            });
    let issued = exchange.await?;
    let space = issued.caller.home_space();
    note.space(&space);
    let body = ExchangedToken {
        token: issued.token.expose(),
        expires_in_seconds: issued.expires_in.as_secs(),
        space,
    };
    Ok((
        StatusCode::CREATED,
        [(header::CACHE_CONTROL, "no-store")],
        Json(body),
    )
        .into_response())
}
