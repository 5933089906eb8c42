//! Copies archives and blobs between nodes. The node that needs one reads it in pieces.

use std::env::consts::ARCH;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use protocol::image::{Blob, StoredImage};
use protocol::package::{Archive, Digest};
use protocol::{NodeId, Space};
use serde::{Deserialize, Serialize};

use super::blobs::blob_name;
use super::images::encode;
use super::{Packages, file_name};
use crate::Error;

pub(super) const PIECE_BYTES_MAX: u64 = 2 << 20;
const PIECE_TIMEOUT: Duration = Duration::from_secs(15);
/// See [`Query::CanExportImage`].
pub(super) const CACHED: &str = "cached";

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Query {
    /// Responds with a chunk of the archive, or an empty body if the peer has no copy.
    ReadArchive {
        space: Space,
        archive: Archive,
        offset: u64,
        len: u64,
    },
    /// Responds with an empty body once the copy is on disk, or with an error message.
    CopyArchive { space: Space, archive: Archive },
    /// Like `ReadArchive`.
    ReadBlob {
        space: Option<Space>,
        blob: Blob,
        offset: u64,
        len: u64,
    },
    /// Like `CopyArchive`, for all blobs of an image.
    CopyImage { image: StoredImage },
    /// Responds with the image's record, or an empty body if the peer has none for this space.
    ReadManifest { space: Space, sha256: Digest },
    /// Responds with `true` if the image exists only in runtimes and the peer can export it, with [`CACHED`] if the
    /// peer's runtime has it for this architecture, and otherwise with an empty body.
    CanExportImage {
        sha256: Digest,
        architecture: String,
    },
    /// Responds with the exported image's record, or with an error message.
    ExportImage { sha256: Digest },
    /// Like `ExportImage`, but the cluster does not store the image. Only for a peer that answered [`CACHED`].
    ExportCachedImage { sha256: Digest },
}

