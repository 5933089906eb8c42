//! Routes that list, retry and cancel the work in groups. The functions API has the same routes.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::HeaderMap;
use background::backlog::EventFilter;
use gateway_core::{Error, GatewayState, PathParams, Query, body};
use protocol::api::{CancelGroups, GroupedEvent, GroupedEvents, GroupsCancelled};
use protocol::{FunctionId, Space};
use serde::Deserialize;
use utoipa::IntoParams;

use super::executions::{ErrorBody, page_len, parse_space};
use super::{JsonLine, decode};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Page {
    /// Only events for this function.
    function: Option<String>,
    /// Only events of this group.
    group: Option<String>,
    /// Only events that were accepted since this time, in milliseconds since 1970.
    since: Option<u64>,
    /// Only events after this position: `next` of the previous page.
    after: Option<String>,
    /// The maximum number of events to return. Defaults to 100.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
}

/// List the events that are waiting or running in the groups of a space.
#[utoipa::path(
    get,
    operation_id = "list_grouped_events",
    path = "/v1/spaces/{space}/groups/events",
    tag = "executions",
    params(("space" = Space, Path, description = "The space"), Page),
    responses((status = 200, description = "A page of events", body = GroupedEvents)),
)]
pub(super) async fn list_events(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<String>,
    Query(page): Query<Page>,
) -> Result<JsonLine<GroupedEvents>, Error> {
    let space = parse_space(&space)?;
    let limit = page_len(page.limit)?;
    check_group(page.group.as_deref())?;
    let function_id = page.function.map(|id| id.parse::<FunctionId>()).transpose();
    let filter = EventFilter {
        function_id: function_id.map_err(|error| Error::invalid(format!("function: {error}")))?,
        group: page.group,
        since_ms: page.since,
    };
    let after = page.after.as_deref();
    let listing = shared.emitter.grouped_events(&space, &filter, after, limit);
    Ok(JsonLine(Box::pin(listing).await?))
}

/// Read an event that is waiting or running in a group.
#[utoipa::path(
    get,
    operation_id = "read_grouped_event",
    path = "/v1/spaces/{space}/groups/events/{id}",
    tag = "executions",
    params(("space" = Space, Path, description = "The space"), ("id" = String, Path, description = "The `id` from the list of events")),
    responses(
        (status = 200, description = "The event", body = GroupedEvent),
        (status = 404, description = "The event has finished, or was cancelled", body = ErrorBody),
        (status = 409, description = "The event has started a workflow", body = ErrorBody),
    ),
)]
pub(super) async fn read_event(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(String, String)>,
) -> Result<JsonLine<GroupedEvent>, Error> {
    let space = parse_space(&space)?;
    let reading = shared.emitter.grouped_event(&space, &id);
    Ok(JsonLine(Box::pin(reading).await?))
}

/// Remove an event from its group. An attempt that is already running is not interrupted.
#[utoipa::path(
    delete,
    operation_id = "cancel_grouped_event",
    path = "/v1/spaces/{space}/groups/events/{id}",
    tag = "executions",
    params(("space" = Space, Path, description = "The space"), ("id" = String, Path, description = "The `id` from the list of events")),
    responses(
        (status = 200, description = "The cancelled event", body = GroupedEvent),
        (status = 404, description = "The event has finished, or was already cancelled", body = ErrorBody),
        (status = 409, description = "The event has started a workflow", body = ErrorBody),
    ),
)]
pub(super) async fn cancel_event(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(String, String)>,
) -> Result<JsonLine<GroupedEvent>, Error> {
    let space = parse_space(&space)?;
    let cancelling = shared.emitter.cancel_grouped_event(&space, &id);
    Ok(JsonLine(Box::pin(cancelling).await?))
}

/// End the backoff of an event, so that its next attempt starts now. The event keeps its place in its group.
#[utoipa::path(
    post,
    operation_id = "retry_grouped_event",
    path = "/v1/spaces/{space}/groups/events/{id}/retry",
    tag = "executions",
    params(("space" = Space, Path, description = "The space"), ("id" = String, Path, description = "The `id` from the list of events")),
    responses(
        (status = 200, description = "The event. If an attempt is running and fails, the next one follows immediately", body = GroupedEvent),
        (status = 404, description = "The event has finished, or was cancelled", body = ErrorBody),
        (status = 409, description = "The event has made no attempt yet, or has started a workflow", body = ErrorBody),
    ),
)]
pub(super) async fn retry_event(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(String, String)>,
) -> Result<JsonLine<GroupedEvent>, Error> {
    let space = parse_space(&space)?;
    let retrying = shared.emitter.retry_grouped_event(&space, &id);
    Ok(JsonLine(Box::pin(retrying).await?))
}

/// Cancel the jobs, events and workflows in groups, without letting the next ones start.
#[utoipa::path(
    post,
    operation_id = "cancel_groups",
    path = "/v1/spaces/{space}/groups/cancel",
    tag = "executions",
    params(("space" = Space, Path, description = "The space")),
    request_body = CancelGroups,
    responses(
        (status = 200, description = "The cancelled work. If `next` is present, repeat the request with it", body = GroupsCancelled),
        (status = 400, description = "The selection is invalid. Nothing was cancelled", body = ErrorBody),
    ),
)]
pub(super) async fn cancel(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<String>,
    fields: HeaderMap,
    mut sent: Body,
) -> Result<JsonLine<GroupsCancelled>, Error> {
    let sent = body::read(&fields, &mut sent, &shared.limits).await?;
    let space = parse_space(&space)?;
    let request = parse_selection(&decode(sent)?)?;
    let cancelling = shared.emitter.cancel_groups(&space, &request);
    Ok(JsonLine(Box::pin(cancelling).await?))
}

/// Requires an object explicitly, because serde would read `[]` as a selection of everything.
fn parse_selection(body: &[u8]) -> Result<CancelGroups, Error> {
    let invalid = |why: String| {
        Error::invalid(format!(
            "the body cannot be read, expected an object that selects the work to cancel: {why}"
        ))
    };
    let sent: serde_json::Value =
        serde_json::from_slice(body).map_err(|why| invalid(why.to_string()))?;
    if !sent.is_object() {
        return Err(invalid(format!("it is {:.100}", sent.to_string())));
    }
    let request: CancelGroups =
        serde_path_to_error::deserialize(sent).map_err(|why| invalid(why.to_string()))?;
    check_group(request.group.as_deref())?;
    Ok(request)
}

/// An event's `partitionkey` may be longer than a job's group name, so only an empty name is invalid.
fn check_group(name: Option<&str>) -> Result<(), Error> {
    if name == Some("") {
        return Err(Error::invalid("group is empty, expected a group's name"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unclear_selection_is_rejected() {
        assert_eq!(parse_selection(b"{}").unwrap(), CancelGroups::default());
        for (body, expected) in [
            ("", "expected an object"),
            ("[]", "it is []"),
            (r#"{"functionId":"f"}"#, "unknown field `functionId`"),
            (r#"{"group":7}"#, "group: invalid type: integer `7`"),
            (r#"{"group":""}"#, "group is empty"),
        ] {
            let error = format!("{:?}", parse_selection(body.as_bytes()).unwrap_err());
            assert!(error.contains(expected), "{body}: {error}");
        }
    }
}
