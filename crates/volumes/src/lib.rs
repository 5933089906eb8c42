//! Backs up, restores, moves and deletes volumes. See docs/adr/0087.

mod api;
mod backup;
mod delete;
mod drill;
mod error;
mod group;
mod handler;
mod image;
mod maintenance;
mod meters;
mod operations;
mod password;
mod peers;
mod problems;
mod reconcile;
mod records;
mod relocate;
mod repository;
mod restic;
mod restore;
mod schedule;
mod service;
mod switch;
#[cfg(test)]
mod tests;
mod transfer;
mod view;

pub use drill::{LastBackup, last_backups};
pub use error::Error;
pub use problems::CHECKS;
pub use service::{Args, Volumes};
