//! Unpacks the code and the layers of a function, once for all its instances on this node.

use std::io::BufReader;
use std::path::Path;
use std::sync::Arc;

use protocol::Space;
use protocol::package::{Archive, Package};

use super::Packages;
use crate::Error;
use crate::archive::{create_dir, unpack};
use crate::directory::{Lease, entry_name};

/// The directories of a package. They are not removed while this exists.
#[derive(Debug, Clone)]
pub struct UnpackedPackage {
    pub(super) code: Arc<Lease>,
    pub(super) layers: Option<Arc<Lease>>,
}

impl UnpackedPackage {
    /// The directory of the code.
    pub fn code(&self) -> &Path {
        &self.code.path
    }

    /// The directory of all layers, if there are any.
    pub fn layers(&self) -> Option<&Path> {
        self.layers.as_ref().map(|lease| lease.path.as_path())
    }
}

impl Packages {
    /// Returns the directories of a package, and unpacks those that are missing.
    ///
    /// # Errors
    /// When an archive cannot be fetched, or the disk is full.
    pub async fn unpack(&self, space: &Space, package: &Package) -> Result<UnpackedPackage, Error> {
        let [code, layers] = trees_of(package);
        let layers = async {
            if layers.is_empty() {
                Ok(None)
            } else {
                self.tree(space, layers).await.map(Some)
            }
        };
        let (code, layers) = tokio::try_join!(self.tree(space, code), layers)?;
        Ok(UnpackedPackage { code, layers })
    }

    pub(super) fn tree_name(&self, space: &Space, archives: &[Archive]) -> String {
        let digests = archives.iter().map(|archive| archive.sha256);
        entry_name(&format!("{space}/{}", self.0.boot_id), digests)
    }

    async fn tree(&self, space: &Space, archives: Vec<Archive>) -> Result<Arc<Lease>, Error> {
        let lease = self.0.trees.lease(&self.tree_name(space, &archives));
        // This blocking call hits the kernel's cache, which is cheaper than switching threads.
        if !lease.path.exists() {
            let creation = self
                .clone()
                .create_tree(Arc::clone(&lease), space.clone(), archives);
            self.detached(Box::pin(creation)).await?;
        }
        Ok(lease)
    }

    async fn create_tree(
        self,
        lease: Arc<Lease>,
        space: Space,
        archives: Vec<Archive>,
    ) -> Result<(), Error> {
        let _creation = self
            .within_timeout(async { Ok(lease.creation.acquire().await) })
            .await?;
        if lease.path.exists() {
            return Ok(());
        }
        let mut files = Vec::new();
        for archive in archives {
            files.push((self.open(&space, archive).await?, archive.unpacked_size));
        }
        let lease = Arc::clone(&lease);
        self.blocking(move |shared| {
            shared.trees.create(&lease, |root| {
                create_dir(root)?;
                files
                    .into_iter()
                    .try_for_each(|(file, size)| unpack(BufReader::new(file), size, root))
            })
        })
        .await
    }
}

/// The archives that make up the code tree and the layer tree.
pub(super) fn trees_of(package: &Package) -> [Vec<Archive>; 2] {
    let layers = package.layers.iter().map(|layer| layer.content);
    [vec![package.code], layers.collect()]
}
