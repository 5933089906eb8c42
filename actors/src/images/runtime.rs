//! What the store of blobs asks of this node: the images of its runtime, and those that functions use.

use std::collections::BTreeSet;

use async_trait::async_trait;
use catalog::{Reader, Registry};
use packages::{Error, ImageRuntime, ImageUse};
use protocol::Feature;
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

    async fn can_export(&self, sha256: Digest) -> bool {
        let Some(launch) = self.launchers.get(Kind::Container) else {
            return false;
        };
        let digest = format_digest(sha256);
        let earlier_nodes = self.routes.get().nodes_without(Feature::StoredImages);
        let is_present = launch.images().contains(&digest);
        earlier_nodes.is_empty() && is_present && launch.can_export_image(&digest).await
    }

    fn uses(&self) -> BTreeSet<ImageUse> {
        let registry = self.registry.get();
        let all = registry.iter().chain(registry.published());
        all.filter_map(|found| ImageUse::of(&found.function))
            .collect()
    }
}
