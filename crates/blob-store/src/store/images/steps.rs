//! The cache of build steps. An entry retains the blobs of its layers, but does not replicate them: if one is lost, the
//! step runs again.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::time::Duration;

use bytes::Bytes;
use config::settings::BuildsSettings;
use futures_util::stream::{self, StreamExt};
use protocol::Space;
use protocol::build::{BuiltStep, StepRequest};
use protocol::image::{Blob, ImageDirectory, StoredImage, format_digest};
use protocol::package::Digest;
use protocol::time::duration_ms;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use store::{Precondition, Revision, unless_conflict};
use support::clock::{now_ms, retention_ms};

use super::encode;
use crate::record::decode;
use crate::{Error, Packages, stream_file};

/// The limit per space. It bounds the records that every node reads in a sweep.
const STEPS_MAX: usize = 200;
/// The cache may use this fraction of `packages.space_max`, so that it cannot block deploys.
const QUOTA_DIVISOR: u64 = 4;
/// Keeps an entry small, and its directories within one line of the response.
const DIRECTORIES_BYTES_MAX: usize = 32 << 10;
/// An entry that is used more often than this is not written again each time.
const RENEW_AFTER: Duration = Duration::from_mins(10);

type DirectoryChains = BTreeMap<String, Vec<ImageDirectory>>;

/// The cache entry of one step.
#[derive(Debug, Clone, Copy)]
pub struct StepEntry<'a> {
    pub packages: &'a Packages,
    pub settings: &'a BuildsSettings,
    pub space: &'a Space,
    /// The result of [`StepRequest::cache_key`].
    pub key: Digest,
    pub request: &'a StepRequest,
}

/// The stored form of an entry.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CachedStep {
    pub(super) space: Space,
    key: Digest,
    /// The layers that the command saw.
    parent: Vec<Blob>,
    layer: Blob,
    /// Stored because reading them from the layers takes longer the larger the image is.
    directories: DirectoryChains,
    expires_at_ms: u64,
}

impl CachedStep {
    const PREFIX: &'static str = "build-steps/";

    fn key_for(space: &Space, key: Digest) -> String {
        format!("{}{space}/{key}", Self::PREFIX)
    }

    fn store_key(&self) -> String {
        Self::key_for(&self.space, self.key)
    }

    pub(super) fn blobs(&self) -> Vec<Blob> {
        [&self.parent[..], &[self.layer]].concat()
    }
}

