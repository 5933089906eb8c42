//! Sets up and operates managed clusters: their CA, their list of machines (the *roster*), and their etcd (ADR 0005).
//!
//! [`setup`] implements `hearth cluster init`, `join` and `recover`, which only write files and start the service. The
//! [`Agent`] runs alongside each node. It renews certificates, runs etcd, and reconciles both with the roster
//! (`roster.rs`). The crate knows nothing about functions, gossip or HTTP.
//!
//! # Invariants
//!
//! - The roster contains no secrets, so reading etcd does not reveal the cluster's keys.
//! - Credentials are sent only to keys in the roster, so a removed machine cannot obtain the new ones.
//! - Every step is safe to repeat, because a command or node can be killed at any point.
//! - An etcd member's intact data is discarded only when a quorum no longer lists the member. A voter's data is renamed
//!   and never deleted, because it may be the newest copy.

mod agent;
mod authority;
mod credentials;
mod error;
mod etcd;
mod last_quorum;
mod layout;
mod link;
mod messages;
mod notice;
mod ports;
mod roster;
pub mod setup;
mod state;
mod token;

pub use agent::{Agent, RunningAgent};
pub use error::Error;
pub use etcd::process::{ETCD_COMMAND, exec_etcd};
