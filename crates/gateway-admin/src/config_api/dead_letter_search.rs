//! Searches and changes dead letters on all nodes: cluster-wide for admins, and per space for members.

use std::sync::Arc;

use axum::extract::{Request, State};
use gateway_core::{AuditNote, Error, GatewayState, PathParams, Query, routes};
use monitor::api::{DeadLetterFilter, DeadLetterSearch, DeadLettersChanged};
use monitor::dead_letters::{Change, Selection};
use protocol::{FunctionId, Space};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use super::dead_letters::{PAGE_LEN, PAGE_LEN_MAX, parse};
use super::{JsonLine, read_json};

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct Search {
    /// Return only this dead letter, including its event.
    id: Option<String>,
    /// Filter by function.
    function: Option<FunctionId>,
    /// Filter by error code.
    code: Option<String>,
    /// Only deliveries that failed permanently at or before this Unix time, in milliseconds.
    until: Option<u64>,
    /// The maximum number of dead letters to return. Defaults to 100. Counts include all matches.
    #[param(maximum = 1000)]
    limit: Option<usize>,
}

pub(super) fn routes() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(search_cluster_dead_letters))
        .routes(routes!(redrive_cluster_dead_letters))
        .routes(routes!(delete_cluster_dead_letters))
        .routes(routes!(search_space_dead_letters))
        .routes(routes!(redrive_space_dead_letters))
        .routes(routes!(delete_space_dead_letters))
}

/// Search the dead letters of the cluster, on all nodes.
#[utoipa::path(
    get,
    path = "/v1/cluster/dead-letters",
    operation_id = "search_cluster_dead_letters",
    tag = "config",
    params(Search),
    responses((status = 200, description = "The dead letters", body = DeadLetterSearch)),
)]
async fn search_cluster_dead_letters(
    State(shared): State<Arc<GatewayState>>,
    Query(query): Query<Search>,
) -> Result<JsonLine<DeadLetterSearch>, Error> {
    search(&shared, None, query).await
}

/// Redrive the dead letters of the cluster that match a filter.
#[utoipa::path(
    post,
    path = "/v1/cluster/dead-letters/redrive",
    operation_id = "redrive_cluster_dead_letters",
    tag = "config",
    request_body = DeadLetterFilter,
    responses((status = 200, description = "What was changed", body = DeadLettersChanged)),
)]
async fn redrive_cluster_dead_letters(
    State(shared): State<Arc<GatewayState>>,
    note: AuditNote,
    request: Request,
) -> Result<JsonLine<DeadLettersChanged>, Error> {
    change(&shared, &note, None, request, Change::Redrive).await
}

/// Delete the dead letters of the cluster that match a filter.
#[utoipa::path(
    post,
    path = "/v1/cluster/dead-letters/delete",
    operation_id = "delete_cluster_dead_letters",
    tag = "config",
    request_body = DeadLetterFilter,
    responses((status = 200, description = "What was changed", body = DeadLettersChanged)),
)]
async fn delete_cluster_dead_letters(
    State(shared): State<Arc<GatewayState>>,
    note: AuditNote,
    request: Request,
) -> Result<JsonLine<DeadLettersChanged>, Error> {
    change(&shared, &note, None, request, Change::Delete).await
}

/// Search the dead letters of a space, on all nodes.
#[utoipa::path(
    get,
    path = "/v1/spaces/{space}/dead-letters",
    operation_id = "search_space_dead_letters",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), Search),
    responses((status = 200, description = "The dead letters", body = DeadLetterSearch)),
)]
async fn search_space_dead_letters(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<Space>,
    Query(query): Query<Search>,
) -> Result<JsonLine<DeadLetterSearch>, Error> {
    search(&shared, Some(space), query).await
}

/// Redrive the dead letters of a space that match a filter.
#[utoipa::path(
    post,
    path = "/v1/spaces/{space}/dead-letters/redrive",
    operation_id = "redrive_space_dead_letters",
    tag = "config",
    params(("space" = Space, Path, description = "The space")),
    request_body = DeadLetterFilter,
    responses((status = 200, description = "What was changed", body = DeadLettersChanged)),
)]
async fn redrive_space_dead_letters(
    State(shared): State<Arc<GatewayState>>,
    note: AuditNote,
    PathParams(space): PathParams<Space>,
    request: Request,
) -> Result<JsonLine<DeadLettersChanged>, Error> {
    change(&shared, &note, Some(space), request, Change::Redrive).await
}

/// Delete the dead letters of a space that match a filter.
#[utoipa::path(
    post,
    path = "/v1/spaces/{space}/dead-letters/delete",
    operation_id = "delete_space_dead_letters",
    tag = "config",
    params(("space" = Space, Path, description = "The space")),
    request_body = DeadLetterFilter,
    responses((status = 200, description = "What was changed", body = DeadLettersChanged)),
)]
async fn delete_space_dead_letters(
    State(shared): State<Arc<GatewayState>>,
    note: AuditNote,
    PathParams(space): PathParams<Space>,
    request: Request,
) -> Result<JsonLine<DeadLettersChanged>, Error> {
    change(&shared, &note, Some(space), request, Change::Delete).await
}

async fn search(
    shared: &GatewayState,
    space: Option<Space>,
    query: Search,
) -> Result<JsonLine<DeadLetterSearch>, Error> {
    let limit = query.limit.unwrap_or(PAGE_LEN);
    if limit > PAGE_LEN_MAX {
        let why = format!("limit is {limit}, expected 0 to {PAGE_LEN_MAX}");
        return Err(Error::invalid(why));
    }
    let filter = DeadLetterFilter {
        ids: query.id.map(|id| vec![id]),
        function: query.function,
        code: query.code,
        until_ms: query.until,
    };
    let selection = select(space, filter)?;
    Ok(JsonLine(
        shared
            .services()?
            .monitor
            .search_dead_letters(&selection, limit)
            .await,
    ))
}

async fn change(
    shared: &GatewayState,
    note: &AuditNote,
    space: Option<Space>,
    request: Request,
    change: Change,
) -> Result<JsonLine<DeadLettersChanged>, Error> {
    let expected = r#"{"ids" or "untilMs", "function"?, "code"?}"#;
    let filter: DeadLetterFilter = read_json(shared, request, expected).await?;
    // An empty body must not delete everything, and repeated redrives must terminate.
    if filter.ids.is_none() && filter.until_ms.is_none() {
        let why = format!("the body has neither ids nor untilMs, expected {expected}");
        return Err(Error::invalid(why));
    }
    let selection = select(space, filter)?;
    note.detail("filter", &selection.filter);
    let changing = shared
        .services()?
        .monitor
        .change_dead_letters(&selection, change);
    let result = changing.await;
    note.detail("changed", result.changed);
    Ok(JsonLine(result))
}

fn select(space: Option<Space>, filter: DeadLetterFilter) -> Result<Selection, Error> {
    let ids = filter.ids.as_deref().unwrap_or_default();
    if ids.len() > PAGE_LEN_MAX {
        let why = format!(
            "ids has {} entries, expected at most {PAGE_LEN_MAX}",
            ids.len()
        );
        return Err(Error::invalid(why));
    }
    for id in ids {
        parse(id)?;
    }
    Ok(Selection { space, filter })
}
