//! Hooks through which an operator's plugins observe, change or reject events. This crate sees an event only as a
//! stage, JSON and a mutable [`Subject`].
//!
//! # Invariants
//!
//! These rules keep a faulty plugin from harming the node:
//!
//! - A plugin delays a request by at most its time limit, and only in stages that it hooks into.
//! - Each call runs in its own instance, so calls share no state. A failure affects only that call, and is logged.
//! - Plugins never run on the async runtime's threads, where they would block other requests.
//! - Queues of async plugins drop events when full, so a slow plugin cannot exhaust memory.

pub mod hooks;
mod stage;

pub use hooks::{Hooks, PluginRejection, Subject};
pub use stage::{Mode, Stage};
