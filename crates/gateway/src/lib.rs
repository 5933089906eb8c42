//! The HTTP edge of a node: the functions, events and config APIs.
//!
//! Invariants: only `auth.rs` admits a request to a handler; only `error.rs` knows which status an error has; `POST /invoke`
//! passes no router and no layer; every body is read under a limit and a timeout; nothing here names a provider, a store or a
//! peer: all go through [`Node`]. Every response has the `x-hearth-*` headers, except those with which `http1` or the HTTP/2
//! library refuses a head.

mod access;
mod addresses;
mod admin;
mod answer_body;
mod archives;
mod auth;
mod aws;
mod body;
mod client;
mod console;
mod deletion;
mod edge;
mod error;
mod events;
mod executions;
mod extract;
mod functions;
mod headers;
mod invoke;
mod listener;
mod meters;
mod node;
mod open_files;
mod openapi;
mod qualified;
mod routers;
mod sender;
mod shared;
mod shares;
mod spans;
mod surface;
mod tls;

pub use auth::{Access, Callers, CallingInstance, UnknownCaller};
pub use edge::{Addresses, BindError, Edge, InnerListener, ListenError, Listeners, Serving};
pub use node::Node;
pub use shared::{Propagate, RenderMetrics};
pub use tls::CertificateError;
