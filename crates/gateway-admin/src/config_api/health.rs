//! Whether the node is up, and whether it should get requests.

use std::sync::Arc;

use actors::view::Readiness;
use axum::extract::State;
use gateway_core::{Error, Shared};
use protocol::ErrorCode;
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::JsonLine;

/// Whether a load balancer should send requests to this node.
#[derive(ToSchema)]
#[expect(
    dead_code,
    reason = "only describes the response, which is written without it"
)]
pub(super) struct Ready {
    /// Whether the node is ready.
    ready: bool,
    /// The reason, if it is not.
    why: Option<String>,
}

/// Check liveness: the process responds.
#[utoipa::path(
    get,
    operation_id = "show_status",
    path = "/v1/status",
    tag = "config",
    security(()),
    responses((status = 200, description = "The process responds")),
)]
pub(super) async fn status() {}

/// Check readiness: whether a load balancer should send requests to this node.
#[utoipa::path(
    get,
    operation_id = "show_readiness",
    path = "/v1/ready",
    tag = "config",
    security(()),
    responses(
        (status = 200, description = "The node is ready", body = Ready),
        (status = 503, description = "The node is not ready, with the reason", body = Ready),
    ),
)]
pub(super) async fn ready(State(shared): State<Arc<Shared>>) -> Result<JsonLine<Value>, Error> {
    match shared.node.readiness() {
        Readiness::Ready => Ok(JsonLine(json!({ "ready": true }))),
        Readiness::Loading => {
            let why = "the functions are not loaded yet, neither from the store nor from the snapshot on disk";
            Err(Error::not_ready(ErrorCode::StoreUnavailable, why))
        }
        Readiness::Draining => Err(Error::not_ready(
            ErrorCode::Draining,
            "the node is draining",
        )),
        Readiness::Drained => Err(Error::not_ready(
            ErrorCode::Draining,
            "the node is drained, until `hearth cluster undrain`",
        )),
    }
}
