//! A transactional key-value store with watches. It holds the cluster's records, jobs and workflows, but does not know
//! what any record means.
//!
//! - [`Store`] is the interface, and `backend` implements it with etcd, local files or memory.
//! - [`etcd`] is the client that the store and the queue share.
//! - [`clock`] derives the cluster time from the clocks of all nodes.
//!
//! # Invariants
//!
//! - A write returns a revision, is rejected, or reports that it may have happened. Callers need this to decide whether
//!   a retry is safe.
//! - Every change that is retried after a conflict uses `retry_on_conflict!`, so that all writers back off and give up
//!   in the same way.
//! - A watch reports every commit once and in order, or sends `Reset` with the full state. It never skips, because
//!   followers would stay out of date permanently.
//! - Only [`Follower`] and [`EmptyRange`] list and then watch a prefix, because changes are easily lost between the two steps.
//! - No invocation waits for the store, so that functions keep serving during a store outage.
//! - Only [`History`] decides that the store was restored or wiped. Every watch then sends `Reset`, so a
//!   follower must replace all its state and must not assume that revisions increase.
//! - A record's absence justifies deleting data only after [`History::verify`], because a restored store lacks
//!   records that nobody deleted (ADR 0004).
//! - A damaged record is not a missing one. Readers report it, through [`Entry::decode`] or [`report_damage`]. A list
//!   for display skips it, and code that would delete or take over data because a record is absent does nothing.

mod backend;
pub mod claim;
pub mod clock;
#[cfg(any(test, feature = "test-util"))]
pub mod conformance;
mod damage;
mod empty_range;
pub mod etcd;
mod follower;
mod group_commit;
mod group_read;
mod history;
pub mod retry;
mod store;

#[cfg(any(test, feature = "test-util"))]
pub use backend::FaultyStore;
pub use backend::{EmbeddedStore, EtcdStore, MemoryStore};
pub use damage::{damaged_keys, report_damage};
pub use empty_range::EmptyRange;
pub use follower::Follower;
pub use group_commit::GroupCommit;
pub use group_read::GroupRead;
pub use history::{Checkpoint, Comparison, Epoch, History};
pub use store::{
    Change, ETCD_OPERATIONS_MAX, Entry, Error, LARGE_OPERATIONS_MAX, Listing, OPERATIONS_MAX,
    Precondition, Revision, Store, Transaction, WATCH_BUFFER, Watch, WatchEvent, Write,
    unless_conflict,
};
