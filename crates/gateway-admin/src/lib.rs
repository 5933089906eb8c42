//! HTTP handlers for the config API ([`config_api`]) and the users' API ([`users_api`]), and the background tasks that
//! finish their work: [`deletion`] and [`join_tokens`]. This crate knows nothing about listeners or the
//! other APIs.
//!
//! # Invariants
//!
//! - Handlers only see requests that the `gateway` crate has admitted, so a new route cannot skip authentication. They
//!   add details to the request's audit entry with `AuditNote`.
//! - Every route is described in the OpenAPI document (docs/adr/0035). `ignored_input.rs` relies on that description to
//!   report input that a route would ignore.
//! - Every body is read with a size limit and a timeout, so that a client cannot tie up the node.
//! - User deletions and synchronous runs (docs/adr/0023) continue in a task, so that a client disconnect
//!   cannot leave them half recorded. If the node dies, a sweep on another node cleans up.

pub mod config_api;
mod confirmation;
pub mod deletion;
mod graceful;
mod ignored_input;
mod ineffective;
pub mod join_tokens;
pub mod users_api;
