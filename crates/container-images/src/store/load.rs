//! Loads an image from the cluster's blobs. Knowing a digest does not grant access to a space's image or its layers.

use std::fs::File;
use std::io::{self, Read};
use std::sync::Arc;

use super::add::NewImage;
use super::{Image, LayerSlot, Store};
use crate::Error;
use crate::blob::{self, blocking};
use crate::budget::Budget;
use crate::digest::{Digest, HashingReader};
use crate::manifest::{self, Configuration};

impl Store {
    /// Adds an image. [`Store::lease`] then finds it by `digest`, or by its [`private_id`] if it belongs to a space.
    /// The caller must verify that a space's layers match their diff IDs, and must apply a timeout.
    ///
    /// # Errors
    /// Fails if the image is invalid or disk I/O fails.
    pub async fn load(
        &self,
        space: Option<&str>,
        digest: &str,
        config: File,
        layers: Vec<File>,
    ) -> Result<Arc<Image>, Error> {
        let count = layers.len();
        let configuration = blocking(move || {
            manifest::check_size("the image's configuration", config.metadata()?.len())?;
            let mut json = Vec::new();
            (&config).read_to_end(&mut json)?;
            Configuration::parse(&json, count)
        });
        let configuration = configuration.await?;
        let (budget, _guard) = Budget::new("the unpacked image", self.0.bytes_max);
        let mut leases = Vec::new();
        for (diff_id, file) in configuration.diff_ids.clone().into_iter().zip(layers) {
            let _slot = space.map(|_| self.mark_private(&diff_id));
            let blob = std::future::ready(Ok(file));
            leases.push(self.add_layer(diff_id, blob, &budget).await?);
        }
        let image = NewImage {
            configuration,
            layers: leases,
            digests: Vec::from_iter(space.is_none().then(|| digest.to_owned())),
            tags: Vec::new(),
            space: space.map(str::to_owned),
        };
        Ok(self.commit(vec![image]).await?.remove(0))
    }

    /// Whether a layer belongs only to private images. A pull must then download it to prove that the registry has it
    /// too.
    pub(super) fn needs_proof(&self, diff_id: &Digest) -> bool {
        let state = self.0.state.lock();
        let is_public = state.index.images.iter().any(|(id, record)| {
            !is_private(id) && record.layers.iter().any(|(layer, _)| layer == diff_id)
        });
        state.private_layers.contains(diff_id) && !is_public
    }

    /// Marks a layer as private. Hold the returned slot until the layer is added, or the mark may be removed.
    fn mark_private(&self, diff_id: &Digest) -> LayerSlot {
        let mut state = self.0.state.lock();
        state.private_layers.insert(diff_id.clone());
        Arc::clone(state.layers.entry(diff_id.clone()).or_default())
    }
}

/// The id that the image of a space has in the store.
pub fn private_id(space: &str, digest: &str) -> String {
    format!("{space}/{digest}")
}

pub(super) fn is_private(id: &str) -> bool {
    id.contains('/')
}

/// Checks that a layer has its diff id, without unpacking it.
pub(super) async fn verify(layer: File, diff_id: Digest, budget: Budget) -> Result<(), Error> {
    blocking(move || {
        let mut content = HashingReader::new(blob::decompress(layer)?);
        let verified = blob::copy(&mut content, io::sink(), &budget)
            .and_then(|_| diff_id.verify("the layer content", &content.finish()));
        verified.map_err(|error| error.in_layer(&diff_id))
    })
    .await
}
