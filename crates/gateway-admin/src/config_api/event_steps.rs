//! Shows which subscriptions match an event, and what happened to recent events.

use std::sync::Arc;

use axum::extract::{Request, State};
use gateway_core::{Error, GatewayState, PathParams, Query, routes};
use monitor::api::{EventMatches, EventProbe, EventSteps};
use protocol::Space;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use super::{JsonLine, read_json};

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct EventQuery {
    /// Only the event with this id.
    id: Option<String>,
}

pub(super) fn routes() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(list_event_steps))
        .routes(routes!(match_event))
}

/// List the last steps of queued events, from all nodes.
#[utoipa::path(
    get,
    path = "/v1/spaces/{space}/events",
    operation_id = "list_event_steps",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), EventQuery),
    responses((status = 200, description = "The steps", body = EventSteps)),
)]
async fn list_event_steps(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<Space>,
    Query(query): Query<EventQuery>,
) -> Result<JsonLine<EventSteps>, Error> {
    let steps = shared
        .services()?
        .monitor
        .event_steps(&space, query.id.as_deref());
    Ok(JsonLine(steps.await))
}

/// Show which subscriptions would get an event, and why the others would not.
#[utoipa::path(
    post,
    path = "/v1/spaces/{space}/events/match",
    operation_id = "match_event",
    tag = "config",
    params(("space" = Space, Path, description = "The space")),
    request_body = EventProbe,
    responses((status = 200, description = "The subscriptions; nothing was emitted", body = EventMatches)),
)]
async fn match_event(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<Space>,
    request: Request,
) -> Result<JsonLine<EventMatches>, Error> {
    let expected = r#"{"eventType", "path"?, "attributes"?}"#;
    let event: EventProbe = read_json(&shared, request, expected).await?;
    event.check().map_err(Error::invalid)?;
    let registry = shared.node.registry();
    Ok(JsonLine(monitor::matching::explain(
        &registry, &space, &event,
    )))
}
