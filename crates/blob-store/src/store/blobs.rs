//! Stores image configurations and layers as files, keyed by owner and digest. Unlike archives, blobs are always
//! streamed.

use std::fs::File;
use std::io::{self, Read, Write};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use protocol::image::{Blob, owner};
use protocol::package::Digest;
use protocol::{NodeId, Space};
use sha2::{Digest as _, Sha256};
use support::Disk;
use tokio::io::AsyncReadExt;

use super::peers::{Item, PIECE_BYTES_MAX};
use super::{Packages, Shared};
use crate::Error;
use crate::directory::{Scratch, entry_name};

const BUFFER_BYTES: usize = 256 << 10;

/// A blob's size limit in bytes, and the setting that imposes it.
#[derive(Debug, Clone, Copy)]
pub(super) enum SizeLimit {
    Unlimited,
    /// What is left of `packages.space_max`.
    Quota(u64),
    /// `docker.image_disk_max`.
    Image(u64),
}

impl SizeLimit {
    fn check(self, size: u64) -> Result<(), Error> {
        match self {
            Self::Quota(max) if size > max => Err(Error::Invalid(format!(
                "the blob has more than the {max} bytes that are left of packages.space_max: delete old images and versions"
            ))),
            Self::Image(max) if size > max => Err(Error::Invalid(format!(
                "the blob has more than {max} bytes (docker.image_disk_max)"
            ))),
            _ => Ok(()),
        }
    }
}

/// Writes a blob, which is removed unless it is finished. All functions but [`BlobWriter::blob`] block.
#[derive(Debug)]
pub(super) struct BlobWriter {
    pub(super) file: File,
    scratch: Scratch,
    hasher: Sha256,
    size: u64,
    limit: SizeLimit,
    reserve_bytes: Option<u64>,
}

impl BlobWriter {
    pub(super) fn new(shared: &Shared, limit: SizeLimit) -> Result<Self, Error> {
        let scratch = shared.blobs.scratch()?;
        Ok(Self {
            file: File::create_new(&scratch.path)?,
            scratch,
            hasher: Sha256::new(),
            size: 0,
            limit,
            reserve_bytes: shared.args.disk_reserve_bytes,
        })
    }

    /// The digest and size of the bytes written so far.
    pub(super) fn blob(&self) -> Blob {
        Blob {
            sha256: Digest(self.hasher.clone().finalize().into()),
            size: self.size,
        }
    }

    /// Appends all of a reader. `unreadable` classifies its errors.
    pub(super) fn copy(
        &mut self,
        mut from: impl Read,
        unreadable: fn(io::Error) -> Error,
    ) -> Result<(), Error> {
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            match from.read(&mut buffer).map_err(unreadable)? {
                0 => return Ok(()),
                len => self.append(&buffer[..len])?,
            }
        }
    }

    /// Flushes the blob to the disk, under its digest.
    pub(super) fn finish(self, shared: &Shared, space: Option<&Space>) -> Result<Blob, Error> {
        let blob = self.blob();
        self.file.sync_all()?;
        let lease = shared.blobs.lease(&blob_name(space, blob.sha256));
        support::files::rename(&self.scratch.path, &lease.path)?;
        // The first blob also creates the directory.
        support::files::sync_parent(shared.blobs.path())?;
        Ok(blob)
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.size += bytes.len() as u64;
        self.limit.check(self.size)?;
        check_reserve(Disk::of(&self.scratch.path)?, self.reserve_bytes, 0)?;
        self.hasher.update(bytes);
        Ok(self.file.write_all(bytes)?)
    }
}

impl Packages {
    /// Checks that there is disk space for two copies of an image: its blobs and the runtime's copy.
    ///
    /// # Errors
    /// Fails if less than `containers.disk_reserve` would remain free.
    pub fn check_disk_space_for_image(&self, bytes: u64) -> Result<(), Error> {
        Ok(check_reserve(
            self.0.disk()?,
            self.0.args.disk_reserve_bytes,
            bytes.saturating_mul(2),
        )?)
    }
}

