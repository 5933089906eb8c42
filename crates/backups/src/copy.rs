//! Copies a stream while computing or verifying its digest.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use protocol::image::Blob;
use protocol::package::Digest;
use sha2::{Digest as _, Sha256};

use crate::Error;
use crate::location::{ChunkStream, Location};

/// Which side of a copy failed.
#[derive(Debug)]
pub(crate) enum CopyError {
    /// The error kind is [`io::ErrorKind::InvalidData`] if the digest or size does not match.
    Read(io::Error),
    Write(Error),
}

struct Progress {
    hasher: Sha256,
    size: u64,
    read_error: Option<io::Error>,
}

struct Reader {
    from: ChunkStream,
    expected: Option<Blob>,
    progress: Arc<Mutex<Progress>>,
}

/// Writes a file, and returns its digest and size. Nothing is written if they differ from the expected ones.
pub(crate) async fn copy(
    from: ChunkStream,
    to: &Location,
    expected: Option<Blob>,
) -> Result<Blob, CopyError> {
    let progress = Arc::new(Mutex::new(Progress {
        hasher: Sha256::new(),
        size: 0,
        read_error: None,
    }));
    let reader = Reader {
        from,
        expected,
        progress: Arc::clone(&progress),
    };
    let written = to.write(reader.into_pieces()).await;
    let mut progress = progress.lock();
    if let Some(error) = progress.read_error.take() {
        return Err(CopyError::Read(error));
    }
    written.map_err(CopyError::Write)?;
    Ok(progress.blob())
}

/// Reads up to `size` bytes of a small file.
pub(crate) async fn read_to_end(file: &Location, size: u64) -> io::Result<Vec<u8>> {
    let mut pieces = file.read(size);
    let mut bytes = Vec::new();
    while let Some(piece) = pieces.try_next().await? {
        bytes.extend_from_slice(&piece);
    }
    Ok(bytes)
}

/// The digest and size of content in memory.
pub(crate) fn describe(bytes: &[u8]) -> Blob {
    Blob {
        sha256: Digest(Sha256::digest(bytes).into()),
        size: bytes.len() as u64,
    }
}

pub(crate) fn verify(found: Blob, expected: Blob) -> io::Result<()> {
    if found == expected {
        return Ok(());
    }
    let why = format!(
        "it has {} bytes with the SHA-256 {}, expected {} bytes with {}",
        found.size, found.sha256, expected.size, expected.sha256
    );
    Err(io::Error::new(io::ErrorKind::InvalidData, why))
}

impl Progress {
    fn blob(&self) -> Blob {
        Blob {
            sha256: Digest(self.hasher.clone().finalize().into()),
            size: self.size,
        }
    }
}

impl Reader {
    fn into_pieces(self) -> ChunkStream {
        stream::try_unfold(self, Self::next_piece).boxed()
    }

    async fn next_piece(mut self) -> io::Result<Option<(Bytes, Self)>> {
        let piece = self.from.try_next().await;
        match piece.and_then(|piece| self.record(piece)) {
            Ok(piece) => Ok(piece.map(|piece| (piece, self))),
            Err(error) => {
                let kind = error.kind();
                self.progress.lock().read_error = Some(error);
                Err(kind.into())
            }
        }
    }

    fn record(&self, piece: Option<Bytes>) -> io::Result<Option<Bytes>> {
        let mut progress = self.progress.lock();
        if let Some(piece) = &piece {
            progress.hasher.update(&piece[..]);
            progress.size += piece.len() as u64;
        } else if let Some(expected) = self.expected {
            verify(progress.blob(), expected)?;
        }
        Ok(piece)
    }
}
