//! Adds layers and images to the store, so that a crash leaves each image complete or absent.

use std::fs::{self, File};
use std::io::{Cursor, Read};
use std::sync::Arc;
use std::time::SystemTime;

use super::index::{Audience, Index, Record, Tag};
use super::{Image, LayerSlot, Store, private_id};
use crate::blob::blocking;
use crate::budget::Budget;
use crate::digest::Digest;
use crate::manifest::Configuration;
use crate::{Error, layer};

/// Protects an unpacked layer from garbage collection.
#[derive(Debug, Clone)]
pub(super) struct LayerLease {
    pub(super) diff_id: Digest,
    pub(super) bytes: u64,
    _slot: LayerSlot,
}

/// An image whose layers are unpacked.
pub(super) struct NewImage {
    pub(super) configuration: Configuration,
    pub(super) layers: Vec<LayerLease>,
    pub(super) digests: Vec<String>,
    /// Fully qualified image names.
    pub(super) tags: Vec<String>,
    /// The owning space, if the image is private.
    pub(super) space: Option<String>,
    pub(super) audience: Audience,
}

impl NewImage {
    fn id(&self) -> String {
        if let Some(space) = &self.space {
            return private_id(space, self.configuration.id.as_str());
        }
        self.configuration.id.to_string()
    }
}

impl Store {
    /// Awaits `blob` and unpacks it, unless the layer is present or another caller unpacks it meanwhile.
    pub(super) async fn add_layer<R: Read + Send + 'static>(
        &self,
        diff_id: Digest,
        blob: impl Future<Output = Result<R, Error>>,
        budget: &Budget,
    ) -> Result<LayerLease, Error> {
        let slot = Arc::clone(
            self.0
                .state
                .lock()
                .layers
                .entry(diff_id.clone())
                .or_default(),
        );
        let mut size = Arc::clone(&slot).lock_owned().await;
        let bytes = match *size {
            Some(bytes) => bytes,
            None => {
                let blob = blob.await.map_err(|error| error.in_layer(&diff_id))?;
                let store = self.clone();
                let diff_id = diff_id.clone();
                let budget = budget.clone();
                blocking(move || {
                    let unpacked = store.unpack(blob, &diff_id, &budget);
                    Ok(*size.insert(unpacked.map_err(|error| error.in_layer(&diff_id))?))
                })
                .await?
            }
        };
        Ok(LayerLease {
            diff_id,
            bytes,
            _slot: slot,
        })
    }

    fn unpack(&self, blob: impl Read, diff_id: &Digest, budget: &Budget) -> Result<u64, Error> {
        let scratch = tempfile::tempdir_in(self.scratch_dir())?;
        let root = scratch.path().join("layer");
        let bytes = layer::unpack(blob, diff_id, &root, budget)?;
        let mut writer = self.0.writer.lock();
        // After a crash, a stale index entry would make this layer look complete although it was never flushed.
        self.save_stale_index(&mut writer)?;
        self.discard_layer(diff_id, &mut writer)?;
        #[expect(
            clippy::disallowed_methods,
            reason = "write_images flushes all layers together"
        )]
        fs::rename(root, self.layer_dir(diff_id))?;
        Ok(bytes)
    }

    /// Adds all images or none, and leases them.
    pub(super) async fn commit(&self, mut images: Vec<NewImage>) -> Result<Vec<Arc<Image>>, Error> {
        for image in &mut images {
            Box::pin(self.correct_implied_directories(image)).await?;
        }
        let store = self.clone();
        let images = blocking(move || store.write_images(&images)).await?;
        for image in &images {
            // A start that needs the shifted layers retries, and reports the error.
            if let Err(error) = self.shifted_layers(image).await {
                tracing::debug!(image = image.id, %error, "owners of an image not shifted");
            }
        }
        Ok(images)
    }

    async fn correct_implied_directories(&self, image: &mut NewImage) -> Result<(), Error> {
        let (budget, _guard) = Budget::new("the unpacked image", self.0.bytes_max);
        let layers: Vec<_> = image
            .layers
            .iter()
            .rev()
            .map(|layer| self.layer_dir(&layer.diff_id))
            .collect();
        let search_budget = budget.clone();
        let correction = blocking(move || {
            let archive = layer::implied::correction(&layers, &search_budget)?;
            Ok(archive.map(|archive| (Digest::of(&archive), archive)))
        });
        if let Some((diff_id, archive)) = correction.await? {
            let blob = std::future::ready(Ok(Cursor::new(archive)));
            let layer = self.add_layer(diff_id, blob, &budget).await?;
            image.layers.push(layer);
        }
        Ok(())
    }

    fn write_images(&self, images: &[NewImage]) -> Result<Vec<Arc<Image>>, Error> {
        // One `syncfs` for all layers is cheaper than an `fsync` per file.
        rustix::fs::syncfs(File::open(&self.0.dir)?)?;
        let _writer = self.0.writer.lock();
        let (mut index, last_use) = {
            let mut state = self.0.state.lock();
            state.uses += 1;
            (state.index.clone(), state.uses)
        };
        let now = SystemTime::now();
        insert(&mut index, images, last_use, now);
        let what = "the imported images together";
        let bytes_max = self.0.bytes_max;
        let has_tags = images.iter().any(|image| !image.tags.is_empty());
        if has_tags && index.bytes(|id| index.is_tagged(id)) > bytes_max {
            return Err(Error::TooLarge { what, bytes_max });
        }
        index.save(&self.0.dir)?;
        let mut state = self.0.state.lock();
        // Update the live index instead of replacing it, because the saved copy lacks the most recent uses.
        insert(&mut state.index, images, last_use, now);
        state.present = None;
        drop(state);
        let leases = images.iter().map(|image| self.lease(&image.id()));
        Ok(leases
            .map(|lease| lease.expect("only the writer removes images"))
            .collect())
    }
}

fn insert(index: &mut Index, images: &[NewImage], last_use: u64, imported_at: SystemTime) {
    for image in images {
        let id = image.id();
        for digest in image.digests.iter().filter(|digest| **digest != id) {
            index.digests.insert(digest.clone(), id.clone());
        }
        for name in &image.tags {
            let id = id.clone();
            index.tags.insert(name.clone(), Tag { id, imported_at });
        }
        let mut layers: Vec<(Digest, u64)> = Vec::new();
        for layer in &image.layers {
            // overlayfs refuses a repeated directory. The highest copy hides the others anyway.
            layers.retain(|(lower, _)| *lower != layer.diff_id);
            layers.push((layer.diff_id.clone(), layer.bytes));
        }
        let config = image.configuration.config.clone();
        index.images.insert(
            id,
            Record {
                config,
                layers,
                audience: image.audience.clone(),
                last_use,
                used_at: None,
            },
        );
    }
}
