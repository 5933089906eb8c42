//! The audit log, of the cluster and of a space.

use std::sync::Arc;

use accounts::audit::{AuditFilter, AuditPage};
use axum::extract::State;
use gateway_core::{Error, GatewayState, PathParams, Query, routes};
use protocol::Space;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use super::JsonLine;

const PAGE_LEN: usize = 100;
const PAGE_LEN_MAX: usize = 1_000;

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct AuditQuery {
    /// Only entries of this time or later, in milliseconds since 1970.
    since: Option<u64>,
    /// Only entries before this time, in milliseconds since 1970.
    until: Option<u64>,
    /// Only entries of the user with this email.
    email: Option<String>,
    /// Only entries after this one: `next` of the previous page.
    after: Option<String>,
    /// The maximum number of entries to return. Defaults to 100.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
}

pub(super) fn routes() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(list_of_cluster))
        .routes(routes!(list_of_space))
}

/// List who changed what in the cluster, newest first.
#[utoipa::path(
    get,
    path = "/v1/audit",
    operation_id = "list_audit_entries",
    tag = "config",
    params(AuditQuery),
    responses((status = 200, description = "A page of the audit log", body = AuditPage)),
)]
async fn list_of_cluster(
    State(shared): State<Arc<GatewayState>>,
    Query(query): Query<AuditQuery>,
) -> Result<JsonLine<AuditPage>, Error> {
    list(&shared, None, query).await
}

/// List who changed what in a space, newest first.
#[utoipa::path(
    get,
    path = "/v1/spaces/{space}/audit",
    operation_id = "list_space_audit_entries",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), AuditQuery),
    responses((status = 200, description = "A page of the audit log", body = AuditPage)),
)]
async fn list_of_space(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<Space>,
    Query(query): Query<AuditQuery>,
) -> Result<JsonLine<AuditPage>, Error> {
    list(&shared, Some(space), query).await
}

async fn list(
    shared: &GatewayState,
    space: Option<Space>,
    query: AuditQuery,
) -> Result<JsonLine<AuditPage>, Error> {
    let limit = query.limit.unwrap_or(PAGE_LEN);
    if !(1..=PAGE_LEN_MAX).contains(&limit) {
        let message = format!("limit is {limit}, expected 1 to {PAGE_LEN_MAX}");
        return Err(Error::invalid(message));
    }
    let filter = AuditFilter {
        space,
        since_ms: query.since,
        until_ms: query.until,
        email: query.email,
        after: query.after,
    };
    let page = shared.accounts()?.audit().list(&filter, limit).await?;
    Ok(JsonLine(page))
}
