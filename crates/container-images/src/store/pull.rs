//! Pulls an image into the store.

use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};

use super::add::NewImage;
use super::{Image, Store};
use crate::budget::Budget;
use crate::{Error, Registry, blob};

/// Layers of one image that are fetched at a time; Docker's default.
const DOWNLOADS_MAX: usize = 3;

impl Store {
    /// Pulls an image, but not the layers that are present. The caller limits the time.
    ///
    /// # Errors
    /// Of the registry, the image or the disk. Finished layers stay for another attempt, until [`Store::collect`].
    pub async fn pull(&self, registry: &Registry) -> Result<Arc<Image>, Error> {
        let (digest, configuration, blobs) = registry.describe().await?;
        let (downloaded, _guard) = &Budget::new("the download", self.0.bytes_max);
        let (unpacked, _guard) = &Budget::new("the unpacked image", self.0.bytes_max);
        let mut fetches = Vec::new();
        for (diff_id, layer) in configuration.diff_ids.iter().zip(blobs) {
            let download = async move {
                let chunks = registry.blob(&layer.digest).await?;
                blob::spool(chunks, self.scratch_dir(), downloaded).await
            };
            fetches.push(self.add_layer(diff_id.clone(), Box::pin(download), unpacked));
        }
        let image = NewImage {
            layers: stream::iter(fetches)
                .buffered(DOWNLOADS_MAX)
                .try_collect()
                .await?,
            configuration,
            digests: vec![digest.to_string()],
            tags: Vec::new(),
        };
        Ok(self.commit(vec![image]).await?.remove(0))
    }
}
