//! Keeps enough copies of each image, and removes unused images and blobs. Every node sweeps by itself.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use protocol::image::{ImageName, StoredImage};
use protocol::package::Digest;
use protocol::{Function, NodeId, PublishedVersion, Record, Space};
use store::{Precondition, Revision, unless_conflict};
use tokio::time::Instant;

use super::digests_of;
use super::send::Upload;
use crate::store::blobs::blob_name;
use crate::store::sweep::READS_PER_KEEP;
use crate::unused::UnusedSince;
use crate::{Error, ImageUse, Packages};

/// How long a peer's confirmed copy is trusted, and the delay between attempts to export an image.
const RECHECK_INTERVAL: Duration = Duration::from_mins(10);

/// What a node remembers between two sweeps.
#[derive(Debug, Default)]
pub(crate) struct ImageSweep {
    /// By the key of an image: the peers that confirmed their copy, and when.
    copies: HashMap<String, (Vec<NodeId>, Instant)>,
    /// When the runtime was last asked to export an image.
    exports: HashMap<Digest, Instant>,
    unused_uploads: UnusedSince,
    unused_images: UnusedSince,
    /// The inputs of the last pass over the records, and when it began; `None` if it failed.
    last_pass: Option<(Inputs, Instant)>,
    /// The images that functions used in that pass, and that had no record.
    unstored: BTreeSet<Digest>,
}

/// A cheap summary that detects changes without reading any records.
#[derive(Debug, PartialEq)]
struct Inputs {
    image_count: usize,
    upload_count: usize,
    peers: BTreeSet<NodeId>,
    uses: Arc<BTreeSet<ImageUse>>,
}

impl Packages {
    /// Sweeps images, skipping the records for a while if the inputs are unchanged. Skipping can only delay a removal
    /// or a replica check.
    pub(crate) async fn sweep_images(&self, state: &mut ImageSweep) -> Result<(), Error> {
        let store = &self.0.args.store;
        let uses = self.runtime().map(|runtime| runtime.uses());
        let inputs = Inputs {
            image_count: store.count(StoredImage::PREFIX).await?,
            upload_count: store.count(Upload::PREFIX).await?,
            peers: self.0.args.peers.live().into_iter().collect(),
            uses: uses.unwrap_or_default(),
        };
        let age_max = RECHECK_INTERVAL.min(self.settings().keep_unused / READS_PER_KEEP);
        let last_pass = state.last_pass.as_ref();
        let mut outcome = Ok(());
        if last_pass.is_none_or(|(last, at)| *last != inputs || at.elapsed() >= age_max) {
            let began = Instant::now();
            outcome = self.sweep_records(&inputs.uses, state).await;
            state.last_pass = outcome.is_ok().then_some((inputs, began));
        }
        outcome.and(self.adopt_images(state).await)
    }

    /// Stores the images that functions use and only this node's runtime has, without waiting for a sweep.
    ///
    /// # Errors
    /// When the config store or an export fails. The other images are stored.
    pub async fn adopt_used_images(&self) -> Result<(), Error> {
        let uses = self.runtime().map(|runtime| runtime.uses());
        let images = self.read_all::<StoredImage>(StoredImage::PREFIX).await?;
        let unstored = unstored_digests(&images, &uses.unwrap_or_default());
        let mut outcome = Ok(());
        for sha256 in unstored {
            if self.can_export(sha256).await {
                outcome = outcome.and(self.adopt_image(sha256).await.map(drop));
            }
        }
        outcome
    }

