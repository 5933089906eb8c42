//! A node's settings, and the cluster secrets.
//!
//! - [`settings`] loads and validates a node's start parameters. Start reading at `settings/load.rs`.
//! - [`keyring`] holds the cluster secrets.
//!
//! # Invariants
//!
//! - Only `settings/load.rs` reads settings from the environment, so that precedence is decided in one place and errors
//!   can name the source of a value.

pub mod keyring;
pub mod settings;

pub use keyring::{ClusterSecret, Keyring};
pub use settings::Settings;
