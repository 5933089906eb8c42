//! Takes scheduled backups of the config store and all function code, to a directory or S3, and reads them back.
//!
//! `service/runner.rs` decides which node takes a backup and when, `series.rs` writes and prunes the files, and
//! `fetch.rs` downloads a backup for recovery. The crate knows nothing about HTTP or gossip, and reaches S3 only
//! through [`Storage`].
//!
//! # Invariants
//!
//! - Only the node that holds the claim in the store changes a cluster's backups. Otherwise one node could prune files
//!   that another is still writing.
//! - The manifest is written last and removed first, so a backup with a manifest has all the files that it lists.
//! - Backups are encrypted only under a recovery key that an admin has presented, because nobody could restore them otherwise.
//! - The newest backup that lacks no code is never pruned.
//! - Code is removed only if every manifest could be read, because backups share their code files.
//! - Snapshots and blobs are streamed, because they can be larger than the node's memory.

mod copy;
mod directory;
mod encryption;
mod error;
mod fetch;
mod location;
mod manifest;
mod retention;
mod series;
mod service;
mod single_node;
mod source;
#[cfg(test)]
mod testing;
mod verification;

pub use error::Error;
pub use fetch::{FetchedBackup, directories_of, fetch, is_single_node_backup, newest_backup};
pub use location::{ChunkStream, Location, Storage};
pub use retention::Retention;
pub use service::{Args, Backups, EncryptionSupport, Machines};
pub use source::{ClusterSource, Source};
