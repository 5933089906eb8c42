//! Finds an archive on this node's disk, at a peer or in the bucket, and verifies it. Needs no config store.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Seek};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use protocol::Space;
use protocol::package::{Archive, Digest};

use super::peers::Item;
use super::{Packages, file_name, stream_file};
use crate::Error;
use crate::archive::digest;
use crate::directory::Lease;

/// The chunk size for streaming a fetched archive.
const PIECE_BYTES: usize = 1 << 20;

impl Packages {
    /// Opens an archive. If this node's copy is missing or damaged, it is fetched first.
    ///
    /// # Errors
    /// When no live node has it, nor the bucket.
    pub async fn open(&self, space: &Space, archive: Archive) -> Result<File, Error> {
        let lease = self.0.archives.lease(&file_name(space, &archive));
        self.within_timeout(Box::pin(async {
            let _creation = lease.creation.acquire().await;
            if let Some(file) = self.open_file(&lease, archive.sha256).await? {
                return Ok(file);
            }
            let _permit = self.0.fetches.acquire().await;
            self.write_file(&lease, self.fetch(space, archive).await?)
                .await?;
            Ok(tokio::fs::File::open(&lease.path).await?.into_std().await)
        }))
        .await
    }

    /// Streams an archive. Without a local copy, fetches it into memory without storing it.
    pub(super) async fn stream_archive(
        &self,
        space: &Space,
        archive: Archive,
    ) -> Result<BoxStream<'static, io::Result<Bytes>>, Error> {
        let lease = self.0.archives.lease(&file_name(space, &archive));
        self.within_timeout(Box::pin(async {
            let creation = lease.creation.acquire().await;
            if let Some(file) = self.open_file(&lease, archive.sha256).await? {
                return Ok(stream_file(file));
            }
            drop(creation);
            let _permit = self.0.fetches.acquire().await;
            let bytes = self.fetch(space, archive).await?;
            let pieces: Vec<io::Result<Bytes>> = bytes
                .chunks(PIECE_BYTES)
                .map(|piece| Ok(bytes.slice_ref(piece)))
                .collect();
            Ok(stream::iter(pieces).boxed())
        }))
        .await
    }

    /// Writes an archive, and flushes it to the disk.
    pub(super) async fn write_file(&self, lease: &Arc<Lease>, bytes: Bytes) -> Result<(), Error> {
        let lease = Arc::clone(lease);
        self.blocking(move |shared| Ok(shared.archives.write(&lease, &bytes)?))
            .await
    }

    pub(super) async fn verify(&self, bytes: Bytes, sha256: Digest) -> Result<Bytes, Error> {
        self.blocking(move |_| match digest(&bytes[..])? {
            found if found == sha256 => Ok(bytes),
            found => Err(Error::Unavailable(format!(
                "a damaged copy has the digest {found}"
            ))),
        })
        .await
    }

    /// Opens a file and verifies its digest. Deletes the file on a mismatch.
    pub(super) async fn open_file(
        &self,
        lease: &Lease,
        sha256: Digest,
    ) -> Result<Option<File>, Error> {
        let path = lease.path.clone();
        self.blocking(move |_| {
            let mut file = match File::open(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
                file => file?,
            };
            if digest(&file)? != sha256 {
                tracing::warn!(path = %path.display(), "damaged archive removed");
                fs::remove_file(path)?;
                return Ok(None);
            }
            file.rewind()?;
            Ok(Some(file))
        })
        .await
    }

    /// Tries both sources, since the settings may have changed after the upload.
    async fn fetch(&self, space: &Space, archive: Archive) -> Result<Bytes, Error> {
        let bucket_first = self.belongs_in_bucket(archive.size);
        let mut errors = Vec::new();
        for from_bucket in [bucket_first, !bucket_first] {
            let fetched = if from_bucket {
                self.fetch_from_bucket(space, archive).await
            } else {
                self.fetch_from_peers(Item::Archive(space, archive)).await
            };
            match fetched {
                Ok(bytes) => return Ok(bytes),
                Err(error) => errors.push(error.to_string()),
            }
        }
        Err(Error::Unavailable(format!(
            "archive {} cannot be fetched: {}",
            archive.sha256,
            errors.join("; ")
        )))
    }

    async fn fetch_from_bucket(&self, space: &Space, archive: Archive) -> Result<Bytes, Error> {
        let (bucket, key) = self.object(space, &archive)?;
        let bytes = self
            .0
            .args
            .objects
            .get(None, bucket, &key, None, archive.size)
            .await?;
        self.verify(bytes, archive.sha256).await
    }
}