pub(super) fn check_reserve(disk: Disk, reserve_bytes: Option<u64>, needed: u64) -> io::Result<()> {
    let free_min = disk.reserve_bytes(reserve_bytes).saturating_add(needed);
    // Some file systems report no size.
    if disk.size_bytes > 0 && disk.free_bytes < free_min {
        let more = if needed > 0 {
            " plus twice the image size"
        } else {
            ""
        };
        let why = format!(
            "the node has less than {} MiB free (containers.disk_reserve{more})",
            free_min >> 20
        );
        return Err(io::Error::new(io::ErrorKind::StorageFull, why));
    }
    Ok(())
}

/// Reads a peer's copy of a blob.
struct PeerReader {
    packages: Packages,
    peer: NodeId,
    space: Option<Space>,
    blob: Blob,
    offset: u64,
    hasher: Sha256,
}

impl PeerReader {
    async fn next_piece(mut self) -> io::Result<Option<(Bytes, Self)>> {
        if self.offset >= self.blob.size {
            return Ok(None);
        }
        let item = Item::Blob(self.space.as_ref(), self.blob);
        let piece = self
            .packages
            .read_piece(&self.peer, item, self.offset, PIECE_BYTES_MAX)
            .await;
        let piece = piece.map_err(|error| io::Error::other(error.to_string()))?;
        self.hasher.update(&piece[..]);
        self.offset += piece.len() as u64;
        if self.offset >= self.blob.size
            && Digest(self.hasher.clone().finalize().into()) != self.blob.sha256
        {
            let why = format!("peer {} has a damaged copy", self.peer);
            return Err(io::Error::other(why));
        }
        Ok(Some((piece, self)))
    }
}

impl Packages {
    /// Opens a blob. If this node's copy is missing or damaged, it is fetched first.
    ///
    /// # Errors
    /// When no live node has it.
    pub(super) async fn open_blob(&self, space: Option<&Space>, blob: Blob) -> Result<File, Error> {
        let lease = self.0.blobs.lease(&blob_name(space, blob.sha256));
        if let Some(file) = self.open_file(&lease, blob.sha256).await? {
            return Ok(file);
        }
        self.fetch_blob(space, blob).await?;
        Ok(tokio::fs::File::open(&lease.path).await?.into_std().await)
    }

    /// Like [`Packages::open_blob`], but checks only the size of this node's copy, and reads none of it.
    pub(super) async fn open_blob_unverified(
        &self,
        space: Option<&Space>,
        blob: Blob,
    ) -> Result<File, Error> {
        let lease = self.0.blobs.lease(&blob_name(space, blob.sha256));
        self.fetch_blob(space, blob).await?;
        let file = tokio::fs::File::open(&lease.path).await?;
        if file.metadata().await?.len() != blob.size {
            return Box::pin(self.open_blob(space, blob)).await;
        }
        Ok(file.into_std().await)
    }

    pub(super) async fn write_blob(
        &self,
        space: Option<&Space>,
        content: impl Read + Send + 'static,
    ) -> Result<Blob, Error> {
        let space = space.cloned();
        self.blocking(move |shared| {
            let mut writer = BlobWriter::new(shared, SizeLimit::Unlimited)?;
            writer.copy(content, Error::Disk)?;
            writer.finish(shared, space.as_ref())
        })
        .await
    }

    pub(super) async fn append_piece(
        &self,
        mut writer: BlobWriter,
        piece: Bytes,
    ) -> Result<BlobWriter, Error> {
        self.blocking(move |_| {
            writer.append(&piece)?;
            Ok(writer)
        })
        .await
    }

    /// Whether this node has a blob. Asking postpones its removal.
    pub(super) async fn has_blob(&self, space: Option<&Space>, blob: Blob) -> bool {
        let lease = self.0.blobs.lease(&blob_name(space, blob.sha256));
        tokio::fs::try_exists(&lease.path).await.unwrap_or(false)
    }

    /// Whether some live node has a blob.
    pub async fn is_blob_available(&self, space: Option<&Space>, blob: Blob) -> bool {
        blob.size == 0
            || self.has_blob(space, blob).await
            || self
                .probe_peers(Item::Blob(space, blob))
                .next()
                .await
                .is_some()
    }

