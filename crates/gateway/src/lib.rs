//! A node's HTTP edge: listeners, TLS, authentication, dispatch to the APIs, the OpenAPI document and the console's
//! files.
//!
//! `edge.rs` accepts connections. `surface.rs` handles each request: it calls `auth.rs`, and then dispatches to
//! `gateway-core`, `gateway-ingress`, `gateway-admin` or `gateway-lambda`.
//!
//! # Invariants
//!
//! - `Guard::admit` in `auth.rs` checks every request before a handler sees it, so that no route can forget to.
//! - `Surface::route` audits changes and hides credentials from viewers for all routes, so that new routes are covered
//!   by default. A read-only `POST` must be listed in `auth/required_access.rs`. Handlers add to their audit entry with
//!   `AuditNote`.
//! - A streamed response keeps its request's `Grant` (`auth/grant.rs`), which is rechecked every second, so that
//!   revoking access also stops open streams.
//! - `POST /invoke` and the events API bypass routers and middleware, because they are the warm paths.
//! - Every route is in the OpenAPI document. The routers are built from the descriptions, so that the two cannot
//!   diverge (ADR 0035).
//! - Every response has `x-hearth-*` headers, so that it can be matched with the logs. The exception is a request head
//!   that `http1` or the HTTP/2 library rejects.
//! - The modules of each gateway crate have no import cycles, so that they can be read one at a time
//!   (`tests/edge/imports.rs`).

mod addresses;
mod auth;
mod console;
mod edge;
mod listener;
mod open_files;
mod openapi;
mod routers;
mod sender;
mod surface;
mod tls;

pub use auth::{Access, Callers, CallingInstance, UnknownCaller};
pub use edge::{
    Addresses, BindError, Edge, EdgeArgs, InnerListener, ListenError, Listeners, RunningEdge,
};
pub use gateway_core::spans::incoming_trace;
pub use gateway_core::{Machines, Node, RenderMetrics, Services, TracePropagator};
pub use tls::CertificateError;
