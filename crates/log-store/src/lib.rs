//! Stores function output, call history and chart counts on one node's disk (docs/adr/0010).
//!
//! Start at `store.rs`. Every batch passes through `writer.rs`, and `search.rs` reads them back.
//!
//! # Invariants
//!
//! - Adding a record never waits for the disk, so a slow or damaged file cannot affect calls.
//! - Dropped records are counted, so readers can tell that a result is incomplete.
//! - A search flushes the buffers first, so it sees every earlier record unless the disk is failing. It never sees
//!   records from a forgotten function, whose name may be reused.
//! - Records are not removed merely because their function is absent, since the config store may have been wiped.
//!   `actors/src/log_sweep.rs` makes that decision.

mod buffer;
mod export;
mod file;
mod position;
mod record;
mod reserve;
mod salvage;
mod search;
mod store;
#[cfg(test)]
mod tests;
mod writer;

pub use export::{LineBatch, LineSink};
pub use position::Position;
pub use record::{CALLER_LEFT, Call, CountSeries, FunctionKey, Line};
pub use search::{Filter, FoundCall, FoundLine, SearchResults, StatusFilter};
pub use store::{Args, Error, Functions, LogStore, SEARCH_TIME_MAX};
