//! The HTTP edge of a node: the functions, events and config APIs.
//!
//! Invariants: only `error.rs` knows which status an error has; `POST /invoke` passes no router and no layer; every body is
//! read under a limit and a timeout; nothing here names a provider, a store or a peer: all go through [`Node`]. Every response
//! has the `x-hearth-*` headers, except those that the HTTP library sends by itself: 400 and 431 for a broken or too large head.

mod admin;
mod auth;
mod aws;
mod body;
mod console;
mod cors;
mod deletion;
mod edge;
mod error;
mod events;
mod executions;
mod functions;
mod headers;
mod health;
mod inner;
mod invoke;
mod meters;
mod node;
mod openapi;
mod qualified;
mod shares;
mod surface;
mod webhook;

pub use auth::Access;
pub use edge::{Addresses, BindError, CertificateError, Edge, ListenError, Listeners, Serving};
pub use inner::{Callers, CallingInstance, InnerListener, UnknownCaller};
pub use invoke::Propagate;
pub use node::Node;
pub use surface::RenderMetrics;
