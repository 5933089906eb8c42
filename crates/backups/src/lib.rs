//! Scheduled backups of a cluster with etcd: a snapshot and all code, written to a directory or to S3, and read back.

mod copy;
mod directory;
mod error;
mod fetch;
mod location;
mod manifest;
mod series;
mod service;
mod source;
#[cfg(test)]
mod testing;

pub use error::Error;
pub use fetch::{Fetched, fetch};
pub use location::{Pieces, Storage};
pub use service::{Args, Backups, Machines};
pub use source::{ClusterSource, Source};