/// A file that peers may have.
#[derive(Debug, Clone, Copy)]
pub(super) enum Item<'a> {
    Archive(&'a Space, Archive),
    Blob(Option<&'a Space>, Blob),
}

impl Packages {
    /// Handles a peer's query. Returns `None` if it is not about archives or images.
    pub async fn answer(&self, query: &[u8]) -> Option<Bytes> {
        let query: Query = serde_json::from_slice(query).ok()?;
        let packages = self.clone();
        Some(match query {
            Query::ReadArchive {
                space,
                archive,
                offset,
                len,
            } => {
                let path = self.0.archives.path().join(file_name(&space, &archive));
                self.read_own_piece(path, offset, len).await
            }
            Query::CopyArchive { space, archive } => {
                let copied = self.detached(async move { packages.open(&space, archive).await });
                copied
                    .await
                    .map_or_else(|error| error.to_string().into(), |_| Bytes::new())
            }
            Query::ReadBlob {
                space,
                blob,
                offset,
                len,
            } => {
                let name = blob_name(space.as_ref(), blob.sha256);
                self.read_own_piece(self.0.blobs.path().join(name), offset, len)
                    .await
            }
            Query::CopyImage { image } => {
                let copy = Box::pin(async move { packages.copy_image(&image).await });
                self.detached(copy)
                    .await
                    .map_or_else(|error| error.to_string().into(), |()| Bytes::new())
            }
            Query::ReadManifest { space, sha256 } => {
                let image = self.find_manifest(&space, sha256).await;
                image.map(|image| encode(&image)).unwrap_or_default()
            }
            Query::CanExportImage {
                sha256,
                architecture,
            } => {
                if self.can_export(sha256).await {
                    Bytes::from_static(b"true")
                } else if architecture == ARCH && self.is_cached(sha256) {
                    Bytes::from_static(CACHED.as_bytes())
                } else {
                    Bytes::new()
                }
            }
            Query::ExportImage { sha256 } => {
                let export = Box::pin(async move { packages.adopt_image(sha256).await });
                self.detached(export)
                    .await
                    .map_or_else(|error| error.to_string().into(), |image| encode(&image))
            }
            Query::ExportCachedImage { sha256 } => {
                let export = Box::pin(async move { packages.export_cached(sha256).await });
                self.detached(export)
                    .await
                    .map_or_else(|error| error.to_string().into(), |image| encode(&image))
            }
        })
    }

    async fn read_own_piece(&self, path: PathBuf, offset: u64, len: u64) -> Bytes {
        let piece = self.blocking(move |_| {
            let mut file = File::open(path)?;
            file.seek(SeekFrom::Start(offset))?;
            let mut piece = Vec::new();
            file.take(len.min(PIECE_BYTES_MAX))
                .read_to_end(&mut piece)?;
            Ok(piece)
        });
        piece.await.unwrap_or_default().into()
    }

    /// Asks all live peers to copy an archive from this node, and waits until enough of them have.
    pub(super) async fn replicate(&self, space: &Space, archive: Archive) -> Result<(), Error> {
        let query = Query::CopyArchive {
            space: space.clone(),
            archive,
        };
        let peers = self.0.args.peers.live();
        let copies = self.request_copies("the archive", &query, peers, usize::MAX);
        copies.await.map(drop)
    }

    /// Requests copies from `peers` in order until `packages.copies_min` nodes, including this one, hold a copy. At
    /// most `copies_max` peers make one. Returns the peers that confirmed.
    pub(super) async fn request_copies(
        &self,
        what: &str,
        query: &Query,
        peers: Vec<NodeId>,
        copies_max: usize,
    ) -> Result<Vec<NodeId>, Error> {
        let needed = self.settings().copies_min.min(peers.len() + 1);
        let timeout = self.settings().transfer_timeout;
        let mut waiting = peers.into_iter();
        let mut answers = FuturesUnordered::<BoxFuture<'_, (Result<Bytes, Error>, NodeId)>>::new();
        let mut holders = Vec::new();
        let mut errors = Vec::new();
        while holders.len() + 1 < needed {
            while holders.len() + answers.len() < copies_max {
                let Some(peer) = waiting.next() else { break };
                answers.push(Box::pin(async move {
                    let answer = self.ask(&peer, query, timeout).await;
                    (answer, peer)
                }));
            }
            match answers.next().await {
                Some((Ok(answer), peer)) if answer.is_empty() => holders.push(peer),
                Some((Ok(answer), _)) => errors.push(String::from_utf8_lossy(&answer).into_owned()),
                Some((Err(error), _)) => errors.push(error.to_string()),
                None => {
                    return Err(Error::Unavailable(format!(
                        "{what} reached {} of {needed} nodes (packages.copies_min): {}",
                        holders.len() + 1,
                        errors.join("; ")
                    )));
                }
            }
        }
        Ok(holders)
    }

    /// Asks all live peers for the first byte of a file. Each result is a peer that has it, or an error.
    pub(super) fn probe_peers<'a>(
        &'a self,
        item: Item<'a>,
    ) -> FuturesUnordered<BoxFuture<'a, Result<NodeId, Error>>> {
        let probes = FuturesUnordered::<BoxFuture<'a, Result<NodeId, Error>>>::new();
        for peer in self.0.args.peers.live() {
            probes.push(Box::pin(async move {
                let first_byte = self.read_piece(&peer, item, 0, 1).await;
                first_byte.map(|_| peer)
            }));
        }
        probes
    }

    /// Tries the peers that have a copy, fastest responder first.
    pub(super) async fn fetch_from_peers(
        &self,
        space: &Space,
        archive: Archive,
    ) -> Result<Bytes, Error> {
        let mut probes = self.probe_peers(Item::Archive(space, archive));
        let mut last_error = Error::Unavailable("no live peer has it".to_owned());
        while let Some(probed) = probes.next().await {
            let Ok(peer) = probed else { continue };
            match self.fetch_from(&peer, space, archive).await {
                Ok(bytes) => return Ok(bytes),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    async fn fetch_from(
        &self,
        peer: &NodeId,
        space: &Space,
        archive: Archive,
    ) -> Result<Bytes, Error> {
        let mut bytes = Vec::new();
        while (bytes.len() as u64) < archive.size {
            let item = Item::Archive(space, archive);
            let piece = self.read_piece(peer, item, bytes.len() as u64, PIECE_BYTES_MAX);
            bytes.extend_from_slice(&piece.await?);
        }
        self.verify(bytes.into(), archive).await
    }

    pub(super) async fn read_piece(
        &self,
        peer: &NodeId,
        item: Item<'_>,
        offset: u64,
        len: u64,
    ) -> Result<Bytes, Error> {
        let query = match item {
            Item::Archive(space, archive) => Query::ReadArchive {
                space: space.clone(),
                archive,
                offset,
                len,
            },
            Item::Blob(space, blob) => Query::ReadBlob {
                space: space.cloned(),
                blob,
                offset,
                len,
            },
        };
        match self.ask(peer, &query, PIECE_TIMEOUT).await? {
            piece if piece.is_empty() => Err(Error::Unavailable(format!(
                "peer {peer} has no complete copy"
            ))),
            piece => Ok(piece),
        }
    }

    pub(super) async fn ask(
        &self,
        peer: &NodeId,
        query: &Query,
        timeout: Duration,
    ) -> Result<Bytes, Error> {
        let query = serde_json::to_vec(query).expect("a query has string keys only");
        self.0.args.peers.ask(peer, query.into(), timeout).await
    }
}
