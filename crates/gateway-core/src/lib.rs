//! Code shared by a node's HTTP APIs: state, errors, bodies and extractors. Also handles `POST /invoke`.
//!
//! Start with [`GatewayState`], [`Error`] and [`invoke`].
//!
//! # Invariants
//!
//! - Only the `error` module maps errors to status codes, so that lower crates need not know HTTP and the APIs stay
//!   consistent.
//! - Every body is read under a size limit and a timeout, so that a client cannot hold unbounded memory or stall
//!   forever.
//! - A call counts for its function until its response is sent ([`CallBudgets`]), so that a function that hangs or has slow
//!   clients cannot use up what its neighbours need.
//! - `POST /invoke` bypasses routers and middleware, because it is the warm path. `node/src/system.rs` tests its
//!   budgets for allocations and system calls.
//! - The APIs reach providers, stores and peers only through [`Node`], so that tests can substitute a scripted node.

pub mod access;
mod answer_body;
mod archives;
mod audit;
pub mod body;
pub mod buffer;
pub mod client;
mod error;
pub mod executions;
mod extract;
pub mod handlers;
pub mod headers;
mod in_flight;
pub mod invoke;
mod machines;
pub mod meters;
mod node;
pub mod password_throttle;
pub mod path;
pub mod qualified;
mod release_node;
pub mod revocation;
mod services;
mod shared;
pub mod shares;
pub mod spans;
pub mod warnings;

pub use answer_body::{AnswerBody, Endless, ReadDeadline};
pub use audit::AuditNote;
pub use error::{AwsKind, Error, ErrorFormat, OtherService};
pub use extract::{CallingFunction, PathParams, Query};
pub use in_flight::{CallBudgets, InFlight, Requester};
pub use machines::Machines;
pub use node::Node;
pub use release_node::ReleaseNode;
pub use services::Services;
pub use shared::{GatewayState, RenderMetrics, TracePropagator};
