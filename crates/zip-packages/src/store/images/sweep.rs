//! Keeps enough copies of each image, and removes unused images and blobs. Every node sweeps by itself.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::Duration;

use config::Revision;
use config::store::{Error as StoreError, Precondition};
use protocol::image::{ImageName, StoredImage};
use protocol::package::Digest;
use protocol::{Function, NodeId, PublishedVersion, Record};
use tokio::time::Instant;

use super::send::Upload;
use crate::store::blobs::blob_name;
use crate::unused::UnusedSince;
use crate::{Error, ImageUse, Packages};

/// How long a live peer's copy counts without asking it again, and the pause between two exports of an image.
const RECHECK_INTERVAL: Duration = Duration::from_secs(600);

/// What a node remembers between two sweeps.
#[derive(Debug, Default)]
pub(crate) struct ImageSweep {
    /// By the key of an image: the peers that confirmed their copy, and when.
    copies: HashMap<String, (Vec<NodeId>, Instant)>,
    /// When the runtime was last asked to export an image.
    exports: HashMap<Digest, Instant>,
    unused_uploads: UnusedSince,
    unused_images: UnusedSince,
}

impl Packages {
    /// Removes nothing unless it has read all records. After that, one image's failure does not hold up the others.
    pub(crate) async fn sweep_images(&self, state: &mut ImageSweep) -> Result<(), Error> {
        let uploads = self.read_all::<Upload>(Upload::PREFIX).await?;
        // Read before their names and uses, so one that is not seen has moved the revision.
        let images = self.read_all::<StoredImage>(StoredImage::PREFIX).await?;
        let (mut blobs, mut manifests) = (HashSet::new(), HashSet::new());
        for (image, _) in &images {
            let space = image.space.as_ref();
            manifests.insert(blob_name(space, image.sha256));
            for blob in image.blobs() {
                blobs.insert(blob_name(space, blob.sha256));
            }
        }
        for (upload, _) in &uploads {
            blobs.insert(blob_name(upload.space.as_ref(), upload.blob.sha256));
        }
        let uses = self.runtime().map(|runtime| runtime.uses());
        let uses = uses.unwrap_or_default();
        let store = &*self.0.args.store;
        store.history().verify(store).await?;
        let mut outcome = Ok(());
        if self.keeps_all_for().is_none() {
            let keep = self.settings().keep_unused;
            let removal = self.blocking(move |shared| {
                let manifests = shared.manifests.remove_unused(&manifests, keep);
                let blobs = shared.blobs.remove_unused(&blobs, keep);
                Ok(manifests.and(blobs)?)
            });
            outcome = removal.await;
            outcome = outcome.and(self.expire_uploads(uploads, state).await);
            outcome = outcome.and(self.remove_unused_images(&images, &uses, state).await);
        }
        state
            .copies
            .retain(|_, (_, at)| at.elapsed() < RECHECK_INTERVAL);
        state
            .exports
            .retain(|_, at| at.elapsed() < RECHECK_INTERVAL);
        // Only a node that has the configuration takes care of an image.
        let present = self.blocking(|shared| Ok(shared.blobs.names()?)).await?;
        for (image, _) in &images {
            if present.contains(&blob_name(image.space.as_ref(), image.config.sha256)) {
                outcome = outcome.and(self.restore_copies(image, state).await);
            }
        }
        let keys: HashSet<String> = images.iter().map(|(image, _)| image.key()).collect();
        outcome = outcome.and(self.adopt_images(&keys, uses, state).await);
        outcome
    }

    async fn restore_copies(
        &self,
        image: &StoredImage,
        state: &mut ImageSweep,
    ) -> Result<(), Error> {
        let (live, key) = (self.0.args.peers.live(), image.key());
        let needed = self.settings().copies_min.min(live.len() + 1);
        let has_enough = state.copies.get(&key).is_some_and(|(holders, _)| {
            holders.iter().filter(|peer| live.contains(peer)).count() + 1 >= needed
        });
        if !has_enough {
            let holders = self.replicate_image(image).await?;
            state.copies.insert(key, (holders, Instant::now()));
        }
        Ok(())
    }

