//! Reports the cluster's activity, history, logs, calls and dead letters for the console.
//!
//! Each node keeps its own data (`monitor.rs`). The node that receives a request queries its peers and merges the
//! results (`requests.rs`). `live.rs` streams reports. HTTP and authorization are left to the gateway.
//!
//! # Invariants
//!
//! - Memory use is bounded, so monitoring cannot exhaust a busy node. Counts are saved to the log store every second.
//! - Readers of the same live data share one query, so more open consoles do not add load on peers (ADR 0010).
//! - A response lists the nodes whose data is missing, so that partial results are not mistaken for complete ones.

mod activity;
pub mod api;
mod cache;
pub mod dead_letters;
mod event_steps;
mod export;
mod groups;
mod history;
mod live;
mod logs;
pub mod matching;
mod monitor;
mod oldest_lines;
mod queued;
pub mod requests;
mod usage;

pub use cache::TickCache;
pub use export::call_duration_bounds;
pub use live::STREAMS_MAX;
pub use log_store::{Filter, FoundLine, Position, StatusFilter};
pub use logs::Merged;
pub use monitor::{Monitor, Scope};
pub use oldest_lines::OldestLines;
pub use queued::{QueuedCounts, count_queued_in};
