//! Finds the blobs of the image that a function runs, for a node whose runtime lacks it.

use std::env::consts::ARCH;
use std::fs::File;
use std::time::Duration;

use futures_util::stream::StreamExt;
use peer_requests::PeerRequest;
use protocol::image::{StoredImage, owner};
use protocol::package::Digest;
use protocol::{NodeId, Space};
use store::retry::STORE_TIMEOUT;
use store::{Error as StoreError, Precondition};

use super::encode;
use crate::record::decode;
use crate::requests::{CanExportImage, Export, ExportImage, ImageRecord, ReadManifest};
use crate::{Error, Packages};

/// How a node checks its copy of a layer before it is used. A copy that fails is fetched again.
#[derive(Debug, Clone, Copy)]
pub enum LayerCheck {
    /// Hashes the whole layer.
    Digest,
    /// Reads nothing. This is for a caller that verifies the layers that it reads.
    Size,
}

impl Packages {
    /// Finds an image by digest or alias: first in the space, then in the cluster, then among images that peers have
    /// pulled, which are fetched within `cached_timeout`. `None` means that it must come from a registry.
    ///
    /// # Errors
    /// Fails if the config store or a peer's export fails, and the image is not found elsewhere.
    pub async fn locate_image(
        &self,
        space: &Space,
        sha256: Digest,
        cached_timeout: Duration,
    ) -> Result<Option<StoredImage>, Error> {
        let error = match self.find_record(space, sha256).await {
            Ok(None) => return Box::pin(self.export_at_peer(sha256, cached_timeout)).await,
            Ok(found) => return Ok(found),
            Err(error) => error,
        };
        if let Some(image) = self.find_manifest(space, sha256).await {
            return Ok(Some(image));
        }
        let mut image = self.find_manifest_at_peers(space, sha256).await;
        if image.is_none() {
            let exported = Box::pin(self.export_at_peer(sha256, cached_timeout)).await;
            image = exported.ok().flatten();
        }
        image.map(Some).ok_or(Error::Store(error))
    }

    /// Opens the configuration and the layers of an image, after fetching those that this node lacks.
    ///
    /// # Errors
    /// When no live node has one of them.
    pub async fn open_image(
        &self,
        image: &StoredImage,
        check: LayerCheck,
    ) -> Result<(File, Vec<File>), Error> {
        let space = image.space.as_ref();
        let mut layers = Vec::new();
        for layer in &image.layers {
            layers.push(match check {
                LayerCheck::Digest => self.open_blob(space, *layer).await?,
                LayerCheck::Size => self.open_blob_unverified(space, *layer).await?,
            });
        }
        let config = self.open_blob(space, image.config).await?;
        self.write_manifest(image).await?;
        Ok((config, layers))
    }

    /// Like [`Packages::locate_image`], but searches only this node's disk.
    pub(crate) async fn find_manifest(&self, space: &Space, sha256: Digest) -> Option<StoredImage> {
        for space in [Some(space), None] {
            if let Some(image) = self.read_manifest(space, sha256).await {
                return Some(image);
            }
        }
        let search = self.blocking(move |shared| {
            let mut names = shared.manifests.names()?.into_iter();
            Ok(names.find_map(|name| {
                let json = std::fs::read(shared.manifests.path().join(name)).ok()?;
                let image = serde_json::from_slice::<StoredImage>(&json).ok()?;
                (image.space.is_none() && image.aliases.contains(&sha256)).then_some(image)
            }))
        });
        search.await.ok().flatten()
    }

    pub(super) async fn find_record(
        &self,
        space: &Space,
        sha256: Digest,
    ) -> Result<Option<StoredImage>, StoreError> {
        let store = &self.0.args.store;
        for space in [Some(space), None] {
            let key = StoredImage::key_for(space, sha256);
            if let Some(entry) = store.get_within(&key, STORE_TIMEOUT).await? {
                return decode(&entry).map(Some);
            }
        }
        // Only the images of the cluster have aliases.
        let prefix = format!("{}{}/", StoredImage::PREFIX, owner(None));
        for entry in store.list_within(&prefix, STORE_TIMEOUT).await?.entries {
            let image = decode::<StoredImage>(&entry)?;
            if image.aliases.contains(&sha256) {
                return Ok(Some(image));
            }
        }
        Ok(None)
    }

    async fn find_manifest_at_peers(&self, space: &Space, sha256: Digest) -> Option<StoredImage> {
        let peers = &self.0.args.peers;
        let space = space.clone();
        let mut answers = peers.ask_each(peers.live(), &ReadManifest { space, sha256 });
        while let Some((_, answer)) = answers.next().await {
            if let Ok(ImageRecord(Ok(image))) = answer {
                return Some(image);
            }
        }
        None
    }

    /// Asks a peer to store an image that exists only in its runtime. Falls back to fetching an image that peers have
    /// pulled.
    async fn export_at_peer(
        &self,
        sha256: Digest,
        cached_timeout: Duration,
    ) -> Result<Option<StoredImage>, Error> {
        let peers = &self.0.args.peers;
        let architecture = ARCH.to_owned();
        let mut answers = peers.ask_each(
            peers.live(),
            &CanExportImage {
                sha256,
                architecture,
            },
        );
        let mut holders = Vec::new();
        while let Some((peer, answer)) = answers.next().await {
            match answer {
                Ok(Export::Stored) => {
                    drop(answers);
                    let timeout = self.settings().transfer_timeout;
                    return self
                        .request_export(&peer, ExportImage { sha256 }, timeout)
                        .await
                        .map(Some);
                }
                Ok(Export::Cached) => holders.push(peer),
                Ok(Export::Impossible) => {}
                // The registry may have the image, so an unresponsive peer must not fail the start.
                Err(error) => tracing::info!(%sha256, %error, "image lookup on a peer failed"),
            }
        }
        Ok(self.fetch_cached(holders, sha256, cached_timeout).await)
    }

    pub(super) async fn request_export(
        &self,
        peer: &NodeId,
        request: impl PeerRequest<Response = ImageRecord>,
        timeout: Duration,
    ) -> Result<StoredImage, Error> {
        let response = self.0.args.peers.within(timeout).ask(peer, &request);
        let ImageRecord(image) = response.await?;
        image.map_err(|why| {
            Error::Unavailable(format!("peer {peer} cannot export the image: {why}"))
        })
    }

    pub(crate) async fn can_export(&self, sha256: Digest) -> bool {
        let Some(runtime) = self.runtime() else {
            return false;
        };
        runtime.can_export(sha256).await
    }

    /// Stores an image from this node's runtime as an unnamed cluster-wide image.
    pub(crate) async fn adopt_image(&self, sha256: Digest) -> Result<StoredImage, Error> {
        let store = &self.0.args.store;
        let key = StoredImage::key_for(None, sha256);
        let lease = self.0.manifests.lease(&format!("export-{sha256}"));
        let _creation = lease.creation.acquire().await;
        if let Some(entry) = store.get(&key).await? {
            return Ok(decode(&entry)?);
        }
        let image = self.export_image(sha256).await?;
        let absent = Some(Precondition::Absent);
        match store.put(&key, encode(&image), absent).await {
            Ok(_) => tracing::info!(%sha256, "image of this node stored for the cluster"),
            // Another node came first. These blobs stay long enough for the start that waits.
            Err(StoreError::Precondition { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(image)
    }
}
