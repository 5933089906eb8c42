//! The report on how a function is scaled.

use std::sync::Arc;

use axum::extract::State;
use gateway_core::{Error, GatewayState, PathParams};
use protocol::api::{ClusterNode, Errors, FunctionScaling};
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
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(String, String)>,
) -> Result<JsonLine<FunctionScaling>, Error> {
    let function = shared.catalog().get::<Function>(&space, &id).await?.record;
    let space = function.space.clone();
    let function_id = function.function_id.clone();
    let nodes = shared.node.scaling(&space, &function_id).await;
    // In an application, only the live version carries `scaling.min`.
    let live = shared
        .node
        .registry()
        .in_service(&space, &function_id)
        .cloned();
    let live = live.filter(|live| live.function.version.is_some());
    let scaling = live.map_or_else(|| function.scaling(), |live| live.function.scaling());
    let is_unsatisfied =
        !function.placement.is_empty() && !has_live_node(&function, &shared.node.cluster().nodes);
    Ok(JsonLine(FunctionScaling {
        space,
        function_id,
        min: scaling.min,
        max: scaling.max,
        idle_seconds: scaling.idle.map(|idle| idle.as_secs()),
        freeze: scaling.freeze,
        sleep: scaling.sleep,
        unsatisfied_placement: is_unsatisfied.then(|| function.placement.clone()),
        nodes,
    }))
}

/// Whether a node that takes new work has the labels of the function's placement.
fn has_live_node(function: &Function, nodes: &[ClusterNode]) -> bool {
    nodes
        .iter()
        .any(|node| node.state == "alive" && function.may_run_on(&node.labels))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn placement_needs_a_live_node_with_its_labels() {
        let record = br#"{"type":"container","provider":{"image":"i"},"placement":{"disk":"ssd"}}"#;
        let function = Function::parse("default", Some("f"), record).unwrap();
        let node = |state: &str, disk: &str| -> ClusterNode {
            let node = json!({"name": "n", "id": "a", "generation": 1, "peerAddress": "127.0.0.1:7400", "state": state, "version": "0.1.0",
                "inFlight": 0, "instances": 0, "memoryUsedMb": 0, "memoryMaxMb": 1, "labels": {"disk": disk}, "hints": []});
            serde_json::from_value(node).unwrap()
        };
        for (state, expected) in [("alive", true), ("draining", false), ("dead", false)] {
            let nodes = [node("alive", "hdd"), node(state, "ssd")];
            assert_eq!(has_live_node(&function, &nodes), expected, "{state}");
        }
    }
}
