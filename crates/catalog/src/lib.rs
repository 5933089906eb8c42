//! The cluster's records: the rules for changing them, each node's in-memory copy, exports and quotas. This crate knows
//! nothing about instances, peers or HTTP.
//!
//! - [`Catalog`] reads and writes records (`records.rs`) according to the [`Rules`] of their kind. [`Secrets`],
//!   [`Images`], [`VolumeRecords`] and [`Layers`] add operations for those kinds.
//! - [`staging`] lets the `releases` crate validate many changes together, and commit them atomically.
//! - [`migrations`] rewrites the records of earlier versions, so that no other code needs to know them.
//! - [`Registry`] is the immutable snapshot of the records that calls read.
//!
//! # Invariants
//!
//! - Rules that span records are enforced by guards in the store (docs/adr/0004). There is no leader, so two nodes
//!   could otherwise accept conflicting changes.
//! - Only [`access`] decides who may store fields that reach the machine or use the node's credentials (docs/adr/0030).
//!   Every API writes through the catalog, so none can forget the check.
//! - A changed record rebuilds only its own part of the registry, so the cost of a change does not grow with the number
//!   of records (docs/adr/0004).
//! - Rules read through the catalog's store, or fall back to it. A release stages its records in memory, where the
//!   registry cannot see them.
//!
//! # Adding a kind of record
//!
//! 1. Define the record in `protocol` and implement `Record`. If the previous version would ignore it, require a
//!    `ClusterVersion` before it is stored.
//! 2. Add it to both lists in `kinds.rs`, and implement [`registry::Indexed`], [`Guarded`] and [`Rules`].
//! 3. Classify each field in `access/fields.rs`.
//! 4. In `gateway-admin`, implement `ApiRecord` and add a line to `all_records`.
//!
//! The watch, the disk snapshot, preconditions, `ETag`s and reads during a store outage then work without further
//! changes.

pub mod access;
pub mod attached;
pub mod backup;
mod catalog;
pub mod drains;
pub mod guards;
pub mod migrations;
pub mod persistent_map;
pub mod quotas;
pub mod registry;
pub mod replacement;
pub mod snapshot;
pub mod staging;
pub mod transfer;

mod alias_targets;
mod aliases;
mod archives;
mod capabilities;
mod certificates;
mod change;
mod cors;
mod deleted_functions;
mod diff;
mod domains;
mod error;
mod event_sources;
mod event_types;
mod function_urls;
mod functions;
mod kinds;
mod layers;
mod pauses;
mod previous_secrets;
pub mod progress;
mod protected_memory;
mod records;
mod rules;
mod schedules;
mod secret_guards;
mod secrets;
mod stored_images;
mod subscriptions;
mod versioned;
mod versions;
mod volumes;

#[cfg(any(test, feature = "test-util"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use aliases::AliasPrecondition;
pub use backup::Backup;
pub use capabilities::{Capabilities, NodeCapacity, VolumeNode};
use catalog::CATCH_UP;
pub use catalog::Catalog;
pub use change::Change;
pub use deleted_functions::DeletedFunction;
pub use domains::DomainError;
pub use error::Error;
pub use layers::Layers;
pub use previous_secrets::PreviousSecrets;
pub use quotas::Quotas;
pub use registry::Registry;
pub use rules::{Guarded, Index, Previous, Rules};
pub use secrets::{SecretPrecondition, Secrets};
pub use snapshot::Reader;
pub use stored_images::{Images, ListedImage, NameOptions};
pub use versioned::{Versioned, WrittenRecord};
pub use versions::VersionError;
pub use volumes::{VolumeRecords, restore_reserve_mb};
