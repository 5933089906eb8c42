//! What the nodes of the cluster can run: functions are checked against it before they are stored.

use std::collections::BTreeMap;
use std::io;
use std::time::SystemTime;

use boxed_async::boxed_async;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use protocol::{Component, Effect, ErrorCode, Failure, NodeId, Volume};

/// A reachable node, as a place for volumes.
#[derive(Debug, Clone)]
pub struct VolumeNode {
    /// Its id.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// The room for more volumes, or why it takes none.
    pub available_bytes: Result<u64, String>,
    /// Its disks, each with the bytes in use.
    pub disks: Vec<(Volume, u64)>,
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

    /// The same for the base image of a zip runtime, whose digest may be that of an earlier lookup at the registry.
    ///
    /// # Errors
    /// Those of [`Capabilities::resolve_image`].
    async fn resolve_base_image(&self, image: &str) -> Result<String, Failure> {
        self.resolve_image(image).await
    }

    /// The digests of an image that this node's engine has, and that no registry credential of the node can have put there. The
    /// first is the one to store. Empty for all other references.
    ///
    /// # Errors
    /// When the engine does not answer.
    async fn resolve_local_image(&self, _image: &str) -> Result<Vec<String>, Failure> {
        Ok(Vec::new())
    }

    /// The same, from the first live peer that has the image.
    async fn resolve_local_image_at_peers(&self, _image: &str) -> Vec<String> {
        Vec::new()
    }

    /// Resolves an image reference at its registry, without credentials.
    ///
    /// # Errors
    /// `ImageNotFound` when the registry does not serve it, `EngineUnavailable` when it failed or this node runs no containers.
    async fn resolve_public_image(&self, image: &str) -> Result<String, Failure>;

    /// Imports the images of an archive on this node, and returns their digests by tag. `name` is one more tag.
    ///
    /// # Errors
    /// When the archive or the name is invalid, or this node cannot store images.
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

    /// The digest that this node's runtime has for a tag, and when that image was built or got the tag.
    async fn resolve_tag_here(&self, _image: &str) -> Option<(String, SystemTime)> {
        None
    }

    /// Tells this node's runtime that the cluster now has the tags of an import.
    async fn release_tags(&self, _names: Vec<String>) {}

    /// Asks the nodes for their disks.
    async fn volume_nodes(&self) -> Vec<VolumeNode> {
        Vec::new()
    }

    /// Names the nodes that do not support a feature.
    fn nodes_without(&self, _feature: protocol::Feature) -> Vec<String> {
        Vec::new()
    }

    /// The hosts at which clients reach the other nodes.
    fn peer_hosts(&self) -> Vec<String> {
        Vec::new()
    }

    /// Whether the queue keeps and retries its deliveries, which the order of groups needs.
    fn has_durable_queue(&self) -> bool {
        true
    }

    /// Whether some node runs functions of type `process`.
    fn allows_processes(&self) -> bool;
}
