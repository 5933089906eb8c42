//! Copies archives and blobs between nodes. The node that needs one reads it in pieces.

use std::env::consts::ARCH;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use peer_requests::{Handlers, PeerRequest, Problem, Raw};
use protocol::image::{Blob, StoredImage};
use protocol::package::{Archive, Digest};
use protocol::{NodeId, Space};

use super::blobs::blob_name;
use super::{Packages, file_name};
use crate::requests::{
    CanExportImage, CopyArchive, CopyImage, CopyJobBlob, Export, ExportCachedImage, ExportImage,
    FindJobBlobs, ImageRecord, ReadArchive, ReadBlob, ReadJobBlob, ReadManifest,
};
use crate::{Error, JobBlob};

pub(super) const PIECE_BYTES_MAX: u64 = 2 << 20;

/// A file that peers may have.
#[derive(Debug, Clone, Copy)]
pub(super) enum Item<'a> {
    Archive(&'a Space, Archive),
    Blob(Option<&'a Space>, Blob),
    JobBlob(&'a JobBlob),
}

impl Item<'_> {
    fn digest_and_size(self) -> (Digest, u64) {
        match self {
            Self::Archive(_, archive) => (archive.sha256, archive.size),
            Self::Blob(_, blob) => (blob.sha256, blob.size),
            Self::JobBlob(blob) => (blob.sha256, blob.size),
        }
    }
}

/// The peers that have a file, fastest responder first.
pub(super) struct Holders {
    probes: FuturesUnordered<Probe>,
    /// Explains that there is no holder, or that a peer which did not respond may be one.
    pub(super) why_missing: String,
}

type Probe = BoxFuture<'static, Result<Option<NodeId>, peer_requests::Error>>;

impl Holders {
    pub(super) async fn next(&mut self) -> Option<NodeId> {
        loop {
            match self.probes.next().await? {
                Ok(Some(peer)) => return Some(peer),
                Ok(None) => {}
                Err(error) => {
                    self.why_missing = format!("no peer that responded has it, and {error}");
                }
            }
        }
    }
}

impl Packages {
    /// Lets the blob store respond to peers. Copies of code and exports continue if the peer stops waiting.
    pub fn add_handlers(&self, handlers: &Handlers) {
        handlers
            .of(&self.0)
            .on(|shared, request: ReadArchive| async move {
                let path = shared
                    .archives
                    .path()
                    .join(file_name(&request.space, &request.archive));
                Self(shared)
                    .read_own_piece(path, request.offset, request.len)
                    .await
            })
            .on(|shared, request: ReadBlob| async move {
                let path = shared
                    .blobs
                    .path()
                    .join(blob_name(request.space.as_ref(), request.blob.sha256));
                Self(shared)
                    .read_own_piece(path, request.offset, request.len)
                    .await
            })
            .on(|shared, ReadJobBlob { id, offset, len }| async move {
                let path = shared.jobs.path(id);
                Self(shared).read_own_piece(path, offset, len).await
            })
            .on(|shared, CopyJobBlob(blob)| async move {
                problem(Self(shared).job_blobs().copy(&blob).await)
            })
            .try_on(|shared, FindJobBlobs(ids)| async move {
                let found = Self(shared).job_blobs().find(ids).await;
                found.map_err(|error| error.to_string())
            })
            .on(|shared, CopyArchive { space, archive }| async move {
                let this = Self(Arc::clone(&shared));
                let copy = Box::pin(async move { this.open(&space, archive).await });
                problem(Self(shared).detached(copy).await)
            })
            .on(|shared, CopyImage { image }| async move {
                let this = Self(Arc::clone(&shared));
                let copy = Box::pin(async move { this.copy_image(&image).await });
                problem(Self(shared).detached(copy).await)
            })
            .on(|shared, ReadManifest { space, sha256 }| async move {
                let image = Self(shared).find_manifest(&space, sha256).await;
                ImageRecord(image.ok_or_else(String::new))
            })
            .on(|shared, request: CanExportImage| async move {
                Self(shared).possible_export(request).await
            })
            .on(|shared, ExportImage { sha256 }| async move {
                let this = Self(Arc::clone(&shared));
                let export = Box::pin(async move { this.adopt_image(sha256).await });
                record(Self(shared).detached(export).await)
            })
            .on(|shared, ExportCachedImage { sha256 }| async move {
                let this = Self(Arc::clone(&shared));
                let export = Box::pin(async move { this.export_cached(sha256).await });
                record(Self(shared).detached(export).await)
            });
    }

    async fn possible_export(&self, request: CanExportImage) -> Export {
        if self.can_export(request.sha256).await {
            Export::Stored
        } else if request.architecture == ARCH && self.is_cached(request.sha256) {
            Export::Cached
        } else {
            Export::Impossible
        }
    }

    async fn read_own_piece(&self, path: PathBuf, offset: u64, len: u64) -> Raw {
        let piece = self.blocking(move |_| {
            let mut file = File::open(path)?;
            file.seek(SeekFrom::Start(offset))?;
            let mut piece = Vec::new();
            file.take(len.min(PIECE_BYTES_MAX))
                .read_to_end(&mut piece)?;
            Ok(piece)
        });
        Raw(piece.await.unwrap_or_default().into())
    }

    /// Asks all live peers to copy an archive from this node, and waits until enough of them have.
    pub(super) async fn replicate(&self, space: &Space, archive: Archive) -> Result<(), Error> {
        let request = CopyArchive {
            space: space.clone(),
            archive,
        };
        let peers = self.0.args.peers.live();
        let copies = self.request_copies("the archive", &request, peers, usize::MAX);
        copies.await.map(drop)
    }

    /// Requests copies from `peers` in order until `packages.copies_min` nodes, including this one, hold a copy. At
    /// most `copies_max` peers make one. Returns the peers that confirmed.
    pub(super) async fn request_copies(
        &self,
        what: &str,
        request: &(impl PeerRequest<Response = Problem> + Sync),
        peers: Vec<NodeId>,
        copies_max: usize,
    ) -> Result<Vec<NodeId>, Error> {
        let needed = self.settings().copies_min.min(peers.len() + 1);
        let mut waiting = peers.into_iter();
        let mut answers = FuturesUnordered::<BoxFuture<'_, (Result<(), String>, NodeId)>>::new();
        let mut holders = Vec::new();
        let mut errors = Vec::new();
        while holders.len() + 1 < needed {
            while holders.len() + answers.len() < copies_max {
                let Some(peer) = waiting.next() else { break };
                let copy = self.request_copy(&peer, request);
                answers.push(Box::pin(async move { (copy.await, peer) }));
            }
            match answers.next().await {
                Some((Ok(()), peer)) => holders.push(peer),
                Some((Err(why), _)) => errors.push(why),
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

    /// Asks a peer to make a copy, and returns why it has not.
    pub(super) fn request_copy(
        &self,
        peer: &NodeId,
        request: &impl PeerRequest<Response = Problem>,
    ) -> BoxFuture<'static, Result<(), String>> {
        let peers = self.0.args.peers.within(self.settings().transfer_timeout);
        let response = peers.ask(peer, request);
        Box::pin(async move {
            let Problem(problem) = response.await.map_err(|error| error.to_string())?;
            problem.map_or(Ok(()), Err)
        })
    }

    /// Asks all live peers whether they have a file.
    pub(super) fn probe_peers(&self, item: Item<'_>) -> Holders {
        let probes = FuturesUnordered::<Probe>::new();
        for peer in self.0.args.peers.live() {
            let first_byte = self.request_piece(&peer, item, 0, 1);
            probes.push(Box::pin(async move {
                let Raw(first_byte) = first_byte.await?;
                Ok((!first_byte.is_empty()).then_some(peer))
            }));
        }
        Holders {
            probes,
            why_missing: "no live peer has it".to_owned(),
        }
    }

    /// Tries the peers that have a copy, fastest responder first.
    pub(super) async fn fetch_from_peers(&self, item: Item<'_>) -> Result<Bytes, Error> {
        let mut holders = self.probe_peers(item);
        let mut last_error = None;
        while let Some(peer) = holders.next().await {
            match self.fetch_from(&peer, item).await {
                Ok(bytes) => return Ok(bytes),
                Err(error) => last_error = Some(error),
            }
        }
        Err(last_error.unwrap_or(Error::Unavailable(holders.why_missing)))
    }

    async fn fetch_from(&self, peer: &NodeId, item: Item<'_>) -> Result<Bytes, Error> {
        let (sha256, size) = item.digest_and_size();
        let mut bytes = Vec::new();
        while (bytes.len() as u64) < size {
            let piece = self.read_piece(peer, item, bytes.len() as u64, PIECE_BYTES_MAX);
            bytes.extend_from_slice(&piece.await?);
        }
        self.verify(bytes.into(), sha256).await
    }

    pub(super) async fn read_piece(
        &self,
        peer: &NodeId,
        item: Item<'_>,
        offset: u64,
        len: u64,
    ) -> Result<Bytes, Error> {
        let Raw(piece) = self.request_piece(peer, item, offset, len).await?;
        if piece.is_empty() {
            return Err(Error::Unavailable(format!(
                "peer {peer} has no complete copy"
            )));
        }
        Ok(piece)
    }

    fn request_piece(
        &self,
        peer: &NodeId,
        item: Item<'_>,
        offset: u64,
        len: u64,
    ) -> BoxFuture<'static, Result<Raw, peer_requests::Error>> {
        let peers = &self.0.args.peers;
        match item {
            Item::Archive(space, archive) => {
                let space = space.clone();
                peers.ask(
                    peer,
                    &ReadArchive {
                        space,
                        archive,
                        offset,
                        len,
                    },
                )
            }
            Item::JobBlob(blob) => {
                let id = blob.id;
                peers.ask(peer, &ReadJobBlob { id, offset, len })
            }
            Item::Blob(space, blob) => {
                let space = space.cloned();
                peers.ask(
                    peer,
                    &ReadBlob {
                        space,
                        blob,
                        offset,
                        len,
                    },
                )
            }
        }
    }
}

fn problem<T>(result: Result<T, Error>) -> Problem {
    Problem(result.err().map(|error| error.to_string()))
}

fn record(result: Result<StoredImage, Error>) -> ImageRecord {
    ImageRecord(result.map_err(|error| error.to_string()))
}
