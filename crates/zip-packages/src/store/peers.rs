//! Copies archives between nodes. The node that needs one reads it in pieces.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use protocol::package::Archive;
use protocol::{NodeId, Space};
use serde::{Deserialize, Serialize};

use super::{Packages, file_name};
use crate::Error;

const PIECE_BYTES_MAX: u64 = 2 << 20;
const PIECE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Serialize, Deserialize)]
enum Query {
    /// The answer is a piece of the peer's copy; empty if it has none.
    ReadArchive {
        space: Space,
        archive: Archive,
        offset: u64,
        len: u64,
    },
    /// The answer is empty once the peer has a copy on disk, or else the text of its error.
    CopyArchive { space: Space, archive: Archive },
}

impl Packages {
    /// Answers the query of a peer; `None` if it is not about archives.
    pub async fn answer(&self, query: &[u8]) -> Option<Bytes> {
        Some(match serde_json::from_slice(query).ok()? {
            Query::ReadArchive {
                space,
                archive,
                offset,
                len,
            } => {
                let piece = self.blocking(move |shared| {
                    let mut file =
                        File::open(shared.archives.path().join(file_name(&space, &archive)))?;
                    file.seek(SeekFrom::Start(offset))?;
                    let mut piece = Vec::new();
                    file.take(len.min(PIECE_BYTES_MAX))
                        .read_to_end(&mut piece)?;
                    Ok(piece)
                });
                piece.await.unwrap_or_default().into()
            }
            Query::CopyArchive { space, archive } => {
                let packages = self.clone();
                let copied = self.detached(async move { packages.open(&space, archive).await });
                copied
                    .await
                    .map_or_else(|error| error.to_string().into(), |_| Bytes::new())
            }
        })
    }

    /// Asks all live peers to copy an archive from this node, and waits until enough of them have.
    pub(super) async fn replicate(&self, space: &Space, archive: Archive) -> Result<(), Error> {
        let peers = self.0.args.peers.live();
        let needed = self.settings().copies_min.min(peers.len() + 1);
        let query = Query::CopyArchive {
            space: space.clone(),
            archive,
        };
        let timeout = self.settings().transfer_timeout;
        let mut answers: FuturesUnordered<_> = peers
            .iter()
            .map(|peer| self.ask(peer, &query, timeout))
            .collect();
        let (mut copies, mut errors) = (1, Vec::new());
        while copies < needed {
            match answers.next().await {
                Some(Ok(answer)) if answer.is_empty() => copies += 1,
                Some(Ok(answer)) => errors.push(String::from_utf8_lossy(&answer).into_owned()),
                Some(Err(error)) => errors.push(error.to_string()),
                None => {
                    return Err(Error::Unavailable(format!(
                        "the archive reached {copies} of {needed} nodes (packages.copies_min): {}",
                        errors.join("; ")
                    )));
                }
            }
        }
        Ok(())
    }

    /// Tries the peers that have a copy, in the order in which they answer.
    pub(super) async fn fetch_from_peers(
        &self,
        space: &Space,
        archive: Archive,
    ) -> Result<Bytes, Error> {
        let probe = |peer: NodeId| async move {
            let first_byte = self.read_piece(&peer, space, archive, 0, 1).await;
            first_byte.map(|_| peer)
        };
        let mut probes: FuturesUnordered<_> =
            self.0.args.peers.live().into_iter().map(probe).collect();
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
            let piece = self.read_piece(peer, space, archive, bytes.len() as u64, PIECE_BYTES_MAX);
            bytes.extend_from_slice(&piece.await?);
        }
        self.verify(bytes.into(), archive).await
    }

    async fn read_piece(
        &self,
        peer: &NodeId,
        space: &Space,
        archive: Archive,
        offset: u64,
        len: u64,
    ) -> Result<Bytes, Error> {
        let query = Query::ReadArchive {
            space: space.clone(),
            archive,
            offset,
            len,
        };
        match self.ask(peer, &query, PIECE_TIMEOUT).await? {
            piece if piece.is_empty() => Err(Error::Unavailable(format!(
                "peer {peer} has no complete copy"
            ))),
            piece => Ok(piece),
        }
    }

    async fn ask(&self, peer: &NodeId, query: &Query, timeout: Duration) -> Result<Bytes, Error> {
        let query = serde_json::to_vec(query).expect("a query has string keys only");
        self.0.args.peers.ask(peer, query.into(), timeout).await
    }
}