    /// Streams a blob. Without an intact local copy, relays a peer's copy without storing it; on a digest mismatch, the
    /// stream fails before its last chunk.
    ///
    /// # Errors
    /// Fails if no live node stores the blob.
    pub async fn stream_blob(
        &self,
        space: Option<&Space>,
        blob: Blob,
    ) -> Result<BoxStream<'static, io::Result<Bytes>>, Error> {
        if blob.size == 0 {
            return Ok(stream::empty().boxed());
        }
        let lease = self.0.blobs.lease(&blob_name(space, blob.sha256));
        if let Some(file) = self.open_file(&lease, blob.sha256).await? {
            return Ok(stream_file(file));
        }
        let mut holders = self.probe_peers(Item::Blob(space, blob));
        let holder = holders.next().await;
        let reader = PeerReader {
            packages: self.clone(),
            peer: holder.ok_or_else(|| unavailable(blob, &holders.why_missing))?,
            space: space.cloned(),
            blob,
            offset: 0,
            hasher: Sha256::new(),
        };
        Ok(stream::try_unfold(reader, PeerReader::next_piece).boxed())
    }

    /// Fetches a missing blob from a peer. The timeout applies per chunk and the fetch survives cancellation, so large
    /// blobs can complete over slow links.
    pub(super) async fn fetch_blob(&self, space: Option<&Space>, blob: Blob) -> Result<(), Error> {
        let lease = self.0.blobs.lease(&blob_name(space, blob.sha256));
        let creation = Arc::clone(&lease.creation).acquire_owned().await;
        if self.has_blob(space, blob).await {
            return Ok(());
        }
        let packages = self.clone();
        let space = space.cloned();
        self.detached(Box::pin(async move {
            let _guards = (lease, creation);
            packages.download_from_peers(space.as_ref(), blob).await
        }))
        .await
    }

    async fn download_from_peers(&self, space: Option<&Space>, blob: Blob) -> Result<(), Error> {
        // Create empty blobs locally, because an empty response from a peer means "not found".
        if blob.size == 0 {
            return self.write_blob(space, io::empty()).await.map(drop);
        }
        let _permit = self.0.blob_fetches.acquire().await;
        let mut holders = self.probe_peers(Item::Blob(space, blob));
        let mut why = None;
        while let Some(peer) = holders.next().await {
            match self.download_blob(&peer, space, blob).await {
                Ok(()) => return Ok(()),
                Err(error) => why = Some(error.to_string()),
            }
        }
        Err(unavailable(blob, &why.unwrap_or(holders.why_missing)))
    }

    async fn download_blob(
        &self,
        peer: &NodeId,
        space: Option<&Space>,
        blob: Blob,
    ) -> Result<(), Error> {
        let new = self.blocking(|shared| BlobWriter::new(shared, SizeLimit::Unlimited));
        let mut writer = new.await?;
        while writer.size < blob.size {
            let item = Item::Blob(space, blob);
            let piece = self.read_piece(peer, item, writer.size, PIECE_BYTES_MAX);
            let piece = piece.await?;
            writer = self.append_piece(writer, piece).await?;
        }
        let space = space.cloned();
        self.blocking(move |shared| match writer.blob() {
            found if found == blob => writer.finish(shared, space.as_ref()).map(drop),
            found => Err(Error::Unavailable(format!(
                "a damaged copy has the digest {}",
                found.sha256
            ))),
        })
        .await
    }
}

fn unavailable(blob: Blob, why: &str) -> Error {
    Error::Unavailable(format!(
        "blob {} of an image cannot be fetched: {why}",
        blob.sha256
    ))
}

/// Reads a file in pieces.
pub fn stream_file(file: File) -> BoxStream<'static, io::Result<Bytes>> {
    let pieces = stream::try_unfold(tokio::fs::File::from(file), |mut file| async move {
        let mut piece = BytesMut::with_capacity(BUFFER_BYTES);
        let len = file.read_buf(&mut piece).await?;
        Ok::<_, io::Error>((len > 0).then_some((piece.freeze(), file)))
    });
    pieces.boxed()
}

/// The file name of a blob or an image manifest.
pub(super) fn blob_name(space: Option<&Space>, sha256: Digest) -> String {
    entry_name(owner(space), [sha256])
}
