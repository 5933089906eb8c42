//! The HTTP edge of a node: listeners, TLS, authentication, the dispatch to the APIs, their description and the console.
//!
//! Invariants: only `auth.rs` admits a request to a handler; `POST /invoke` and the events API pass no router and no layer. Every
//! response has the `x-hearth-*` headers, except those with which `http1` or the HTTP/2 library refuses a head.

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
pub use edge::{Addresses, BindError, Edge, InnerListener, ListenError, Listeners, RunningEdge};
pub use gateway_core::spans::incoming_trace;
pub use gateway_core::{Machines, Node, RenderMetrics, TracePropagator};
pub use tls::CertificateError;