    /// Stores the images that functions use and only runtimes have: built there, or imported by an earlier version.
    async fn adopt_images(
        &self,
        stored_keys: &HashSet<String>,
        uses: BTreeSet<ImageUse>,
        state: &mut ImageSweep,
    ) -> Result<(), Error> {
        let mut outcome = Ok(());
        if self.0.args.peers.live().is_empty() {
            return outcome;
        }
        for used in uses {
            let sha256 = used.sha256;
            let is_stored = stored_keys.contains(&StoredImage::key_for(None, sha256))
                || stored_keys.contains(&StoredImage::key_for(Some(&used.space), sha256));
            // A base image is large, and has a registry. It is stored when a peer asks for it.
            let is_due = !is_stored && !used.is_base && !state.exports.contains_key(&sha256);
            if is_due && self.can_export(sha256).await {
                state.exports.insert(sha256, Instant::now());
                outcome = outcome.and(self.adopt_image(sha256).await.map(drop));
            }
        }
        outcome
    }

    async fn expire_uploads(
        &self,
        uploads: Vec<(Upload, Revision)>,
        state: &mut ImageSweep,
    ) -> Result<(), Error> {
        let mut unused = HashMap::new();
        for (upload, revision) in uploads {
            let key = upload.key();
            unused.insert(format!("{key}@{}", revision.0), (key, revision));
        }
        let keep = self.settings().keep_unused;
        let expired = state.unused_uploads.update(unused.keys().cloned(), keep);
        for name in expired {
            let (key, revision) = &unused[&name];
            self.delete_unchanged(key, *revision).await?;
        }
        Ok(())
    }

    /// Returns false if the record was written again, or another node came first.
    async fn delete_unchanged(&self, key: &str, revision: Revision) -> Result<bool, Error> {
        let unchanged = Some(Precondition::At(revision));
        match self.0.args.store.delete(key, unchanged).await {
            Ok(_) => Ok(true),
            Err(StoreError::Precondition { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Removes the images that no name has kept and nothing has used for `packages.keep_unused`.
    async fn remove_unused_images(
        &self,
        images: &[(StoredImage, Revision)],
        known_uses: &BTreeSet<ImageUse>,
        state: &mut ImageSweep,
    ) -> Result<(), Error> {
        let mut names = Vec::new();
        if !images.is_empty() {
            names = self.read_all::<ImageName>(ImageName::PREFIX).await?;
        }
        let mut kept = used_keys(known_uses);
        for (name, _) in &names {
            if name.keep {
                kept.insert(StoredImage::key_for(name.space.as_ref(), name.sha256));
            }
        }
        let mut unused = HashMap::new();
        for (image, revision) in images {
            let key = image.key();
            if !kept.contains(&key) {
                unused.insert(format!("{key}@{}", revision.0), (image, *revision));
            }
        }
        let keep = self.settings().keep_unused;
        let expired = state.unused_images.update(unused.keys().cloned(), keep);
        if expired.is_empty() {
            return Ok(());
        }
        // What the node knows may be behind, so the store decides.
        let used = used_keys(&self.read_image_uses().await?);
        let store = &*self.0.args.store;
        store.history().verify(store).await?;
        for entry in expired {
            let (image, revision) = unused[&entry];
            let key = image.key();
            if used.contains(&key)
                || self.keeps_all_for().is_some()
                || !self.delete_unchanged(&key, revision).await?
            {
                continue;
            }
            for (name, revision) in &names {
                if name.sha256 == image.sha256 && name.space == image.space {
                    self.delete_unchanged(&name.key(), *revision).await?;
                }
            }
            tracing::info!(key, "unused image removed");
        }
        Ok(())
    }

    async fn read_image_uses(&self) -> Result<BTreeSet<ImageUse>, Error> {
        // Functions before versions: publishing passes an image that way without writing its record.
        let functions = self.read_all::<Function>(Function::PREFIX).await?;
        let versions = self
            .read_all::<PublishedVersion>(PublishedVersion::PREFIX)
            .await?;
        let functions = functions.iter().map(|(function, _)| function);
        let all = functions.chain(versions.iter().map(|(version, _)| &version.function));
        Ok(all.filter_map(ImageUse::of).collect())
    }
}

/// The keys of the images that these uses may need.
fn used_keys(uses: &BTreeSet<ImageUse>) -> HashSet<String> {
    let keys = uses.iter().flat_map(|used| {
        [Some(&used.space), None].map(|space| StoredImage::key_for(space, used.sha256))
    });
    keys.collect()
}
