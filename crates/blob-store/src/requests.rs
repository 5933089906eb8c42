//! The requests that the blob stores of nodes send each other. `store/peers.rs` handles them.

use bytes::Bytes;
use peer_requests::{Body, Problem, Raw};
use protocol::image::{Blob, StoredImage};
use protocol::package::{Archive, Digest};
use protocol::{ExecutionId, Space};

use crate::JobBlob;

peer_requests::requests! {
    /// Reads a piece of an archive, which is empty if the peer has no copy.
    ReadArchive { space: Space, archive: Archive, offset: u64, len: u64 } -> Raw;
    /// Like [`ReadArchive`].
    ReadBlob { space: Option<Space>, blob: Blob, offset: u64, len: u64 } -> Raw;
    /// The peer responds once it has a copy on disk.
    CopyArchive { space: Space, archive: Archive } -> Problem;
    /// Like [`CopyArchive`], for all blobs of an image.
    CopyImage { image: StoredImage } -> Problem;
    /// Reads the record of an image that this space may use from the peer's disk.
    ReadManifest { space: Space, sha256: Digest } -> ImageRecord;
    CanExportImage { sha256: Digest, architecture: String } -> Export;
    /// Stores an image of the peer's runtime for the cluster.
    ExportImage { sha256: Digest } -> ImageRecord;
    /// Like [`ExportImage`], but the cluster does not store the image. It is for a peer that reported [`Export::Cached`].
    ExportCachedImage { sha256: Digest } -> ImageRecord;
    /// Like [`ReadArchive`].
    ReadJobBlob { id: ExecutionId, offset: u64, len: u64 } -> Raw;
    /// Like [`CopyArchive`].
    CopyJobBlob(JobBlob) -> Problem;
    /// Asks which of these job blobs the peer has.
    FindJobBlobs(Vec<ExecutionId>) -> Vec<ExecutionId>;
}

/// An image's record as JSON, or why there is none as plain text.
#[derive(Debug)]
pub struct ImageRecord(pub Result<StoredImage, String>);

impl Body for ImageRecord {
    fn encode(&self) -> Bytes {
        self.0
            .as_ref()
            .map_or_else(|why| why.clone().into(), Body::encode)
    }

    fn decode(bytes: Bytes) -> Result<Self, String> {
        let image = serde_json::from_slice(&bytes);
        Ok(Self(
            image.map_err(|_| String::from_utf8_lossy(&bytes).into_owned()),
        ))
    }
}

/// How a peer can provide an image of its runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Export {
    /// The image exists only in runtimes, and the peer can store it for the cluster.
    Stored,
    /// The peer has pulled the image for this architecture.
    Cached,
    Impossible,
}

impl Body for Export {
    fn encode(&self) -> Bytes {
        Bytes::from(match self {
            Self::Stored => "true",
            Self::Cached => "cached",
            Self::Impossible => "",
        })
    }

    fn decode(bytes: Bytes) -> Result<Self, String> {
        Ok(match &bytes[..] {
            b"true" => Self::Stored,
            b"cached" => Self::Cached,
            _ => Self::Impossible,
        })
    }
}
