//! Interfaces to other sources of code: S3 and the container runtime.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::Arc;

use boxed_async::boxed_async;
use bytes::Bytes;
use protocol::Space;
use protocol::image::StoredImage;
use protocol::package::Digest;

use crate::Error;

/// An S3 service. Each call has a time limit.
#[boxed_async]
pub trait ObjectStore: Debug + Send + Sync {
    /// Reads an object. `named_by` is the space that asks for it, or `None` for the node itself.
    ///
    /// # Errors
    /// [`Error::Invalid`] when it is missing, forbidden or too large.
    async fn get(
        &self,
        named_by: Option<&Space>,
        bucket: &str,
        key: &str,
        version: Option<&str>,
        bytes_max: u64,
    ) -> Result<Bytes, Error>;

    /// Stores an object.
    ///
    /// # Errors
    /// Fails unless the service confirms the write.
    async fn put(&self, bucket: &str, key: &str, body: Bytes) -> Result<(), Error>;

    /// Deletes an object. Succeeds if it does not exist.
    ///
    /// # Errors
    /// Fails unless the service confirms the deletion.
    async fn delete(&self, bucket: &str, key: &str) -> Result<(), Error>;
}

/// The images that a node runs.
#[boxed_async]
pub trait ImageRuntime: Debug + Send + Sync {
    /// Stores an image of the node's runtime with [`crate::Packages::write_image`].
    ///
    /// # Errors
    /// When the runtime does not have it, or fails.
    async fn export(&self, sha256: Digest) -> Result<StoredImage, Error>;

    /// Whether the runtime has an image, from any source.
    fn has(&self, sha256: Digest) -> bool;

    /// Whether the runtime has an image that no registry is known to serve, and all nodes support stored images.
    async fn can_export(&self, sha256: Digest) -> bool;

    /// The images of all functions and versions that the node knows. Cheap while they are unchanged.
    fn uses(&self) -> Arc<BTreeSet<ImageUse>>;
}

/// A reference to an image from a function or version.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ImageUse {
    /// The function's `provider.digest`.
    pub sha256: Digest,
    /// The function's space.
    pub space: Space,
    /// Whether it is the base image of a zip package.
    pub is_base: bool,
}

impl ImageUse {
    /// `None` if the function has no image.
    pub fn of(function: &protocol::Function) -> Option<Self> {
        Some(Self {
            sha256: protocol::image::parse_digest(function.image_digest()?)?,
            space: function.space.clone(),
            is_base: function.package().is_some(),
        })
    }
}
