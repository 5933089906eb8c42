//! Restarts the instances of a function, or of all functions of an application. Nothing is stored.

use std::sync::Arc;

use actors::restart::{NodeRestart, Outcome};
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use futures_util::future::join_all;
use gateway_core::{Error, GatewayState, PathParams, warnings};
use protocol::api::{Errors, Restarted, RestartedFunction};
use protocol::application::Application;
use protocol::{
    ApplicationName, Component, Effect, ErrorCode, Failure, Function, FunctionId, Space,
};

use super::JsonLine;

/// Restart a function.
///
/// Replaces the running instances of all its versions, and responds when the new ones are ready. Each old instance serves
/// until then, unless it has volumes, is a single worker, or its node is full. A disconnect stops the restart.
#[utoipa::path(
    post,
    operation_id = "restart_function",
    path = "/v1/spaces/{space}/functions/{id}/restart",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = FunctionId, Path, description = "The function's id")),
    responses(
        (status = 200, description = "The new instances are ready", body = Restarted),
        (status = 404, description = "There is no such function", body = Errors),
        (status = 502, description = "A new instance failed to start", body = Errors),
        (status = 503, description = "A node did not respond, and may still have old instances", body = Errors),
    ),
)]
pub(super) async fn function(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(Space, FunctionId)>,
) -> Result<Response, Error> {
    // The registry comes first, so that a restart does not wait for a store that is down.
    if shared.node.registry().function(&space, &id).is_none() {
        let catalog = shared.catalog();
        catalog.get::<Function>(space.as_str(), id.as_str()).await?;
    }
    restart(&shared, &space, vec![id]).await
}

/// Restart an application.
///
/// Restarts each function of the live release, after the functions that it `needs`. A failure stops the restart.
#[utoipa::path(
    post,
    operation_id = "restart_application",
    path = "/v1/spaces/{space}/applications/{name}/restart",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("name" = ApplicationName, Path, description = "The application")),
    responses(
        (status = 200, description = "The new instances are ready", body = Restarted),
        (status = 404, description = "There is no such application", body = Errors),
        (status = 502, description = "A new instance failed to start", body = Errors),
        (status = 503, description = "A node did not respond, and may still have old instances", body = Errors),
    ),
)]
pub(super) async fn application(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, name)): PathParams<(Space, ApplicationName)>,
) -> Result<Response, Error> {
    let catalog = shared.catalog();
    let registry = shared.node.registry();
    let known = registry.table::<Application>();
    let stored = match known.get(space.as_str(), name.as_str()) {
        Some(stored) => stored.clone(),
        None => {
            catalog
                .get::<Application>(space.as_str(), name.as_str())
                .await?
        }
    };
    drop(registry);
    let ids = stored.record.functions.keys().cloned().collect();
    restart(&shared, &space, ids).await
}

async fn restart(
    shared: &GatewayState,
    space: &Space,
    mut waiting: Vec<FunctionId>,
) -> Result<Response, Error> {
    let mut functions = Vec::new();
    let mut notes = Vec::new();
    while !waiting.is_empty() {
        let batch = take_batch(shared, space, &mut waiting);
        let results = join_all(batch.iter().map(|id| shared.node.restart(space, id))).await;
        for (id, nodes) in batch.into_iter().zip(results) {
            functions.push(RestartedFunction {
                instances: summarise(&id, nodes, &mut notes)?,
                function_id: id,
            });
        }
    }
    functions.sort_by(|left, right| left.function_id.cmp(&right.function_id));
    let response = JsonLine(Restarted { functions }).into_response();
    Ok(warnings::attach(response, notes))
}

/// Removes the functions that need none of the others. A new instance may fail to start while its database restarts.
fn take_batch(
    shared: &GatewayState,
    space: &Space,
    waiting: &mut Vec<FunctionId>,
) -> Vec<FunctionId> {
    let registry = shared.node.registry();
    let (batch, rest): (Vec<_>, Vec<_>) = waiting.iter().cloned().partition(|id| {
        let live = registry.in_service(space, id);
        live.is_none_or(|live| {
            !waiting
                .iter()
                .any(|other| live.function.needs.contains(other))
        })
    });
    // A release has no cycle, but the registry can briefly hold parts of two.
    if batch.is_empty() {
        return std::mem::take(waiting);
    }
    *waiting = rest;
    batch
}

/// Counts the replaced instances of all nodes. A failed start takes precedence over an unheard node.
fn summarise(
    id: &FunctionId,
    nodes: Vec<NodeRestart>,
    notes: &mut Vec<String>,
) -> Result<u32, Failure> {
    let mut total = 0;
    let mut unheard = Vec::new();
    for NodeRestart { node, outcome } in nodes {
        match outcome {
            Outcome::Restarted {
                instances,
                was_full,
            } => {
                total += instances;
                notes.extend(was_full.then(|| {
                    format!("node {node} stopped an instance of function {id} before its replacement started, because it has no memory for both; calls may have waited or failed")
                }));
            }
            Outcome::Failed {
                failure,
                has_stopped_first,
            } => {
                let old = if has_stopped_first {
                    "had to stop an old instance first"
                } else {
                    "keeps its old instances"
                };
                return Err(Failure {
                    message: format!(
                        "function {id} did not restart on node {node}, which {old}: {failure}"
                    ),
                    ..failure
                });
            }
            // Another node reports the failure that caused this.
            Outcome::Skipped => {}
            Outcome::Down => notes.push(format!("node {node} is down, and was left out")),
            Outcome::Unheard(why) => unheard.push(why),
        }
    }
    if unheard.is_empty() {
        return Ok(total);
    }
    let why = unheard.join("; ");
    Err(Failure::new(
        ErrorCode::Overloaded,
        Component::Peer,
        Effect::Interrupted,
        format!("function {id} may still have old instances: {why}"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_succeeds_only_if_every_live_node_did() {
        let restarted = |was_full| Outcome::Restarted {
            instances: 2,
            was_full,
        };
        let code = ErrorCode::StartFailed;
        let failed = Outcome::Failed {
            failure: Failure::new(code, Component::Provider, Effect::Refused, "it crashed"),
            has_stopped_first: false,
        };
        let unheard = Outcome::Unheard("node n did not respond".to_owned());
        for (outcomes, expected, note_count) in [
            ([restarted(false), restarted(true)], Ok(4), 1),
            ([restarted(false), Outcome::Down], Ok(2), 1),
            (
                [restarted(false), unheard.clone()],
                Err(ErrorCode::Overloaded),
                0,
            ),
            ([unheard, failed], Err(code), 0),
        ] {
            let nodes = outcomes.map(|outcome| NodeRestart {
                node: "n".to_owned(),
                outcome,
            });
            let mut notes = Vec::new();
            let result = summarise(&"f".parse().unwrap(), nodes.into(), &mut notes);
            assert_eq!(result.map_err(|failure| failure.code), expected);
            assert_eq!(notes.len(), note_count, "{notes:?}");
        }
    }
}
