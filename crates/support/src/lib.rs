//! Shared utilities: backoff, atomic file replacement, cluster time, throttled logs, TLS pinning and terminals.
//!
//! # Invariants
//!
//! - User-supplied files are read through `input.rs`, so that size limits and encodings are handled uniformly.
//! - Every growing retry delay comes from [`Backoff`], whose jitter keeps nodes from retrying together.
//! - Timestamps in records come from `clock::now`, and deletion by age uses `clock::retention_ms`, so that one wrong
//!   clock cannot expire data early (docs/adr/0004).

mod backoff;
pub mod clock;
pub mod data_dir;
mod disk;
mod error;
pub mod failure_log;
pub mod files;
pub mod input;
pub mod maintenance;
mod periodic;
pub mod printable;
#[cfg(target_os = "linux")]
pub mod socket_diagnostics;
pub mod terminal;
pub mod testing;
pub mod tls;
pub mod tunnel;

pub use backoff::{Backoff, with_jitter};
pub use disk::Disk;
pub use error::{error_chain, root_cause};
pub use periodic::{Pace, periodic};
