//! The images that the cluster stores: their records and names, and their copies. See docs/adr/0009.

mod cached;
mod directories;
mod locate;
mod pull;
mod send;
mod steps;
mod sweep;

use std::io::Read;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use protocol::image::{ImageName, Reference, StoredImage, format_digest, owner};
use protocol::package::Digest;
use protocol::{NodeId, Space};
use serde::Serialize;
use serde::de::DeserializeOwned;
use store::{Precondition, Revision, Transaction, Write, unless_conflict};
use support::clock::now_ms;

pub(super) use self::directories::DirectoryCache;
pub use self::locate::LayerCheck;
pub use self::steps::StepEntry;
pub(super) use self::sweep::ImageSweep;
use super::Packages;
use super::blobs::blob_name;
use crate::directory::entry_name;
use crate::record::decode;
use crate::requests::CopyImage;
use crate::{Error, ImageRuntime};

/// The stored image that a reference selects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FoundImage {
    /// The image's digest.
    pub sha256: Digest,
    /// The record of the name; `None` if the reference has a digest.
    pub name: Option<ImageName>,
}

impl Packages {
    /// Sets the node's runtime, unless there is one.
    pub fn set_runtime(&self, runtime: Weak<dyn ImageRuntime>) {
        self.0.runtime.get_or_init(|| runtime);
    }

