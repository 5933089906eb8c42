//! What the cluster is doing: calls, instances, queues, events and dead letters. Each node keeps its own part in bounded memory
//! or in its log store, and the node that is asked merges the parts.
//!
//! Invariants: while nobody asks, a node only probes a few peers each minute; readers of the same live data share one query; an
//! answer names the nodes whose part it lacks.

mod activity;
pub mod api;
mod cache;
pub mod dead_letters;
mod doctor;
mod event_steps;
mod export;
mod history;
mod live;
mod logs;
pub mod matching;
mod monitor;
mod oldest_lines;
mod query;
mod usage;

pub use doctor::{CHECKS, DoctorArgs, MachineList};
pub use export::call_duration_bounds;
pub use live::STREAMS_MAX;
pub use log_store::{Filter, FoundLine, StatusFilter};
pub use logs::Merged;
pub use monitor::{Monitor, Scope};
pub use oldest_lines::OldestLines;
