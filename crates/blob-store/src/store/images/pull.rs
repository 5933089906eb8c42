//! Copies the blobs of an image into a space, as if the space had uploaded them. See docs/adr/0097.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use protocol::Space;
use protocol::image::{Blob, ImageDirectory};
use protocol::package::Digest;
use sha2::{Digest as _, Sha256};

use super::directories::Directories;
use super::send::{CONFIG_BYTES_MAX, read_diff_ids};
use crate::{Error, Packages, stream_file};

/// The most directories that one request may ask about.
const PATHS_MAX: usize = 1024;

/// Streams the layer with an index, compressed or not.
type Layers<'a> = dyn Fn(usize) -> BoxStream<'a, io::Result<Bytes>> + Sync + 'a;

impl Packages {
    /// Stores the configuration of an image, and the layers that the space lacks. Returns the configuration's digest.
    /// It calls `layers` for each missing layer before it reads the first one.
    ///
    /// # Errors
    /// When a layer cannot be read or has another digest, or the space is full.
    pub async fn receive_image(
        &self,
        space: &Space,
        config: Bytes,
        layers: &Layers<'_>,
    ) -> Result<Digest, Error> {
        let diff_ids = read_diff_ids(&config[..])?;
        let mut missing = self.missing_blobs(space, diff_ids.clone()).await?;
        let mut uploads = Vec::new();
        for (index, diff_id) in diff_ids.into_iter().enumerate() {
            if missing.contains(&diff_id) {
                uploads.push((diff_id, layers(index)));
                missing.retain(|other| *other != diff_id);
            }
        }
        for (diff_id, layer) in uploads {
            self.upload_blob(Some(space), diff_id, layer).await?;
        }
        let sha256 = Digest(Sha256::digest(&config).into());
        self.upload_blob(Some(space), sha256, stream::iter([Ok(config)]).boxed())
            .await?;
        Ok(sha256)
    }

    /// Copies an image that the cluster or one of its nodes has, and returns the digest of its configuration. Returns
    /// `None` if it must come from a registry. The caller checks that the space may use it.
    ///
    /// # Errors
    /// When its blobs cannot be fetched, or the space is full.
    pub async fn copy_into_space(
        &self,
        space: &Space,
        sha256: Digest,
    ) -> Result<Option<Digest>, Error> {
        let image = match self
            .locate_image(space, sha256, self.settings().transfer_timeout)
            .await?
        {
            Some(image) if image.space.is_some() => return Ok(Some(image.config.sha256)),
            Some(image) => image,
            None if self.can_export(sha256).await => self.export_image(sha256).await?,
            None => return Ok(None),
        };
        let config = self.open_blob(None, image.config).await?;
        let config = self.blocking(move |_| read_configuration(config)).await?;
        let layer = |index: usize| {
            let blob = image.layers.get(index).copied();
            let opened = async move {
                let blob = blob.ok_or_else(|| io::Error::other("the image lacks a layer"))?;
                let file = self.open_blob(None, blob).await;
                file.map(stream_file).map_err(io::Error::other)
            };
            stream::once(opened).try_flatten().boxed()
        };
        self.receive_image(space, config.into(), &layer)
            .await
            .map(Some)
    }

    /// Reads the configuration of an image of a space or of the cluster; `None` if the image is not stored.
    ///
    /// # Errors
    /// When the config store fails, or no live node has the configuration.
    pub async fn image_configuration(
        &self,
        space: &Space,
        sha256: Digest,
    ) -> Result<Option<String>, Error> {
        let Some(image) = self
            .find_record(space, sha256)
            .await
            .map_err(Error::Store)?
        else {
            return Ok(None);
        };
        let config = self.open_blob(image.space.as_ref(), image.config).await?;
        self.blocking(move |_| read_configuration(config))
            .await
            .map(Some)
    }

    /// Returns the configuration of an image whose blobs a space has, and the directories that lead to each path.
    /// With `layer_count`, only that many of the lowest layers count.
    ///
    /// # Errors
    /// When a blob is missing or invalid, or a path cannot be resolved.
    pub async fn inspect_image(
        &self,
        space: &Space,
        sha256: Digest,
        paths: Vec<String>,
        layer_count: Option<usize>,
    ) -> Result<(String, BTreeMap<String, Vec<ImageDirectory>>), Error> {
        if paths.len() > PATHS_MAX {
            return Err(Error::Invalid(format!(
                "directories has {} items, expected at most {PATHS_MAX}",
                paths.len()
            )));
        }
        let image = self.assemble_image(Some(space), sha256).await?;
        let config = self.open_blob(Some(space), image.config).await?;
        let all = image.layers.len();
        let count = layer_count.unwrap_or(all);
        let layers = image
            .layers
            .get(..count)
            .ok_or_else(|| Error::Invalid(format!("layers is {count}, expected at most {all}")))?;
        let layers = if paths.is_empty() { &[] } else { layers };
        let directories = Box::pin(self.read_directories(space, layers)).await?;
        self.blocking(move |_| {
            let mut resolved = BTreeMap::new();
            for path in paths {
                let chain = directories.resolve(&path).map_err(Error::Invalid)?;
                resolved.insert(path, chain);
            }
            Ok((read_configuration(config)?, resolved))
        })
        .await
    }

    /// Reads only the headers of the layers, and skips the lower ones that it has read before.
    async fn read_directories(
        &self,
        space: &Space,
        layers: &[Blob],
    ) -> Result<Arc<Directories>, Error> {
        let (mut directories, known) = self.0.directories.find(layers);
        for (index, layer) in layers.iter().enumerate().skip(known) {
            // The next image usually differs only in its top layer.
            if index + 1 == layers.len() {
                self.0.directories.insert(&layers[..index], &directories);
            }
            let file = self.open_blob_unverified(Some(space), *layer).await?;
            let added = self.blocking(move |_| {
                Arc::make_mut(&mut directories)
                    .add_layer(file)
                    .map_err(|error| {
                        Error::Invalid(format!("a layer of the image cannot be read: {error}"))
                    })?;
                Ok(directories)
            });
            let added = added.await;
            if added.is_err() {
                // This replaces a damaged copy, so that the next attempt succeeds.
                self.open_blob(Some(space), *layer).await?;
            }
            directories = added?;
        }
        Ok(directories)
    }
}

fn read_configuration(file: File) -> Result<String, Error> {
    io::read_to_string(file.take(CONFIG_BYTES_MAX)).map_err(|error| {
        Error::Invalid(format!("the image's configuration cannot be read: {error}"))
    })
}