    /// Removes nothing unless it has read all records. After that, one image's failure does not hold up the others.
    async fn sweep_records(
        &self,
        uses: &BTreeSet<ImageUse>,
        state: &mut ImageSweep,
    ) -> Result<(), Error> {
        state.unstored.clear();
        let uploads = self.read_all::<Upload>(Upload::PREFIX).await?;
        let steps = self.cached_steps(None).await?;
        // Read images before their names and uses. Any use that this pass misses has then bumped the revision.
        let images = self.read_all::<StoredImage>(StoredImage::PREFIX).await?;
        let mut blobs = HashSet::new();
        let mut manifests = HashSet::new();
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
        for (step, _) in &steps {
            for blob in step.blobs() {
                blobs.insert(blob_name(Some(&step.space), blob.sha256));
            }
        }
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
            outcome = outcome.and(self.expire_steps(&steps).await);
            outcome = outcome.and(self.remove_unused_images(&images, uses, state).await);
        }
        state
            .copies
            .retain(|_, (_, at)| at.elapsed() < RECHECK_INTERVAL);
        // Only nodes that store an image's configuration replicate it.
        let present = self.blocking(|shared| Ok(shared.blobs.names()?)).await?;
        for (image, _) in &images {
            if present.contains(&blob_name(image.space.as_ref(), image.config.sha256)) {
                outcome = outcome.and(self.restore_copies(image, state).await);
            }
        }
        state.unstored = unstored_digests(&images, uses);
        outcome
    }

    async fn restore_copies(
        &self,
        image: &StoredImage,
        state: &mut ImageSweep,
    ) -> Result<(), Error> {
        let live = self.0.args.peers.live();
        let key = image.key();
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

    /// Stores images in use that exist only in runtimes, because they were built there or imported by an earlier
    /// version.
    async fn adopt_images(&self, state: &mut ImageSweep) -> Result<(), Error> {
        let mut outcome = Ok(());
        // With etcd, even a single node stores these images, because backups need them.
        if self.0.args.peers.live().is_empty() && self.0.args.store.etcd().is_none() {
            return outcome;
        }
        state
            .exports
            .retain(|_, at| at.elapsed() < RECHECK_INTERVAL);
        for &sha256 in &state.unstored {
            if !state.exports.contains_key(&sha256) && self.can_export(sha256).await {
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

    /// Returns false if the record has since been rewritten or deleted.
    pub(super) async fn delete_unchanged(
        &self,
        key: &str,
        revision: Revision,
    ) -> Result<bool, Error> {
        let unchanged = Some(Precondition::At(revision));
        Ok(unless_conflict(self.0.args.store.delete(key, unchanged).await)?.is_some())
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
        let used = used_keys(known_uses);
        let mut kept = HashSet::new();
        for (name, _) in &names {
            if name.keep {
                kept.insert(StoredImage::key_for(name.space.as_ref(), name.sha256));
            }
        }
        let mut unused = HashMap::new();
        for (image, revision) in images {
            let key = image.key();
            if !kept.contains(&key) && !is_used(image, &used) {
                unused.insert(format!("{key}@{}", revision.0), (image, *revision));
            }
        }
        let keep = self.settings().keep_unused;
        let expired = state.unused_images.update(unused.keys().cloned(), keep);
        if expired.is_empty() {
            return Ok(());
        }
        // This node's view may be stale, so confirm against the store.
        let uses = self.read_image_uses().await?;
        let used = used_keys(&uses);
        let store = &*self.0.args.store;
        store.history().verify(store).await?;
        for entry in expired {
            let (image, revision) = unused[&entry];
            let key = image.key();
            if is_used(image, &used)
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
        // Read functions before versions. Publishing hands an image from a function to a version without bumping its
        // record.
        let functions = self.read_all::<Function>(Function::PREFIX).await?;
        let versions = self
            .read_all::<PublishedVersion>(PublishedVersion::PREFIX)
            .await?;
        let functions = functions.iter().map(|(function, _)| function);
        let all = functions.chain(versions.iter().map(|(version, _)| &version.function));
        Ok(all.filter_map(ImageUse::of).collect())
    }
}

/// The owner of an image, and a digest of it.
type UseKey<'a> = (Option<&'a Space>, Digest);

/// The images that a use may need: that of its space, and that of the cluster.
fn keys_of_use(used: &ImageUse) -> [UseKey<'_>; 2] {
    [(Some(&used.space), used.sha256), (None, used.sha256)]
}

fn keys_of_image(image: &StoredImage) -> impl Iterator<Item = UseKey<'_>> {
    digests_of(image).map(move |sha256| (image.space.as_ref(), sha256))
}

fn used_keys(uses: &BTreeSet<ImageUse>) -> HashSet<UseKey<'_>> {
    uses.iter().flat_map(keys_of_use).collect()
}

fn is_used(image: &StoredImage, used: &HashSet<UseKey<'_>>) -> bool {
    keys_of_image(image).any(|key| used.contains(&key))
}

/// The images in use that have no record. Omits base images, which are large, come from a registry, and are stored only
/// at a peer's request.
fn unstored_digests(
    images: &[(StoredImage, Revision)],
    uses: &BTreeSet<ImageUse>,
) -> BTreeSet<Digest> {
    let mut stored = HashSet::new();
    for (image, _) in images {
        stored.extend(keys_of_image(image));
    }
    let mut unstored = BTreeSet::new();
    for used in uses {
        if !used.is_base && !keys_of_use(used).iter().any(|key| stored.contains(key)) {
            unstored.insert(used.sha256);
        }
    }
    unstored
}
