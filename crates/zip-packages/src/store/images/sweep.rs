//! Keeps enough copies of each image, and removes unused images and blobs. Every node sweeps by itself.

use std::collections::HashSet;

use protocol::image::StoredImage;

use crate::store::blobs::blob_name;
use crate::{Error, Packages};

/// What a node remembers between two sweeps.
#[derive(Debug, Default)]
pub(crate) struct ImageSweep {}

impl Packages {
    /// Removes nothing unless it has read all records. After that, one image's failure does not hold up the others.
    pub(crate) async fn sweep_images(&self, state: &mut ImageSweep) -> Result<(), Error> {
        // Read before their names and uses, so one that is not seen has moved the revision.
        let images = self.read_all::<StoredImage>(StoredImage::PREFIX).await?;
        let (mut blobs, mut manifests) = (HashSet::new(), HashSet::new());
        for (image, _) in &images {
            let space = image.space.as_ref();
            manifests.insert(blob_name(space, image.sha256));
            for blob in image.blobs() {
                blobs.insert(blob_name(space, blob.sha256));
            }
        }
        let store = &*self.0.args.store;
        store.history().verify(store).await?;
        let mut outcome = Ok(());
        if self.keeps_all_for().is_none() {
            let keep = self.settings().keep_unused;
            let removal = self.blocking(move |shared| {
                let manifests = shared.manifests.remove_unused(&manifests, keep);
                let blobs = shared.blobs.remove_unused(&blobs, keep);
                Ok(manifests.and(blobs)?)
            });
            outcome = removal.await;
        }
        outcome
    }
}
