//! Imports the images of an archive into the store.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::BoxStream;

use super::add::NewImage;
use super::index::Audience;
use super::{Image, Store};
use crate::archive::{Archive, ArchivedImage};
use crate::blob::blocking;
use crate::budget::Budget;
use crate::{Error, manifest};

/// Where an archive comes from.
#[derive(Debug, Clone, Copy)]
pub enum Origin<'a> {
    /// Uploaded by a user. These images cannot be fetched again, so they are retained while tagged.
    Upload {
        /// One more tag, for an archive with one image.
        name: Option<&'a str>,
    },
    /// A single image exported by an engine. Tags in the archive are ignored.
    Engine {
        /// The digest by which the engine found the image.
        digest: &'a str,
    },
}

/// An image that an archive added.
#[derive(Debug)]
pub struct Imported {
    /// A lease on the imported image.
    pub image: Arc<Image>,
    /// The tags assigned to the image, in their original spelling.
    pub tags: Vec<String>,
}

impl Store {
    /// Imports all images of an archive atomically, and returns at least one. The caller must apply a timeout.
    ///
    /// # Errors
    /// Fails if the stream breaks, the archive is invalid, or disk I/O fails. [`Store::collect`] removes any layers
    /// that were already unpacked.
    pub async fn import(
        &self,
        archive: BoxStream<'_, io::Result<Bytes>>,
        origin: Origin<'_>,
    ) -> Result<Vec<Imported>, Error> {
        let archive = self.receive(archive).await?;
        self.import_received(archive, origin).await
    }

    /// Receives an archive: the first half of [`Store::import`].
    ///
    /// # Errors
    /// Fails if the stream breaks, the archive is invalid, or disk I/O fails.
    pub async fn receive(
        &self,
        archive: BoxStream<'_, io::Result<Bytes>>,
    ) -> Result<Archive, Error> {
        Archive::receive(archive, self.scratch_dir(), self.0.bytes_max).await
    }

    /// Imports a received archive: the second half of [`Store::import`].
    ///
    /// # Errors
    /// Fails if the archive is invalid or disk I/O fails.
    pub async fn import_received(
        &self,
        archive: Archive,
        origin: Origin<'_>,
    ) -> Result<Vec<Imported>, Error> {
        let files = archive.files;
        let mut found = archive.images;
        for image in &found {
            image.configuration.check_platform()?;
        }
        apply_origin(&mut found, origin)?;
        let (budget, _guard) = Budget::new("the unpacked image", self.0.bytes_max);
        let mut images = Vec::new();
        let mut names = Vec::new();
        for image in found {
            let tags = image.tags.clone();
            let tags =
                blocking(move || tags.iter().map(|tag| manifest::full_tag(tag)).collect()).await?;
            let mut layers = Vec::new();
            for (diff_id, name) in image.configuration.diff_ids.iter().zip(&image.layers) {
                let blob = async { files.open(name) };
                layers.push(self.add_layer(diff_id.clone(), blob, &budget).await?);
            }
            names.push(image.tags);
            images.push(NewImage {
                configuration: image.configuration,
                layers,
                digests: image.digests,
                tags,
                space: None,
                audience: Audience::Nobody,
            });
        }
        // Frees the archive's space before the commit would write it to the disk.
        blocking(move || {
            drop(files);
            Ok(())
        })
        .await?;
        let leases = self.commit(images).await?.into_iter().zip(names);
        Ok(leases
            .map(|(image, tags)| Imported { image, tags })
            .collect())
    }

    /// Removes tags from imported images, making them eligible for garbage collection.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub async fn untag(&self, names: Vec<String>) -> Result<(), Error> {
        let store = self.clone();
        blocking(move || {
            let names = names
                .iter()
                .filter_map(|name| manifest::full_tag(name).ok());
            let mut writer = store.0.writer.lock();
            for name in names {
                writer.is_index_stale |= store.0.state.lock().index.tags.remove(&name).is_some();
            }
            Ok(store.save_stale_index(&mut writer)?)
        })
        .await
    }
}

fn apply_origin(images: &mut [ArchivedImage], origin: Origin<'_>) -> Result<(), Error> {
    match (images, origin) {
        (_, Origin::Upload { name: None }) => {}
        ([image], Origin::Upload { name: Some(name) }) => image.tags.push(name.to_owned()),
        ([image], Origin::Engine { digest }) => {
            image.tags.clear();
            image.digests = vec![digest.to_owned()];
        }
        (images, Origin::Upload { name: Some(name) } | Origin::Engine { digest: name }) => {
            let count = images.len();
            return Err(Error::Invalid(format!(
                "the archive has {count} images, expected one for the name {name:?}"
            )));
        }
    }
    Ok(())
}
