//! The cluster's records: their keys, tables and conflict rules, the registry that each node builds from them, backup and quotas.

pub mod access;
pub mod applications;
pub mod attached;
pub mod backup;
mod catalog;
pub mod drains;
pub mod persistent_map;
pub mod quotas;
pub mod registry;
pub mod snapshot;
pub mod transfer;

mod alias_targets;
mod aliases;
mod archives;
mod capabilities;
mod certificates;
mod change;
mod cors;
mod diff;
mod domains;
mod error;
mod event_sources;
mod event_types;
mod features;
mod function_urls;
mod functions;
mod guards;
mod kinds;
mod layers;
mod pauses;
pub mod progress;
mod records;
mod rules;
mod schedules;
mod secrets;
mod staging;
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
pub use applications::Releases;
pub use backup::Backup;
pub use capabilities::{Capabilities, VolumeNode};
use catalog::CATCH_UP;
pub use catalog::Catalog;
pub use change::Change;
pub use domains::DomainError;
pub use error::Error;
pub use features::UnsupportedFeature;
pub use layers::Layers;
pub use quotas::Quotas;
pub use registry::Registry;
pub use rules::{Guarded, Index, Previous, Rules};
pub use secrets::Secrets;
pub use snapshot::Reader;
pub use stored_images::{Images, ListedImage};
pub use versioned::{Versioned, WrittenRecord};
pub use versions::VersionError;
pub use volumes::VolumeRecords;
