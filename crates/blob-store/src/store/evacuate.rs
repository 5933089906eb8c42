//! Prepares for the loss of a node: copies its code to others, and finds the code that only it has.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::PathBuf;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use peer_requests::{PeerRequest, Problem};
use protocol::image::{StoredImage, format_digest};
use protocol::package::{Archive, Digest, LayerVersion};
use protocol::{Function, NodeId, PublishedVersion, Record, Space};

use super::blobs::blob_name;
use super::peers::Item;
use super::{Packages, digests_of, file_name};
use crate::directory::entry_name;
use crate::requests::{CopyArchive, CopyImage};
use crate::{ArchiveRecord, Error, ImageUse};

/// The code of one function, version or layer.
struct CodeUse {
    description: String,
    space: Space,
    archives: Vec<Archive>,
    image: Option<ImageUse>,
}

/// The stored images, by their owner and each of their digests.
struct ImageIndex {
    images: Vec<StoredImage>,
    positions: HashMap<(Option<Space>, Digest), usize>,
}

impl Packages {
    /// Replicates this node's archives, images and job blobs to `packages.copies_min` of `peers`, or to all if there are fewer.
    /// First stores any images in use that exist only in this node's runtime.
    ///
    /// # Errors
    /// Fails if one of them cannot be replicated.
    pub async fn evacuate(&self, peers: &[NodeId]) -> Result<(), Error> {
        let stored = self.index_images().await?;
        let mut unstored = BTreeSet::new();
        for used in self.read_code_uses().await? {
            if let Some(image) = used.image
                && !image.is_base
                && stored.find(&image).is_none()
            {
                unstored.insert(image.sha256);
            }
        }
        for sha256 in unstored {
            if self.can_export(sha256).await {
                self.adopt_image(sha256).await?;
            }
        }
        let present = self.blocking(|shared| Ok(shared.archives.names()?)).await?;
        for (record, _) in self
            .read_all::<ArchiveRecord>(ArchiveRecord::PREFIX)
            .await?
        {
            let space = record.space;
            let archive = record.archive;
            if !record.in_bucket && present.contains(&file_name(&space, &archive)) {
                let what = format!("archive {} of space {space}", archive.sha256);
                let request = CopyArchive { space, archive };
                self.copy_to(peers, &what, archive.sha256, &request).await?;
            }
        }
        for (image, _) in self.read_all::<StoredImage>(StoredImage::PREFIX).await? {
            if self.has_blob(image.space.as_ref(), image.config).await {
                let sha256 = image.sha256;
                let what = format!("image {}", format_digest(sha256));
                let request = CopyImage { image };
                self.copy_to(peers, &what, sha256, &request).await?;
            }
        }
        let wanted = self.settings().copies_min.min(peers.len()).max(1);
        Box::pin(self.job_blobs().replicate(peers, wanted)).await
    }

    /// Describes the functions, versions and layers whose code is neither on `peers` nor in the bucket. Local copies
    /// count only if `counts_own` is set. Unresponsive peers are treated as empty.
    ///
    /// # Errors
    /// Fails if the config store fails, or the search exceeds `packages.transfer_timeout`.
    pub async fn code_missing_from(
        &self,
        peers: &[NodeId],
        counts_own: bool,
    ) -> Result<Vec<String>, Error> {
        let timeout = self.settings().transfer_timeout;
        let search = Box::pin(self.find_missing(peers, counts_own));
        tokio::time::timeout(timeout, search).await.map_err(|_| {
            Error::Unavailable(format!(
                "the nodes did not report their stored code within {timeout:?} (packages.transfer_timeout)"
            ))
        })?
    }

    async fn find_missing(&self, peers: &[NodeId], counts_own: bool) -> Result<Vec<String>, Error> {
        let uses = self.read_code_uses().await?;
        let stored = self.index_images().await?;
        let mut in_bucket = HashSet::new();
        for (record, _) in self
            .read_all::<ArchiveRecord>(ArchiveRecord::PREFIX)
            .await?
        {
            if record.in_bucket {
                in_bucket.insert(file_name(&record.space, &record.archive));
            }
        }
        let mut known = HashMap::<PathBuf, bool>::new();
        let mut missing = Vec::new();
        for used in uses {
            let mut files = Vec::new();
            for archive in &used.archives {
                let name = file_name(&used.space, archive);
                if !in_bucket.contains(&name) {
                    let path = self.0.archives.path().join(name);
                    files.push((path, Item::Archive(&used.space, *archive)));
                }
            }
            if let Some(image) = used.image.as_ref().and_then(|image| stored.find(image)) {
                let space = image.space.as_ref();
                for blob in image.blobs().into_iter().filter(|blob| blob.size > 0) {
                    let path = self.0.blobs.path().join(blob_name(space, blob.sha256));
                    files.push((path, Item::Blob(space, blob)));
                }
            }
            let mut is_complete = true;
            for (path, item) in files {
                let is_kept = match known.get(&path).copied() {
                    Some(is_kept) => is_kept,
                    None if counts_own && tokio::fs::try_exists(&path).await? => true,
                    None => self.is_on_any(peers, item).await,
                };
                known.insert(path, is_kept);
                is_complete &= is_kept;
            }
            if !is_complete {
                missing.push(used.description);
            }
        }
        Ok(missing)
    }

