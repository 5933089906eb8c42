//! The cluster's capabilities, against which functions are validated before they are stored.

use std::collections::BTreeMap;
use std::io;
use std::time::SystemTime;

use boxed_async::boxed_async;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use protocol::image::ImagePull;
use protocol::package::Digest;
use protocol::{Component, Effect, ErrorCode, Failure, NodeId, Volume};

/// A reachable node that may host volumes.
#[derive(Debug, Clone)]
pub struct VolumeNode {
    /// The node's ID.
    pub id: NodeId,
    /// The node's name.
    pub name: String,
    /// The node's labels.
    pub labels: BTreeMap<String, String>,
    /// The disk space available for new volumes and for restores, or the reason why the node accepts none.
    pub available_bytes: Result<u64, String>,
    /// The node's disks, each with its used bytes.
    pub disks: Vec<(Volume, u64)>,
}

/// The limits of a live node for all its instances together.
#[derive(Debug, Clone)]
pub struct NodeCapacity {
    /// The node's ID.
    pub id: NodeId,
    /// `executor.memory_max`, in MiB.
    pub memory_mb: u64,
    /// `executor.instances_max`.
    pub instances: u32,
}

/// What the nodes of the cluster can run.
#[boxed_async]
pub trait Capabilities: std::fmt::Debug + Send + Sync + 'static {
    /// Resolves an image reference to its current digest.
    ///
    /// # Errors
    /// `ImageNotFound` when neither a live node's engine nor the registry has it, `EngineUnavailable` when no engine could look
    /// it up, or the registry failed.
    async fn resolve_image(&self, image: &str) -> Result<String, Failure>;

    /// Resolves the base image of a zip runtime. The digest may be cached from an earlier registry lookup.
    ///
    /// # Errors
    /// Fails like [`Capabilities::resolve_image`].
    async fn resolve_base_image(&self, image: &str) -> Result<String, Failure> {
        self.resolve_image(image).await
    }

    /// Returns the digests of an image in this node's engine, provided that it cannot have been pulled with the node's
    /// credentials. Store the first digest. The list is empty for any other image.
    ///
    /// # Errors
    /// Fails if the engine is unavailable.
    async fn resolve_local_image(&self, _image: &str) -> Result<Vec<String>, Failure> {
        Ok(Vec::new())
    }

    /// Like [`Capabilities::resolve_local_image`], but uses the first live peer that has the image.
    async fn resolve_local_image_at_peers(&self, _image: &str) -> Vec<String> {
        Vec::new()
    }

    /// Resolves an image reference at its registry, without credentials.
    ///
    /// # Errors
    /// `ImageNotFound` when the registry does not serve it, `EngineUnavailable` when it failed or this node runs no containers.
    async fn resolve_public_image(&self, image: &str) -> Result<String, Failure>;

    /// Checks that a member may name the registry of an image reference, without connecting to it.
    ///
    /// # Errors
    /// `ImageNotFound` if the registry has an internal address, and the operator has not configured it.
    async fn check_registry(&self, _image: &str) -> Result<(), Failure> {
        Ok(())
    }

    /// Downloads the blobs of an image into a space, and returns the digest of its configuration.
    ///
    /// # Errors
    /// When the registry does not serve the image, the space is full, or this node runs no containers.
    async fn pull_image(&self, _pull: ImagePull<'_>) -> Result<Digest, Failure> {
        Err(Failure::new(
            protocol::ErrorCode::EngineUnavailable,
            protocol::Component::Provider,
            protocol::Effect::Refused,
            "this node runs no containers",
        ))
    }

    /// Reads the `VOLUME` paths of an image that is not in the blob store, from a node that has it or from its registry.
    ///
    /// # Errors
    /// When neither responds with the image's configuration.
    async fn image_volumes(&self, _image: ImagePull<'_>) -> Result<Vec<String>, Failure> {
        Ok(Vec::new())
    }

    /// Imports the images in an archive on this node, and returns their digests by tag. `name` adds a tag.
    ///
    /// # Errors
    /// Fails if the archive or name is invalid, or this node cannot store images.
    async fn import_image(
        &self,
        _archive: BoxStream<'static, io::Result<Bytes>>,
        _name: Option<&str>,
    ) -> Result<BTreeMap<String, String>, Failure> {
        let message = "this node stores no images";
        Err(Failure::new(
            ErrorCode::EngineUnavailable,
            Component::Provider,
            Effect::Refused,
            message,
        ))
    }

    /// Resolves a tag in this node's runtime. Returns the digest, and when the image was built or tagged.
    async fn resolve_tag_here(&self, _image: &str) -> Option<(String, SystemTime)> {
        None
    }

    /// Tells this node's runtime that the cluster now has the tags of an import.
    async fn release_tags(&self, _names: Vec<String>) {}

    /// Asks the live nodes for their disks. A node that does not respond yields its name.
    async fn volume_nodes(&self) -> Vec<Result<VolumeNode, String>> {
        Vec::new()
    }

    /// The capacity of each live node.
    fn node_capacities(&self) -> Vec<NodeCapacity> {
        Vec::new()
    }

    /// Names a live node whose containers lack isolation, and what they lack, unless its operator has accepted that.
    /// A node that does not respond may lack it too.
    async fn missing_isolation(&self) -> Option<String> {
        None
    }

    /// The hosts at which clients reach the other nodes.
    fn peer_hosts(&self) -> Vec<String> {
        Vec::new()
    }

    /// Whether the queue persists and retries deliveries, which ordered groups require.
    fn has_durable_queue(&self) -> bool {
        true
    }

    /// Whether some node runs functions of type `process`.
    fn allows_processes(&self) -> bool;
}
