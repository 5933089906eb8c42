//! Tells the blob store which images this node's runtime has, and which ones functions use.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use blob_store::{Error, ImageRuntime, ImageUse};
use boxed_async::boxed_async;
use catalog::{Reader, Registry};
use parking_lot::Mutex;
use protocol::image::{StoredImage, format_digest};
use protocol::package::Digest;

use crate::instances::{Kind, Launchers};

#[derive(Debug)]
pub(super) struct Runtime {
    pub(super) launchers: Launchers,
    pub(super) registry: Reader<Registry>,
    pub(super) known_uses: Mutex<KnownUses>,
}

/// The images that the functions and versions of one registry use.
#[derive(Debug, Default)]
pub(super) struct KnownUses {
    registry: Weak<Registry>,
    uses: Arc<BTreeSet<ImageUse>>,
}

impl KnownUses {
    fn update(&mut self, registry: &Arc<Registry>) -> Arc<BTreeSet<ImageUse>> {
        let current = Arc::downgrade(registry);
        if !self.registry.ptr_eq(&current) {
            let all = registry.iter().chain(registry.published());
            let uses = all.filter_map(|found| ImageUse::of(&found.function));
            self.uses = Arc::new(uses.collect());
            self.registry = current;
        }
        Arc::clone(&self.uses)
    }
}

#[boxed_async]
impl ImageRuntime for Runtime {
    async fn export(&self, sha256: Digest) -> Result<StoredImage, Error> {
        let missing = || Error::Unavailable("this node runs no containers".to_owned());
        let launch = self.launchers.get(Kind::Container).ok_or_else(missing)?;
        let exported = launch.export_image(&format_digest(sha256)).await;
        exported.map_err(|error| Error::Unavailable(error.to_string()))
    }

    fn has(&self, sha256: Digest) -> bool {
        let launch = self.launchers.get(Kind::Container);
        launch.is_some_and(|launch| launch.images().contains(&format_digest(sha256)))
    }

    async fn can_export(&self, sha256: Digest) -> bool {
        let Some(launch) = self.launchers.get(Kind::Container) else {
            return false;
        };
        if !self.has(sha256) {
            return false;
        }
        let digest = format_digest(sha256);
        launch.can_export_image(&digest).await
    }

    fn uses(&self) -> Arc<BTreeSet<ImageUse>> {
        self.known_uses.lock().update(&self.registry.get())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_are_collected_once_for_each_registry() {
        let mut known = KnownUses::default();
        let registry = Arc::<Registry>::default();
        let first = known.update(&registry);
        assert!(Arc::ptr_eq(&first, &known.update(&registry)));
        assert!(!Arc::ptr_eq(&first, &known.update(&Arc::default())));
    }
}
