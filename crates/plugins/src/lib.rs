//! Plugins: the operator's WebAssembly modules, which observe, change or refuse events.
//!
//! Invariants: a plugin delays a request by its time limit at most, and not at all if it does not hook into it; each call has its
//! own instance, so that calls share no state; no call runs on the runtime's threads; a failure of a plugin ends only its call,
//! and is logged. This crate does not know what an event is: it has stages, JSON, and a [`Subject`] that may change.

pub mod hooks;
mod stage;

pub use hooks::{Hooks, PluginRejection, Subject};
pub use stage::{Mode, Stage};
