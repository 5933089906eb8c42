//! What the nodes of the cluster can run: functions are checked against it before they are stored.

use std::collections::BTreeMap;
use std::io;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use protocol::{Component, Effect, ErrorCode, Failure};

/// What the nodes of the cluster can run.
#[async_trait]
pub trait Capabilities: std::fmt::Debug + Send + Sync + 'static {
    /// Resolves an image reference to its current digest.
    ///
    /// # Errors
    /// `ImageNotFound` when neither a live node's engine nor the registry has it, `EngineUnavailable` when no engine could look
    /// it up.
    async fn resolve_image(&self, image: &str) -> Result<String, Failure>;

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

    /// Whether some node runs functions of type `process`.
    fn allows_processes(&self) -> bool;
}
