//! Joins the routes of the APIs into the routers of the functions and the config listener.

use std::sync::Arc;

use axum::Router;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::any;
use gateway_admin::config_api;
use gateway_core::{Error, GatewayState, headers, invoke, warnings};
use http::{HeaderMap, Method, Uri, header};

use crate::{console, openapi};

/// The router for the functions and inner listeners. `POST /invoke` and its batches bypass it.
pub(crate) fn functions() -> Router<Arc<GatewayState>> {
    let (router, _) = openapi::functions_routes().split_for_parts();
    router
        .route(
            invoke::PATH,
            any(async || Error::method_not_allowed("POST")),
        )
        .route(
            invoke::batch::PATH,
            any(async || Error::method_not_allowed("POST")),
        )
        .method_not_allowed_fallback(async |method: Method| Error::method_not_taken(&method))
        .fallback(async |uri: Uri| {
            if gateway_lambda::is_path(uri.path()) {
                Error::no_such_operation(uri.path())
            } else {
                Error::no_such_path(uri.path())
            }
        })
}

/// The router of the config listener. `debug_kill` adds the route that kills actors.
pub(crate) fn config(debug_kill: bool) -> Router<Arc<GatewayState>> {
    let pages = [openapi::PAGE, console::PAGE];
    config_api::router(openapi::config_routes(debug_kill), &pages).route("/", any(config_root))
}

/// Redirects browsers to the console. Other clients get the 404 that they know from Event Gateway.
async fn config_root(method: Method, fields: HeaderMap) -> Response {
    let accept = fields.get(header::ACCEPT).map(headers::lossy);
    if method == Method::GET && accept.is_some_and(|types| types.contains("text/html")) {
        return Redirect::to("/console/").into_response();
    }
    let hint =
        "this is the config API: the console is at /console/, and the API reference at /docs";
    warnings::attach(
        Error::plain_not_found().into_response(),
        method.is_safe().then_some(hint),
    )
}
