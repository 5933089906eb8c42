//! Assembles Hearth's crates into a running node. [`Node::start`] starts the components in dependency order, and
//! [`NodeHandle::stop`] drains and stops them. The crate also contains the entry point of the `hearth` binary and
//! `hearth dev`.
//!
//! # Invariants
//!
//! - Only `wire` (and `aws_account`, for `hearth migrate`) chooses concrete backends. Other crates depend on traits, so
//!   this crate's features alone decide what the binary contains, and tests can substitute fakes.
//! - Only [`telemetry`] names OpenTelemetry and Prometheus or reads `OTEL_*` variables. Other code uses the `metrics`
//!   and `tracing` facades, so it does not depend on an exporter.
//! - All ports are bound before any component starts, so a port conflict leaves nothing to clean up.
//! - An admin's drain (`node/drainer.rs`) uses the same handoff as a shutdown, but every step is reversible, because
//!   the node keeps running and can be undrained.
//!
//! # Tests
//!
//! `system.rs` holds the warm path's budgets for allocations and system calls. `node/tests.rs` checks every
//! kind of workload against deploys, secret changes, drains, restarts and memory pressure.

pub mod addresses;
pub mod args;
#[cfg(feature = "aws")]
pub mod aws_account;
pub mod dev;
#[cfg(test)]
mod docs_tests;
mod events;
pub mod node;
pub mod open_files;
mod processors;
pub mod setup;
pub mod shutdown;
pub mod socket_store;
#[cfg(test)]
mod system;
pub mod telemetry;
mod wire;

pub use node::{Node, NodeHandle, StartError};
