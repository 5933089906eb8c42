//! Typed requests between nodes (docs/adr/0006). Forwarded invocations and streams do not use them.
//!
//! A request has a row in `kind.rs`, and a type that the crate of its subject declares with [`requests!`]. [`Peers`] sends
//! it, and [`Handlers`] passes it to its handler. The `cluster` crate provides the [`Transport`].
//!
//! # Invariants
//!
//! - Asking all nodes returns a result for each, even one that is down, so that no caller mistakes an unheard node for an
//!   empty one.
//! - The bytes of a request and its response never change, except for new optional fields, because neighbouring versions
//!   run in one cluster. A test in `node` pins them.

mod handlers;
mod kind;
mod message;
mod peers;
#[cfg(test)]
mod tests;

pub use handlers::{Handlers, Rejection, ServiceHandlers};
pub use kind::{Kind, LARGE, SMALL};
pub use message::{Body, PeerRequest, Problem, Raw};
pub use peers::{Error, Node, Peers, Transport};
