//! Small mechanisms that several crates need, each in one place.

mod backoff;
pub mod clock;
pub mod data_dir;
mod disk;
mod error;
pub mod failure_log;
pub mod files;
pub mod input;
pub mod printable;
pub mod terminal;
pub mod tls;

pub use backoff::{Backoff, with_jitter};
pub use disk::Disk;
pub use error::{error_chain, root_cause};
