//! Loads an image from the cluster's blobs. Knowing a digest does not grant access to a space's image or its layers.

use std::fs::File;
use std::io::Read;
use std::sync::Arc;

use super::add::NewImage;
use super::index::Audience;
use super::{Image, Store};
use crate::Error;
use crate::blob::blocking;
use crate::budget::Budget;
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
            let blob = std::future::ready(Ok(file));
            leases.push(self.add_layer(diff_id, blob, &budget).await?);
        }
        let image = NewImage {
            configuration,
            layers: leases,
            digests: Vec::from_iter(space.is_none().then(|| digest.to_owned())),
            tags: Vec::new(),
            space: space.map(str::to_owned),
            audience: Audience::Nobody,
        };
        Ok(self.commit(vec![image]).await?.remove(0))
    }
}

/// The id that the image of a space has in the store.
pub fn private_id(space: &str, digest: &str) -> String {
    format!("{space}/{digest}")
}
