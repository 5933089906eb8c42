//! The output of functions, the list of calls and the counts for charts, on the disk of one node. See docs/adr/0071.
//!
//! Invariants: adding a record never waits for the disk; what is dropped is counted; no fault of the file reaches a call; a search
//! sees all that was added before it, and nothing of a function that was forgotten.

mod buffer;
mod export;
mod file;
mod record;
mod reserve;
mod salvage;
mod search;
mod store;
#[cfg(test)]
mod tests;
mod writer;

pub use export::{LineBatch, LineSink};
pub use record::{CALLER_LEFT, Call, FunctionKey, Line};
pub use search::{Filter, FoundCall, FoundLine, SearchResults, StatusFilter};
pub use store::{Args, Error, Functions, LogStore, SEARCH_TIME_MAX};
