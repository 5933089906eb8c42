//! The trust rules of a space. As with membership, only admins can change them.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use gateway_core::{AuditNote, Error, GatewayState, PathParams};
use http::StatusCode;
use protocol::api::Errors;
use protocol::{Feature, Space, TrustRule};
use serde::Serialize;
use utoipa::ToSchema;

use super::{JsonLine, no_content_response, read_json};

/// The trust rules of a space.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct TrustRules {
    /// The rules, the oldest first.
    trust_rules: Vec<TrustRule>,
}

/// List the rules by which CI jobs get a token of the space.
#[utoipa::path(
    get,
    path = "/v1/spaces/{space}/trust-rules",
    operation_id = "list_trust_rules",
    tag = "config",
    params(("space" = Space, Path, description = "The space")),
    responses((status = 200, description = "The rules", body = TrustRules)),
)]
pub(super) async fn list(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<Space>,
) -> Result<JsonLine<TrustRules>, Error> {
    let trust_rules = shared.accounts()?.space(&space).await?.trust_rules;
    Ok(JsonLine(TrustRules { trust_rules }))
}

/// Let CI jobs act as members of the space.
#[utoipa::path(
    post,
    path = "/v1/spaces/{space}/trust-rules",
    operation_id = "create_trust_rule",
    tag = "config",
    params(("space" = Space, Path, description = "The space")),
    request_body = TrustRule,
    responses(
        (status = 201, description = "The rule", body = TrustRule),
        (status = 409, description = "The space has a rule of this name", body = Errors),
    ),
)]
pub(super) async fn create(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<Space>,
    note: AuditNote,
    request: Request,
) -> Result<(StatusCode, JsonLine<TrustRule>), Error> {
    let expected = r#"{"name","issuer","audience","subject"?,"repositoryId"?,"branch"?,"tag"?,"environment"?}"#;
    let rule: TrustRule = read_json(&shared, request, expected).await?;
    rule.check().map_err(Error::invalid)?;
    note.target(&rule.name);
    shared.catalog().require_features([Feature::Oidc])?;
    let rule = shared.accounts()?.add_trust_rule(&space, rule).await?;
    note.detail("rule", &rule);
    Ok((StatusCode::CREATED, JsonLine(rule)))
}

/// Delete a trust rule and revoke its tokens.
#[utoipa::path(
    delete,
    path = "/v1/spaces/{space}/trust-rules/{name}",
    operation_id = "delete_trust_rule",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("name" = String, Path, description = "The rule's name")),
    responses(
        (status = 204, description = "The rule is deleted"),
        (status = 404, description = "The space has no such rule", body = Errors),
    ),
)]
pub(super) async fn delete(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, name)): PathParams<(Space, String)>,
) -> Result<Response, Error> {
    shared.accounts()?.remove_trust_rule(&space, &name).await?;
    Ok(no_content_response())
}
