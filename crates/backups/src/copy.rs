//! Copies a stream while computing or verifying its digest.

use std::io;
use std::sync::Arc;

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

#[derive(Default)]
struct Tally {
    hasher: Sha256,
    size: u64,
}

/// Writes a file, and returns its digest and size. Nothing is written if the stream fails.
pub(crate) async fn copy(from: ChunkStream, to: &Location) -> Result<Blob, CopyError> {
    let progress = Arc::new(Mutex::new((Tally::default(), None)));
    let shared = Arc::clone(&progress);
    let pieces = from.map(move |piece| {
        let (tally, read_error) = &mut *shared.lock();
        piece.inspect(|piece| tally.add(piece)).map_err(|error| {
            let kind = error.kind();
            *read_error = Some(error);
            io::Error::from(kind)
        })
    });
    let written = to.write(pieces.boxed()).await;
    let (tally, read_error) = std::mem::take(&mut *progress.lock());
    if let Some(error) = read_error {
        return Err(CopyError::Read(error));
    }
    written.map_err(CopyError::Write)?;
    Ok(tally.finish())
}

/// Makes a stream fail at its end if it has another digest or size than expected.
pub(crate) fn verified(from: ChunkStream, expected: Blob) -> ChunkStream {
    let start = (from, Tally::default());
    let pieces = stream::try_unfold(start, move |(mut from, mut tally)| async move {
        let Some(piece) = from.try_next().await? else {
            return verify(tally.finish(), expected).map(|()| None);
        };
        tally.add(&piece);
        Ok(Some((piece, (from, tally))))
    });
    pieces.boxed()
}

/// Reads a small file into memory.
pub(crate) async fn read_to_end(mut pieces: ChunkStream) -> io::Result<Vec<u8>> {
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

fn verify(found: Blob, expected: Blob) -> io::Result<()> {
    if found == expected {
        return Ok(());
    }
    let why = format!(
        "it has {} bytes with the SHA-256 {}, expected {} bytes with {}",
        found.size, found.sha256, expected.size, expected.sha256
    );
    Err(io::Error::new(io::ErrorKind::InvalidData, why))
}

impl Tally {
    fn add(&mut self, piece: &[u8]) {
        self.hasher.update(piece);
        self.size += piece.len() as u64;
    }

    fn finish(self) -> Blob {
        Blob {
            sha256: Digest(self.hasher.finalize().into()),
            size: self.size,
        }
    }
}