impl StepEntry<'_> {
    /// Returns the cached result and postpones its expiry. Returns `None` if there is none, or no live node has its layer.
    ///
    /// # Errors
    /// When the config store fails, or directories that are not cached cannot be read.
    pub async fn read(self) -> Result<Option<BuiltStep>, Error> {
        let store = &self.packages.0.args.store;
        let key = CachedStep::key_for(self.space, self.key);
        let Some(entry) = store.get(&key).await? else {
            return Ok(None);
        };
        let Ok(mut step) = decode::<CachedStep>(&entry) else {
            return Ok(None);
        };
        let available = self
            .packages
            .is_blob_available(Some(self.space), step.layer);
        if step.expires_at_ms <= now_ms() || !available.await {
            return Ok(None);
        }
        let paths = &self.request.directories;
        let lacks_path = !paths.iter().all(|path| step.directories.contains_key(path));
        if lacks_path {
            step.directories = self.read_directories(step.layer).await?;
        }
        let expires_at_ms = self.expires_at_ms();
        let renew_after = RENEW_AFTER.min(self.settings.keep_cache / 2);
        if lacks_path || expires_at_ms.saturating_sub(step.expires_at_ms) > duration_ms(renew_after)
        {
            step.expires_at_ms = expires_at_ms;
            // A build without the cache may have replaced the result meanwhile.
            let unchanged = Some(Precondition::At(entry.revision));
            unless_conflict(store.put(&key, encode(&step), unchanged).await)?;
        }
        step.directories.retain(|path, _| paths.contains(path));
        Ok(Some(BuiltStep {
            layer: step.layer.sha256,
            is_cached: true,
            directories: step.directories,
        }))
    }

    /// Returns the image in which the step runs, after fetching its layers.
    ///
    /// # Errors
    /// When the space lacks a layer, or is full.
    pub async fn parent(self) -> Result<StoredImage, Error> {
        let sha256 = self.upload_configuration(None).await?;
        Box::pin(self.packages.assemble_image(Some(self.space), sha256)).await
    }

    /// Stores the layer that the step made on top of `parent`, and replaces the cached result.
    ///
    /// # Errors
    /// When the space is full, or the disk or the config store fails.
    pub async fn write(
        self,
        parent: Vec<Blob>,
        layer: Blob,
        content: File,
    ) -> Result<BuiltStep, Error> {
        let packages = self.packages;
        let upload = packages.upload_blob(Some(self.space), layer.sha256, stream_file(content));
        Box::pin(upload).await?;
        let step = CachedStep {
            space: self.space.clone(),
            key: self.key,
            parent,
            layer,
            directories: self.read_directories(layer).await?,
            expires_at_ms: self.expires_at_ms(),
        };
        let key = step.store_key();
        packages.0.args.store.put(&key, encode(&step), None).await?;
        self.evict().await?;
        Ok(BuiltStep {
            layer: layer.sha256,
            is_cached: false,
            directories: step.directories,
        })
    }

    fn expires_at_ms(self) -> u64 {
        now_ms().saturating_add(duration_ms(self.settings.keep_cache))
    }

    /// Uploads a minimal configuration for the request's layers and `top`, and returns its digest.
    async fn upload_configuration(self, top: Option<Blob>) -> Result<Digest, Error> {
        let layers = self.request.layers.iter().copied();
        let layers = layers.chain(top.map(|blob| blob.sha256));
        let diff_ids: Vec<String> = layers.map(format_digest).collect();
        let json: Bytes = encode(&serde_json::json!({
            "architecture": self.request.architecture,
            "os": "linux",
            "config": {},
            "rootfs": {"type": "layers", "diff_ids": diff_ids},
        }));
        let sha256 = Digest(Sha256::digest(&json).into());
        let body = stream::iter([Ok(json)]).boxed();
        Box::pin(self.packages.upload_blob(Some(self.space), sha256, body)).await?;
        Ok(sha256)
    }

    async fn read_directories(self, layer: Blob) -> Result<DirectoryChains, Error> {
        let paths = self.request.directories.clone();
        if paths.is_empty() {
            return Ok(DirectoryChains::new());
        }
        let sha256 = self.upload_configuration(Some(layer)).await?;
        let (_, directories) =
            Box::pin(self.packages.inspect_image(self.space, sha256, paths, None)).await?;
        let bytes = encode(&directories).len();
        if bytes > DIRECTORIES_BYTES_MAX {
            return Err(Error::Invalid(format!(
                "the description of directories has {bytes} bytes, expected at most {DIRECTORIES_BYTES_MAX}: use fewer or shorter paths"
            )));
        }
        Ok(directories)
    }

    /// Deletes the space's least recently used entries beyond the limits, but never this one.
    async fn evict(self) -> Result<(), Error> {
        let packages = self.packages;
        let share = packages.settings().space_max.as_u64() / QUOTA_DIVISOR;
        let mut bytes_left = self.settings.cache_max.as_u64().min(share);
        let images = packages.images(Some(self.space)).await?;
        let blobs = images.iter().flat_map(StoredImage::blobs);
        let mut retained: HashSet<Digest> = blobs.map(|blob| blob.sha256).collect();
        let mut steps = packages.cached_steps(Some(self.space)).await?;
        steps.sort_by_key(|(step, _)| (step.key != self.key, Reverse(step.expires_at_ms)));
        for (index, (step, revision)) in steps.into_iter().enumerate() {
            let mut added = step.blobs();
            added.retain(|blob| !retained.contains(&blob.sha256));
            let bytes: u64 = added.iter().map(|blob| blob.size).sum();
            if step.key == self.key || (index < STEPS_MAX && bytes <= bytes_left) {
                bytes_left = bytes_left.saturating_sub(bytes);
                retained.extend(added.iter().map(|blob| blob.sha256));
            } else {
                packages
                    .delete_unchanged(&step.store_key(), revision)
                    .await?;
            }
        }
        Ok(())
    }
}

impl Packages {
    /// Deletes the cached steps of a space, so that a new space of the same name does not get them.
    ///
    /// # Errors
    /// When the config store fails.
    pub async fn delete_cached_steps(&self, space: &Space) -> Result<(), Error> {
        for (step, _) in self.cached_steps(Some(space)).await? {
            self.0.args.store.delete(&step.store_key(), None).await?;
        }
        Ok(())
    }

    /// The entries of one space or of all. A damaged entry counts as absent.
    pub(super) async fn cached_steps(
        &self,
        space: Option<&Space>,
    ) -> Result<Vec<(CachedStep, Revision)>, Error> {
        let below = space.map(|space| format!("{space}/")).unwrap_or_default();
        let prefix = format!("{}{below}", CachedStep::PREFIX);
        let entries = self.0.args.store.list(&prefix).await?.entries;
        let steps = entries
            .iter()
            .filter_map(|entry| Some((decode(entry).ok()?, entry.revision)));
        Ok(steps.collect())
    }

    pub(super) async fn expire_steps(&self, steps: &[(CachedStep, Revision)]) -> Result<(), Error> {
        for (step, revision) in steps {
            if step.expires_at_ms <= retention_ms() {
                self.delete_unchanged(&step.store_key(), *revision).await?;
            }
        }
        Ok(())
    }
}
