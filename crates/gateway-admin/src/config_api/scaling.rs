//! The report on how a function is scaled.

use std::sync::Arc;

use axum::extract::State;
use gateway_core::{Error, Segments, Shared};
use protocol::api::{Errors, FunctionScaling};
use protocol::{Function, FunctionId, Space};

use super::JsonLine;

/// Show the instances of a function on all nodes, the expected calls, and the last scaling decisions.
#[utoipa::path(
    get,
    operation_id = "read_function_scaling",
    path = "/v1/spaces/{space}/functions/{id}/scaling",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = FunctionId, Path, description = "The function's id")),
    responses(
        (status = 200, description = "The report", body = FunctionScaling),
        (status = 404, description = "There is no such function", body = Errors),
    ),
)]
pub(super) async fn read(
    State(shared): State<Arc<Shared>>,
    Segments((space, id)): Segments<(String, String)>,
) -> Result<JsonLine<FunctionScaling>, Error> {
    let function = shared.catalog().get::<Function>(&space, &id).await?.record;
    let (space, function_id) = (function.space.clone(), function.function_id.clone());
    let nodes = shared.node.scaling(&space, &function_id).await;
    let scaling = function.scaling();
    Ok(JsonLine(FunctionScaling {
        space,
        function_id,
        min: scaling.min,
        max: scaling.max,
        idle_seconds: scaling.idle.map(|idle| idle.as_secs()),
        freeze: scaling.freeze,
        nodes,
    }))
}