    /// Writes a cluster-wide image's blobs to this node. They are removed unless a record references them within
    /// `packages.keep_unused`.
    ///
    /// # Errors
    /// Fails on disk errors.
    pub async fn write_image<R: Read + Send + 'static>(
        &self,
        sha256: Digest,
        aliases: Vec<Digest>,
        config: R,
        layers: Vec<R>,
    ) -> Result<StoredImage, Error> {
        let mut image = StoredImage {
            space: None,
            sha256,
            config: self.write_blob(None, config).await?,
            layers: Vec::new(),
            aliases,
        };
        for layer in layers {
            let blob = self.write_blob(None, layer).await?;
            image.layers.push(blob);
        }
        self.write_manifest(&image).await?;
        Ok(image)
    }

    /// Stores an image that this node's runtime has imported on `packages.copies_min` nodes, and then gives it its names.
    ///
    /// # Errors
    /// When a name is invalid, or the image is not stored durably.
    pub async fn publish_import(&self, sha256: Digest, names: &[String]) -> Result<(), Error> {
        let mut short_names = Vec::new();
        for name in names {
            let reference = name.parse::<Reference>();
            short_names.push(match reference.map_err(|why| Error::Invalid(why.0))? {
                Reference::Name(name) => name,
                Reference::Digest(_) => format_digest(sha256),
            });
        }
        let image = self.export_image(sha256).await?;
        self.replicate_image(&image).await?;
        for name in short_names {
            let name = ImageName {
                space: None,
                name,
                sha256,
                set_at_ms: now_ms(),
                keep: true,
                by_admin: true,
            };
            self.put_image(&image, &name).await?;
        }
        Ok(())
    }

    /// Finds an image of a space or of the cluster for a new use. It is not removed within `packages.keep_unused`.
    ///
    /// # Errors
    /// When the config store fails.
    pub async fn find_image(
        &self,
        space: Option<&Space>,
        reference: &Reference,
    ) -> Result<Option<FoundImage>, Error> {
        let found = match reference {
            Reference::Name(name) => {
                let entry = self
                    .0
                    .args
                    .store
                    .get(&ImageName::key_for(space, name))
                    .await?;
                let name = entry.as_ref().map(decode::<ImageName>).transpose()?;
                name.map(|name| FoundImage {
                    sha256: name.sha256,
                    name: Some(name),
                })
            }
            Reference::Digest(digest) => {
                let mut images = self.images(space).await?.into_iter();
                let image = images.find(|image| digests_of(image).any(|own| own == *digest));
                image.map(|image| FoundImage {
                    sha256: image.sha256,
                    name: None,
                })
            }
        };
        let Some(found) = found else {
            return Ok(None);
        };
        let is_kept = found.name.as_ref().is_some_and(|name| name.keep);
        let is_usable = is_kept || self.touch_image(space, found.sha256).await?;
        Ok(is_usable.then_some(found))
    }

    /// The intact images of a space or of the cluster.
    ///
    /// # Errors
    /// When the config store fails.
    pub async fn images(&self, space: Option<&Space>) -> Result<Vec<StoredImage>, Error> {
        self.read_intact(StoredImage::PREFIX, space).await
    }

    /// The intact names of the images of a space or of the cluster.
    ///
    /// # Errors
    /// When the config store fails.
    pub async fn image_names(&self, space: Option<&Space>) -> Result<Vec<ImageName>, Error> {
        self.read_intact(ImageName::PREFIX, space).await
    }

    /// Deletes a name. An image that no name keeps and nothing uses is removed after `packages.keep_unused`.
    ///
    /// # Errors
    /// When the config store fails.
    pub async fn delete_image_name(&self, name: &ImageName) -> Result<(), Error> {
        self.0.args.store.delete(&name.key(), None).await?;
        Ok(())
    }

    /// Fetches the blobs of an image that this node lacks.
    pub(super) async fn copy_image(&self, image: &StoredImage) -> Result<(), Error> {
        // Fetch the configuration last, because its presence makes this node responsible for replicating the image.
        for blob in image.blobs().into_iter().rev() {
            self.fetch_blob(image.space.as_ref(), blob).await?;
        }
        self.write_manifest(image).await
    }

    /// Completes the local copy and replicates it. All nodes use the same peer order, so they choose the same replicas.
    async fn replicate_image(&self, image: &StoredImage) -> Result<Vec<NodeId>, Error> {
        self.copy_image(image).await?;
        let mut peers = self.0.args.peers.live();
        peers.sort_by_cached_key(|peer| entry_name(peer.as_str(), [image.sha256]));
        let what = format!("image {}", format_digest(image.sha256));
        let request = CopyImage {
            image: image.clone(),
        };
        let copies_max = self.settings().copies_min.saturating_sub(1);
        self.request_copies(&what, &request, peers, copies_max)
            .await
    }

    /// Writes a name together with its image's record. The new revision makes a concurrent conditional delete of the
    /// image fail.
    async fn put_image(&self, image: &StoredImage, name: &ImageName) -> Result<(), Error> {
        let transaction = Transaction {
            preconditions: Vec::new(),
            writes: vec![
                Write::Put(image.key(), encode(image)),
                Write::Put(name.key(), encode(name)),
            ],
        };
        self.0.args.store.commit(transaction).await?;
        Ok(())
    }

    /// Bumps the revision of an image's record to postpone its removal. Returns whether the record exists.
    async fn touch_image(&self, space: Option<&Space>, sha256: Digest) -> Result<bool, Error> {
        let store = &self.0.args.store;
        let key = StoredImage::key_for(space, sha256);
        let Some(entry) = store.get(&key).await? else {
            return Ok(false);
        };
        let unchanged = Some(Precondition::At(entry.revision));
        let written = unless_conflict(store.put(&key, entry.value, unchanged).await)?;
        Ok(written.is_some() || store.get(&key).await?.is_some())
    }

    /// The blobs of an image of this node's runtime. The runtime is asked only if they are not on the disk.
    async fn export_image(&self, sha256: Digest) -> Result<StoredImage, Error> {
        if let Some(image) = self.read_manifest(None, sha256).await {
            let mut is_complete = true;
            for blob in image.blobs() {
                is_complete &= self.has_blob(None, blob).await;
            }
            if is_complete {
                return Ok(image);
            }
        }
        let missing = || Error::Unavailable("this node runs no containers".to_owned());
        let runtime = self.runtime().ok_or_else(missing)?;
        runtime.export(sha256).await
    }

    fn runtime(&self) -> Option<Arc<dyn ImageRuntime>> {
        self.0.runtime.get()?.upgrade()
    }

    async fn read_manifest(&self, space: Option<&Space>, sha256: Digest) -> Option<StoredImage> {
        let lease = self.0.manifests.lease(&blob_name(space, sha256));
        let json = tokio::fs::read(&lease.path).await.ok()?;
        serde_json::from_slice(&json).ok()
    }

    async fn write_manifest(&self, image: &StoredImage) -> Result<(), Error> {
        let space = image.space.as_ref();
        if self.read_manifest(space, image.sha256).await.as_ref() == Some(image) {
            return Ok(());
        }
        let lease = self.0.manifests.lease(&blob_name(space, image.sha256));
        let json = encode(image);
        // Not flushed: the sweep writes it again if it is damaged.
        self.blocking(move |shared| {
            let manifests = &shared.manifests;
            Ok(manifests.create(&lease, |path| std::fs::write(path, json))?)
        })
        .await
    }

    pub(super) async fn read_all<R: DeserializeOwned>(
        &self,
        prefix: &str,
    ) -> Result<Vec<(R, Revision)>, Error> {
        let entries = self.0.args.store.list(prefix).await?.entries;
        let mut records = Vec::new();
        for entry in entries {
            records.push((decode::<R>(&entry)?, entry.revision));
        }
        Ok(records)
    }

    async fn read_owned<R: DeserializeOwned>(
        &self,
        prefix: &str,
        space: Option<&Space>,
    ) -> Result<Vec<R>, Error> {
        let prefix = format!("{prefix}{}/", owner(space));
        let records = self.read_all::<R>(&prefix).await?;
        Ok(records.into_iter().map(|(record, _)| record).collect())
    }

    /// Like [`Packages::read_owned`], but skips damaged records, so no quota may depend on it.
    async fn read_intact<R: DeserializeOwned>(
        &self,
        prefix: &str,
        space: Option<&Space>,
    ) -> Result<Vec<R>, Error> {
        let prefix = format!("{prefix}{}/", owner(space));
        let entries = self.0.args.store.list(&prefix).await?.entries;
        Ok(entries.iter().flat_map(decode).collect())
    }
}

/// The digests by which functions may run an image.
pub fn digests_of(image: &StoredImage) -> impl Iterator<Item = Digest> {
    std::iter::once(image.sha256).chain(image.aliases.iter().copied())
}

pub(super) fn encode(record: &impl Serialize) -> Bytes {
    protocol::stored::encode(record).into()
}
