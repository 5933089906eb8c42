//! Pulls an image into the store. Any registry can name any layer, so it must serve one that may be private, even if the
//! store has it.

use std::fs::File;
use std::io;
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;

use super::add::{LayerLease, NewImage};
use super::index::Audience;
use super::{Image, Store};
use crate::budget::Budget;
use crate::digest::{Digest, HashingReader};
use crate::manifest::{Configuration, Descriptor};
use crate::{Error, Registry, blob};

/// Layers of one image that are fetched at a time; Docker's default.
const DOWNLOADS_MAX: usize = 3;

impl Store {
    /// Pulls an image, skipping layers that are public or came from its repository. The caller must apply a timeout.
    ///
    /// # Errors
    /// Fails on a registry error, an invalid image or a disk error. After [`Error::Unavailable`], or if the future is
    /// dropped, completed layers are retained for a while so that a retry can reuse them.
    pub async fn pull(&self, registry: &Registry) -> Result<Arc<Image>, Error> {
        let (digest, configuration, blobs) = registry.describe().await?;
        let diff_ids = configuration.diff_ids.clone();
        let pulled = self
            .pull_layers(registry, digest, configuration, blobs)
            .await;
        if !matches!(pulled, Err(Error::Unavailable(_))) {
            let mut state = self.0.state.lock();
            state
                .finished
                .retain(|(_, layer)| !diff_ids.contains(&layer.diff_id));
        }
        pulled
    }

    async fn pull_layers(
        &self,
        registry: &Registry,
        digest: Digest,
        configuration: Configuration,
        blobs: Vec<Descriptor>,
    ) -> Result<Arc<Image>, Error> {
        let (downloaded, _guard) = &Budget::new("the download", self.0.bytes_max);
        let (unpacked, _guard) = &Budget::new("the unpacked image", self.0.bytes_max);
        let repository = registry.private_repository();
        let audience = &repository.map_or(Audience::Everybody, Audience::Repository);
        let mut fetches = Vec::new();
        for (diff_id, layer) in configuration.diff_ids.iter().zip(blobs) {
            let diff_id = diff_id.clone();
            fetches.push(async move {
                let download = || Box::pin(self.download(registry, &layer.digest, downloaded));
                // Others who need a layer wait while it is added, so a member's registry must not be able to delay that.
                let mut early = None;
                if registry.is_chosen_by_user() && !self.may_reuse(&diff_id, audience) {
                    early = Some(download().await.map_err(|error| error.in_layer(&diff_id))?);
                }
                let mut is_downloaded = false;
                let blob = Box::pin(async {
                    is_downloaded = true;
                    match early.take() {
                        Some(file) => Ok(file),
                        None => download().await,
                    }
                });
                let lease = self.add_layer(diff_id, blob, unpacked).await?;
                if !is_downloaded && !self.may_reuse(&lease.diff_id, audience) {
                    let file = match early {
                        Some(file) => file,
                        None => download().await?,
                    };
                    verify(file, lease.diff_id.clone(), unpacked.clone()).await?;
                }
                self.record_finished_layer(&lease, audience);
                Ok::<_, Error>(lease)
            });
        }
        let image = NewImage {
            layers: stream::iter(fetches)
                .buffered(DOWNLOADS_MAX)
                .try_collect()
                .await?,
            configuration,
            digests: vec![digest.to_string()],
            tags: Vec::new(),
            space: None,
            audience: audience.clone(),
        };
        Ok(self.commit(vec![image]).await?.remove(0))
    }

    async fn download(
        &self,
        registry: &Registry,
        digest: &Digest,
        budget: &Budget,
    ) -> Result<File, Error> {
        blob::spool(registry.blob(digest), self.scratch_dir(), budget).await
    }

    fn may_reuse(&self, diff_id: &Digest, audience: &Audience) -> bool {
        let state = self.0.state.lock();
        let has = |audience| state.pulled_layers.contains(&(diff_id.clone(), audience));
        has(Audience::Everybody) || has(audience.clone())
    }

    fn record_finished_layer(&self, layer: &LayerLease, audience: &Audience) {
        let mut state = self.0.state.lock();
        let pulled = (layer.diff_id.clone(), audience.clone());
        state.pulled_layers.insert(pulled);
        state
            .finished
            .retain(|(_, kept)| kept.diff_id != layer.diff_id);
        state.finished.push((Instant::now(), layer.clone()));
    }
}

/// Checks that a layer has its diff id, without unpacking it.
async fn verify(layer: File, diff_id: Digest, budget: Budget) -> Result<(), Error> {
    blob::blocking(move || {
        let mut content = HashingReader::new(blob::decompress(layer)?);
        let verified = blob::copy(&mut content, io::sink(), &budget)
            .and_then(|_| diff_id.verify("the layer content", &content.finish()));
        verified.map_err(|error| error.in_layer(&diff_id))
    })
    .await
}
