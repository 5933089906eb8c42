//! The state of the node and of its cluster.

use std::sync::Arc;

use accounts::{Caller, Scope};
use axum::Extension;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use gateway_core::{Error, GatewayState, PathParams, Query, Services};
use http::{HeaderValue, StatusCode, header};
use protocol::api::{self, Actors, Cluster, Errors, Route, Spaces};
use protocol::{FunctionId, Space};
use serde::Deserialize;
use utoipa::IntoParams;

use super::JsonLine;

/// Show the nodes of the cluster, as this node sees them.
#[utoipa::path(
    get,
    operation_id = "show_cluster",
    path = "/v1/cluster",
    tag = "config",
    responses((status = 200, description = "The cluster", body = Cluster)),
)]
pub(super) async fn cluster(State(shared): State<Arc<GatewayState>>) -> JsonLine<api::Cluster> {
    let services = shared.services.as_ref();
    JsonLine(api::Cluster {
        version: services.and_then(|services| services.member_list.status()),
        ..shared.node.cluster()
    })
}

/// List the spaces that have records and that the caller may read.
#[utoipa::path(
    get,
    operation_id = "list_spaces",
    path = "/v1/spaces",
    tag = "config",
    responses((status = 200, description = "The spaces", body = Spaces)),
)]
pub(super) async fn spaces(
    State(shared): State<Arc<GatewayState>>,
    Extension(caller): Extension<Caller>,
) -> JsonLine<api::Spaces> {
    let spaces = shared.catalog().spaces().into_iter();
    let spaces = spaces.filter(|space| caller.can_access(space, Scope::Read));
    JsonLine(api::Spaces {
        spaces: spaces.collect(),
    })
}

/// Read the metrics in Prometheus' text format.
#[utoipa::path(
    get,
    operation_id = "read_metrics",
    path = "/metrics",
    tag = "config",
    responses((status = 200, description = "The metrics", body = String, content_type = "text/plain")),
)]
pub(super) async fn metrics(State(shared): State<Arc<GatewayState>>) -> Response {
    let content_type = HeaderValue::from_static("text/plain; version=0.0.4");
    let mut text = (shared.render_metrics)();
    if let Some(Services { monitor, .. }) = &shared.services {
        text.push_str(&monitor.render_usage_metrics());
    }
    ([(header::CONTENT_TYPE, content_type)], text).into_response()
}

/// Show this node's actors.
#[utoipa::path(
    get,
    operation_id = "show_actors",
    path = "/debug/actors",
    tag = "config",
    responses((status = 200, description = "The actors", body = Actors)),
)]
pub(super) async fn actors(State(shared): State<Arc<GatewayState>>) -> JsonLine<api::Actors> {
    JsonLine(shared.node.actors().await)
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct RouteQuery {
    /// The function's space; `default` if it is omitted.
    space: Option<String>,
    /// The function's id.
    function: String,
}

/// Show where an invocation of a function would run now, and why.
#[utoipa::path(
    get,
    operation_id = "explain_route",
    path = "/debug/route",
    tag = "config",
    params(RouteQuery),
    responses(
        (status = 200, description = "The routing decision", body = Route),
        (status = 404, description = "There is no such function", body = Errors),
    ),
)]
pub(super) async fn route(
    State(shared): State<Arc<GatewayState>>,
    Query(query): Query<RouteQuery>,
) -> Result<JsonLine<api::Route>, Error> {
    let space = query
        .space
        .as_deref()
        .map_or_else(|| Ok(Space::default_space()), str::parse);
    let space = space.map_err(|error| Error::invalid(format!("space: {error}")))?;
    let id: FunctionId = query
        .function
        .parse()
        .map_err(|error| Error::invalid(format!("function: {error}")))?;
    let route = shared.node.route(&space, &id);
    route
        .map(JsonLine)
        .ok_or_else(|| Error::function_not_found(id.as_str()))
}

/// Kill an actor, for fault tests; only with `node.debug_kill`.
#[utoipa::path(
    post,
    operation_id = "kill_actor",
    path = "/debug/actors/{name}/kill",
    tag = "config",
    params(("name" = String, Path, description = "The actor's name")),
    responses(
        (status = 204, description = "Killed"),
        (status = 404, description = "There is no actor with this name", body = Errors),
    ),
)]
pub(super) async fn kill_actor(
    State(shared): State<Arc<GatewayState>>,
    PathParams(name): PathParams<String>,
) -> Result<StatusCode, Error> {
    if shared.node.kill_actor(&name) {
        Ok(StatusCode::NO_CONTENT)
    } else {
        Err(Error::not_found(format!("actor \"{name}\" not found")))
    }
}
