//! Container images without an engine: pulled from registries or imported from archives, verified, and unpacked for overlayfs.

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
pub use layer::shift::OwnerMap;
pub use oci_spec::image::Config;
pub use registry::{Credentials, Registry, RegistryOptions};
pub use store::{Image, Imported, Origin, Store, Tag, private_id};
