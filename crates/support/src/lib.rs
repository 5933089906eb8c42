//! Small mechanisms that several crates need, each in one place.

mod backoff;
pub mod clock;
pub mod data_dir;
mod disk;
mod error;
pub mod failure_log;
pub mod files;
pub mod input;
mod periodic;
pub mod printable;
pub mod terminal;
pub mod testing;
pub mod tls;

pub use backoff::{Backoff, with_jitter};
pub use disk::Disk;
pub use error::{error_chain, root_cause};
pub use periodic::{Pace, periodic};
