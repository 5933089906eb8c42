//! Registers handlers together with their OpenAPI descriptions.
//!
//! axum wraps each handler in several generic adapters. Here all handlers get the same type first, so that the adapters are compiled
//! once instead of once for each route.
//!
//! Only the served document needs the schemas of the bodies, and they take most of the time to build. So routes have them only
//! within [`with_schemas`].

use std::cell::Cell;
use std::fmt;
use std::sync::Arc;

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use futures_util::future::BoxFuture;
use utoipa::openapi::path::{HttpMethod, Operation};
use utoipa_axum::PathItemExt;
use utoipa_axum::router::UtoipaMethodRouter;

use crate::shared::GatewayState;

/// Like `utoipa_axum::routes!`: takes the handlers of one path, and returns the argument for `OpenApiRouter::routes`.
#[macro_export]
macro_rules! routes {
    ($($handler:path),+ $(,)?) => {{
        let mut routes = $crate::handlers::Routes::default();
        $(
            let (path, methods, tags, operation) = {
                // This splits the handler's path into the tokens that the rule `@path` needs.
                utoipa_axum::paste! {
                    if $crate::handlers::needs_schemas() {
                        utoipa_axum::routes!(@path [schemas(&mut routes.0)] of $handler);
                    }
                    (
                        utoipa_axum::routes!(@path [path()] of $handler),
                        utoipa_axum::routes!(@path [methods()] of $handler),
                        utoipa_axum::routes!(@path [tags()] of $handler),
                        utoipa_axum::routes!(@path [operation()] of $handler),
                    )
                }
            };
            $crate::handlers::BoxedHandler::new($handler).add_to(&mut routes, &path, methods, &tags, operation);
        )+
        routes
    }};
}

/// The schemas, descriptions and handlers of one path.
pub type Routes = UtoipaMethodRouter<Arc<GatewayState>>;

thread_local! {
    static NEEDS_SCHEMAS: Cell<bool> = const { Cell::new(false) };
}

/// Runs `build`, and adds the schemas of the bodies to all routes that it creates.
pub fn with_schemas<T>(build: impl FnOnce() -> T) -> T {
    let previous = NEEDS_SCHEMAS.replace(true);
    let built = build();
    NEEDS_SCHEMAS.set(previous);
    built
}

/// Whether the caller runs within [`with_schemas`].
pub fn needs_schemas() -> bool {
    NEEDS_SCHEMAS.get()
}

type ResponseFuture = BoxFuture<'static, Response>;

/// A type-erased handler.
#[derive(Clone)]
pub struct BoxedHandler(Arc<dyn Fn(Request, Arc<GatewayState>) -> ResponseFuture + Send + Sync>);

impl BoxedHandler {
    /// Wraps an async function that axum accepts as a handler.
    pub fn new<T>(handler: impl Handler<T, Arc<GatewayState>, Future = ResponseFuture>) -> Self {
        Self(Arc::new(move |request, shared| {
            handler.clone().call(request, shared)
        }))
    }

    /// Registers the handler for these methods.
    pub fn add_to(
        self,
        (_, paths, router): &mut Routes,
        path: &str,
        methods: Vec<HttpMethod>,
        tags: &[&str],
        mut operation: Operation,
    ) {
        for tag in tags {
            operation
                .tags
                .get_or_insert_default()
                .push((*tag).to_owned());
        }
        for method in &methods {
            *router = std::mem::take(router).on(method.to_method_filter(), self.clone());
        }
        paths.add_path_operation(path, methods, operation);
    }
}

impl Handler<(), Arc<GatewayState>> for BoxedHandler {
    type Future = ResponseFuture;

    fn call(self, request: Request, shared: Arc<GatewayState>) -> ResponseFuture {
        (self.0)(request, shared)
    }
}

impl fmt::Debug for BoxedHandler {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("BoxedHandler")
    }
}
