//! Liveness and readiness checks.

use std::sync::Arc;

use actors::view::Readiness;
use axum::extract::State;
use gateway_core::{Error, GatewayState, Query};
use protocol::ErrorCode;
use serde::Deserialize;
use serde_json::{Value, json};
use utoipa::{IntoParams, ToSchema};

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
    /// Why the node is not ready.
    why: Option<String>,
    /// Why the node counts as ready although its etcd member is not serving. Only set with `etcd=true`.
    warning: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ReadyQuery {
    /// Also require the node's etcd member to be serving. Do not use this for load balancers, because functions run
    /// without etcd.
    etcd: Option<bool>,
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
    params(ReadyQuery),
    responses(
        (status = 200, description = "The node is ready", body = Ready),
        (status = 503, description = "The node is not ready, with the reason", body = Ready),
    ),
)]
pub(super) async fn ready(
    State(shared): State<Arc<GatewayState>>,
    Query(query): Query<ReadyQuery>,
) -> Result<JsonLine<Value>, Error> {
    match shared.node.readiness() {
        Readiness::Ready => {
            let machines = shared.machines().filter(|_| query.etcd == Some(true));
            match machines.map_or(Ok(None), |machines| machines.check_member()) {
                Ok(None) => Ok(JsonLine(json!({ "ready": true }))),
                Ok(Some(warning)) => Ok(JsonLine(json!({ "ready": true, "warning": warning }))),
                Err(failure) => Err(Error::not_ready(
                    ErrorCode::StoreUnavailable,
                    &failure.message,
                )),
            }
        }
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
