//! Backs up, restores, moves and deletes volumes (ADR 0085).
//!
//! A *volume* is a record in the config store, and a *disk* is one copy of its data on one node. This crate knows
//! nothing about HTTP, or about how [`providers::Disks`] stores a disk. Start with [`Volumes`] in `service.rs`.
//!
//! - `backup.rs` streams a snapshot to restic when `schedule.rs` says that a backup is due. `capture.rs` skips unchanged volumes.
//! - `target.rs` checks a repository after each backup and retires it if it is damaged, and `prune.rs` removes old backups.
//! - `restore.rs` and `relocate.rs` import a new disk, and `switch.rs` points the record at it.
//! - `reconcile.rs` registers disks that are missing from the store, and deletes those with a tombstone.
//!
//! # Invariants
//!
//! - A move or restore never writes to an existing disk, so a failure at any step leaves the old data intact.
//! - A switch commits only while the old writer is stopped or its machine is confirmed to be off. Otherwise two copies
//!   of the data would diverge.
//! - Only a tombstone in the store deletes a disk. A missing record is not enough, because the store may have been
//!   wiped or restored.
//! - A backup exists only once its marker is written, so an interrupted backup is never restored.
//! - Pruning always keeps the newest restorable backup and the newest verified one, because it also runs after failed
//!   attempts and failed checks.
//! - A damaged repository is never written to, pruned or deleted, because its older backups may still restore.
//! - The backup password is not in the store, because the store is backed up to the same destination.

mod api;
mod backup;
mod capture;
mod delete;
mod drill;
mod error;
mod group;
mod handler;
mod image;
mod inventory;
mod maintenance;
mod meters;
mod operations;
mod password;
mod peers;
mod problems;
mod prune;
mod reachability;
mod reconcile;
mod records;
mod relocate;
mod repository;
pub mod requests;
mod restic;
mod restore;
mod scan;
mod schedule;
mod service;
mod switch;
#[cfg(test)]
mod system;
mod target;
#[cfg(test)]
mod tests;
mod transfer;
mod view;

pub use drill::{LastBackup, last_backups};
pub use error::Error;
pub use password::PasswordFiles;
pub use problems::CHECKS;
pub use service::{Args, Volumes};
