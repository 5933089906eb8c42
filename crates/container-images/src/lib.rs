//! Manages container images without an engine: pulls them from registries or imports them from archives, verifies them,
//! and unpacks them for overlayfs. Start reading at `store.rs` and `layer.rs`.
//!
//! # Invariants
//! - This crate knows nothing about containers, functions or engines.
//! - An unpacked layer is never modified, because several images may share it. It keeps the image's file owners; only
//!   `shifted/` holds the owners mapped for user namespaces.

mod archive;
mod blob;
mod budget;
mod digest;
mod error;
mod layer;
mod manifest;
mod registry;
mod store;
#[cfg(test)]
mod system;
#[cfg(feature = "test-util")]
pub mod test_util;

pub use archive::{Archive, Part, Parts};
pub use error::Error;
pub use layer::changes::{Changes, PackedLayer};
pub use layer::shift::OwnerMap;
pub use oci_spec::image::Config;
pub use registry::{Credentials, Registry, RegistryOptions, RemoteImage};
pub use store::{Image, Imported, Origin, Store, Tag, private_id};