    async fn is_on_any<'a>(&'a self, peers: &'a [NodeId], item: Item<'a>) -> bool {
        let mut probes = FuturesUnordered::<BoxFuture<'a, bool>>::new();
        for peer in peers {
            probes.push(Box::pin(async move {
                self.read_piece(peer, item, 0, 1).await.is_ok()
            }));
        }
        while let Some(has_it) = probes.next().await {
            if has_it {
                return true;
            }
        }
        false
    }

    /// Requests copies in the same peer order as image replication, so that existing copies are counted first.
    async fn copy_to(
        &self,
        peers: &[NodeId],
        what: &str,
        sha256: Digest,
        request: &(impl PeerRequest<Response = Problem> + Sync),
    ) -> Result<(), Error> {
        if peers.is_empty() {
            let why = format!("no other node can take {what}");
            return Err(Error::Unavailable(why));
        }
        let needed = self.settings().copies_min.min(peers.len());
        let mut peers = peers.to_vec();
        peers.sort_by_cached_key(|peer| entry_name(peer.as_str(), [sha256]));
        let mut copies = 0;
        let mut errors = Vec::new();
        for peer in &peers {
            match self.request_copy(peer, request).await {
                Ok(()) => copies += 1,
                Err(why) => errors.push(why),
            }
            if copies == needed {
                return Ok(());
            }
        }
        Err(Error::Unavailable(format!(
            "{what} reached {copies} of {needed} other nodes (packages.copies_min): {}",
            errors.join("; ")
        )))
    }

    async fn read_code_uses(&self) -> Result<Vec<CodeUse>, Error> {
        let mut uses = Vec::new();
        for (function, _) in self.read_all::<Function>(Function::PREFIX).await? {
            let description = format!("function {}/{}", function.space, function.function_id);
            uses.push(CodeUse::of(&function, description));
        }
        for (published, _) in self
            .read_all::<PublishedVersion>(PublishedVersion::PREFIX)
            .await?
        {
            let function = &published.function;
            let version = published.version;
            let description = format!(
                "version {}/{}:{version}",
                function.space, function.function_id
            );
            uses.push(CodeUse::of(function, description));
        }
        for (layer, _) in self.read_all::<LayerVersion>(LayerVersion::PREFIX).await? {
            uses.push(CodeUse {
                description: format!("layer {}/{}:{}", layer.space, layer.name, layer.version),
                space: layer.space,
                archives: vec![layer.content],
                image: None,
            });
        }
        Ok(uses)
    }

    async fn index_images(&self) -> Result<ImageIndex, Error> {
        let mut images = Vec::new();
        let mut positions = HashMap::new();
        for (image, _) in self.read_all::<StoredImage>(StoredImage::PREFIX).await? {
            for sha256 in digests_of(&image) {
                positions.insert((image.space.clone(), sha256), images.len());
            }
            images.push(image);
        }
        Ok(ImageIndex { images, positions })
    }
}

impl CodeUse {
    fn of(function: &Function, description: String) -> Self {
        let package = function.package();
        let archives: Option<Vec<Archive>> =
            package.map(|package| package.archives().copied().collect());
        Self {
            description,
            space: function.space.clone(),
            archives: archives.unwrap_or_default(),
            image: ImageUse::of(function),
        }
    }
}

impl ImageIndex {
    /// The image of the function's space, or else that of the cluster.
    fn find(&self, used: &ImageUse) -> Option<&StoredImage> {
        let own = self.positions.get(&(Some(used.space.clone()), used.sha256));
        let position = own.or_else(|| self.positions.get(&(None, used.sha256)))?;
        self.images.get(*position)
    }
}
