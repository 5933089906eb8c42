//! Joins the routes of the APIs into the routers of the functions and the config listener.

use std::sync::Arc;

use axum::Router;
use axum::routing::any;
use gateway_admin::config_api;
use gateway_core::{Error, Shared, invoke};
use http::{Method, Uri};

use crate::{console, openapi};

/// The router of the functions listener and of the inner one. `POST /invoke` and its batches do not pass it.
pub(crate) fn functions() -> Router<Arc<Shared>> {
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
        .fallback(async |uri: Uri| match gateway_lambda::is_path(uri.path()) {
            true => Error::no_such_operation(uri.path()),
            false => Error::no_such_path(uri.path()),
        })
}

/// The router of the config listener. `debug_kill` adds the route that kills actors.
pub(crate) fn config(debug_kill: bool) -> Router<Arc<Shared>> {
    let pages = [openapi::PAGE, console::PAGE];
    config_api::router(openapi::config_routes(debug_kill), &pages)
}
