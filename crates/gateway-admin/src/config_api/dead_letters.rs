//! This node's dead letters: deliveries that failed permanently.

use std::sync::Arc;

use axum::extract::State;
use gateway_core::{Error, GatewayState, PathParams, Query};
use http::StatusCode;
use monitor::dead_letters::{detail, summary};
use protocol::Failure;
use protocol::api::{self, DeadLetters, Errors};
use queue::DeliveryId;
use serde::Deserialize;
use utoipa::IntoParams;

use super::JsonLine;

/// The default and the maximum number of dead letters on a page.
pub(super) const PAGE_LEN: usize = 100;
pub(super) const PAGE_LEN_MAX: usize = 1_000;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Page {
    /// The maximum number of dead letters to return. Defaults to 100.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// Only dead letters after this position: `next` of the previous page.
    #[serde(default)]
    after: u64,
}

/// List the dead letters of this node, oldest first.
#[utoipa::path(
    get,
    operation_id = "list_dead_letters",
    path = "/v1/dead-letters",
    tag = "config",
    params(Page),
    responses((status = 200, description = "A page of dead letters", body = DeadLetters)),
)]
pub(super) async fn list(
    State(shared): State<Arc<GatewayState>>,
    Query(page): Query<Page>,
) -> Result<JsonLine<api::DeadLetters>, Error> {
    let limit = page.limit.unwrap_or(PAGE_LEN);
    if !(1..=PAGE_LEN_MAX).contains(&limit) {
        let why = format!("limit is {limit}, expected 1 to {PAGE_LEN_MAX}");
        return Err(Error::invalid(why));
    }
    let queue = shared.emitter.queue();
    let letters = queue.list_dlq(page.after, limit).await;
    let letters = letters.map_err(|error| Failure::from(&error))?;
    let last = letters.last().map(|letter| letter.position);
    Ok(JsonLine(api::DeadLetters {
        node: shared.node.name().to_string(),
        next: last.filter(|_| letters.len() >= limit),
        dead_letters: letters.iter().map(summary).collect(),
    }))
}

/// Read a dead letter, with its event.
#[utoipa::path(
    get,
    operation_id = "read_dead_letter",
    path = "/v1/dead-letters/{id}",
    tag = "config",
    params(("id" = String, Path, description = "The dead letter's id")),
    responses(
        (status = 200, description = "The dead letter", body = api::DeadLetter),
        (status = 404, description = "This node has no dead letter with this id", body = Errors),
    ),
)]
pub(super) async fn read(
    State(shared): State<Arc<GatewayState>>,
    PathParams(id): PathParams<String>,
) -> Result<JsonLine<api::DeadLetter>, Error> {
    let stored = shared.emitter.queue().find_in_dlq(parse(&id)?).await;
    let stored = stored.map_err(|error| Failure::from(&error))?;
    let stored = stored.ok_or_else(|| not_found(&shared, &id))?;
    Ok(JsonLine(detail(&stored)))
}

/// Redrive a dead letter: deliver its event again.
///
/// An event with a `partitionkey` joins its group at the end.
#[utoipa::path(
    post,
    operation_id = "redrive_dead_letter",
    path = "/v1/dead-letters/{id}/redrive",
    tag = "config",
    params(("id" = String, Path, description = "The dead letter's id")),
    responses(
        (status = 204, description = "The event is queued again"),
        (status = 404, description = "This node has no dead letter with this id", body = Errors),
    ),
)]
pub(super) async fn redrive(
    State(shared): State<Arc<GatewayState>>,
    PathParams(id): PathParams<String>,
) -> Result<StatusCode, Error> {
    let is_redriven = Box::pin(shared.emitter.redrive(parse(&id)?)).await?;
    no_content(&shared, &id, is_redriven)
}

/// Delete a dead letter.
#[utoipa::path(
    delete,
    operation_id = "purge_dead_letter",
    path = "/v1/dead-letters/{id}",
    tag = "config",
    params(("id" = String, Path, description = "The dead letter's id")),
    responses(
        (status = 204, description = "Deleted"),
        (status = 404, description = "This node has no dead letter with this id", body = Errors),
    ),
)]
pub(super) async fn purge(
    State(shared): State<Arc<GatewayState>>,
    PathParams(id): PathParams<String>,
) -> Result<StatusCode, Error> {
    let is_purged = shared.emitter.purge(parse(&id)?).await?;
    no_content(&shared, &id, is_purged)
}

/// The response to a change: 204, unless this node has no such dead letter.
fn no_content(shared: &GatewayState, id: &str, is_changed: bool) -> Result<StatusCode, Error> {
    if is_changed {
        Ok(StatusCode::NO_CONTENT)
    } else {
        Err(not_found(shared, id))
    }
}

pub(super) fn parse(id: &str) -> Result<DeliveryId, Error> {
    id.parse()
        .map_err(|error: queue::backend::InvalidDeliveryId| Error::invalid(error.to_string()))
}

fn not_found(shared: &GatewayState, id: &str) -> Error {
    let node = shared.node.name();
    Error::not_found(format!("node {node} has no dead letter {id}"))
}
