//! The users' API on port 3000: accounts, API keys, and each user's functions and executions.

use std::sync::Arc;

use axum::extract::State;
use axum::{Json, middleware};
use gateway_core::GatewayState;
use gateway_core::routes;
use serde_json::{Value, json};
use utoipa_axum::router::OpenApiRouter;

use crate::config_api;
use crate::ignored_input::{self, OnIgnoredSelector, RouteInputs};

mod exchange;
mod first_admin;
mod function_body;
mod functions;
mod keys;
mod run;
mod run_result;
mod sign_in;
mod users;

/// Builds the routes and their OpenAPI description.
pub fn routes() -> OpenApiRouter<Arc<GatewayState>> {
    let routes = OpenApiRouter::new()
        .routes(routes!(about))
        .routes(routes!(first_admin::init))
        .routes(routes!(first_admin::recover))
        .routes(routes!(exchange::exchange))
        .merge(sign_in::routes())
        .merge(users::routes())
        .merge(keys::routes())
        .merge(functions::routes())
        .merge(config_api::executions());
    let inputs = RouteInputs::new(&routes.get_openapi().paths, OnIgnoredSelector::Warn);
    routes.layer(middleware::from_fn_with_state(
        inputs,
        ignored_input::report,
    ))
}

/// Show the name and version of this server, and its main paths.
#[utoipa::path(
    get,
    path = "/",
    operation_id = "about",
    tag = "functions",
    responses((status = 200, description = "The server, its version and its main paths", body = Value)),
)]
async fn about(State(shared): State<Arc<GatewayState>>) -> Json<Value> {
    Json(json!({
        "service": "hearth functions API",
        "version": env!("CARGO_PKG_VERSION"),
        "node": shared.node.name().as_ref(),
        "invoke": r#"POST /invoke {"function_name": "...", "payload": any JSON, "space": "default"}"#,
        "executions": "GET /v1/spaces/{space}/executions",
        "docs": "GET /docs",
        "users": r#"POST /api/v1/users {"email", "password"}, POST /api/v1/users/login"#,
        "functions": r#"POST /api/v1/functions {"image": "..."}, POST /api/v1/functions/{id}"#,
    }))
}
