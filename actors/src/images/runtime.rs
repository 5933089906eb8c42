//! What the store of blobs asks of this node: the images of its runtime, and those that functions use.

use async_trait::async_trait;
use catalog::{Reader, Registry};
use packages::{Error, ImageRuntime};
use protocol::image::{StoredImage, format_digest};
use protocol::package::Digest;

use crate::executor::{Kind, Launchers};
use crate::router::RouteTable;

#[derive(Debug)]
pub(super) struct Runtime {
    pub(super) launchers: Launchers,
    pub(super) routes: Reader<RouteTable>,
    pub(super) registry: Reader<Registry>,
}

#[async_trait]
impl ImageRuntime for Runtime {
    async fn export(&self, sha256: Digest) -> Result<StoredImage, Error> {
        let missing = || Error::Unavailable("this node runs no containers".to_owned());
        let launch = self.launchers.get(Kind::Container).ok_or_else(missing)?;
        let exported = launch.export_image(&format_digest(sha256)).await;
        exported.map_err(|error| Error::Unavailable(error.to_string()))
    }
}
