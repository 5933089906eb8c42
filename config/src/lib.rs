//! Node settings, and the store that holds the cluster's records.
//!
//! - [`settings`] loads and validates a node's start parameters. Start reading at `settings/load.rs`.
//! - [`store`] is a transactional key-value store with watches, backed by etcd, local files or memory. Besides
//!   configuration it holds jobs and workflows, but it does not know what any record means.
//! - [`etcd`] is the client that the store and the queue share.
//! - [`keyring`] holds the cluster secrets.
//! - [`clock`] derives the cluster time from the clocks of all nodes.
//!
//! # Invariants
//!
//! - Only `settings/load.rs` reads settings from the environment, so that precedence is decided in one place and errors
//!   can name the source of a value.
//! - A write returns a revision, is rejected, or reports that it may have happened. Callers need this to decide whether
//!   a retry is safe.
//! - Every change that is retried after a conflict uses `retry_on_conflict!`, so that all writers back off and give up
//!   in the same way.
//! - A watch reports every commit once and in order, or sends `Reset` with the full state. It never skips, because
//!   followers would stay out of date permanently.
//! - Only [`store::Follower`] lists and then watches a prefix, because changes are easily lost between the two steps.
//! - No invocation waits for the store, so that functions keep serving during a store outage.
//! - Only [`store::History`] decides that the store was restored or wiped. Every watch then sends `Reset`, so a
//!   follower must replace all its state and must not assume that revisions increase.
//! - A record's absence justifies deleting data only after [`store::History::verify`], because a restored store lacks
//!   records that nobody deleted (ADR 0055).

pub mod clock;
pub mod etcd;
pub mod keyring;
pub mod settings;
pub mod store;

pub use keyring::{ClusterSecret, Keyring};
pub use settings::Settings;
pub use store::{Revision, Store};
