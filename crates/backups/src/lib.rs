//! Scheduled backups: a snapshot of the store and all code, written to a directory or to S3, and read back.

mod copy;
mod directory;
mod error;
mod fetch;
mod location;
mod manifest;
mod series;
mod service;
mod single_node;
mod source;
#[cfg(test)]
mod testing;

pub use error::Error;
pub use fetch::{FetchedBackup, directories_of, fetch, is_single_node_backup};
pub use location::{ChunkStream, Location, Storage};
pub use service::{Args, Backups, Machines};
pub use source::{ClusterSource, Source};
