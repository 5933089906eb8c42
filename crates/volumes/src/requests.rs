//! The requests that nodes send each other about volumes. `handler.rs` handles them.

use std::collections::BTreeMap;

use bytes::Bytes;
use peer_requests::{Body, Raw};
use protocol::api::{VolumeBackup, VolumeOperation, VolumeRestore};
use protocol::{DiskId, NodeId, Space, Volume, VolumeName};
use providers::DiskStatus;
use serde::{Deserialize, Serialize};

use crate::Error;

peer_requests::requests! {
    ReportVolumes -> Outcome<NodeReport>;
    StartOperation { space: Space, name: VolumeName, task: Task } -> Outcome<VolumeOperation>;
    FindOperation { space: Space, id: String } -> Outcome<Option<VolumeOperation>>;
    ListBackups { space: Space, name: VolumeName, from: Option<String> } -> Outcome<Vec<VolumeBackup>>;
    /// Asks whether the node could restore this snapshot.
    FindBackup { space: Space, name: VolumeName, snapshot: String } -> Outcome<bool>;
    FindPassword { fingerprint: String } -> Outcome<Option<String>>;
    /// Makes the node save a copy of the cluster's password.
    FetchPassword -> Outcome<()>;
    /// Pulls the images of the functions that will mount this volume.
    FetchImage { volume: Volume, operation: String } -> Outcome<()>;
    /// Creates a disk from the archive that the operation's node serves.
    ImportDisk { label: Volume, operation: String } -> Outcome<()>;
    /// Reads the next chunk of an archive, which is empty at the end.
    ReadChunk { disk: DiskId, offset: u64 } -> Outcome<Raw>;
    ReconcileDisks -> Outcome<()>;
}

/// A `+` and the result, or a `-` and the error.
#[derive(Debug)]
pub struct Outcome<T>(pub Result<T, Error>);

impl<T: Body> Body for Outcome<T> {
    fn encode(&self) -> Bytes {
        let (sign, content) = match &self.0 {
            Ok(result) => (b"+", result.encode()),
            Err(error) => (b"-", error.encode()),
        };
        [&sign[..], &content[..]].concat().into()
    }

    fn decode(bytes: Bytes) -> Result<Self, String> {
        match bytes.first() {
            Some(b'+') => Ok(Self(Ok(T::decode(bytes.slice(1..))?))),
            Some(b'-') => Ok(Self(Err(Error::decode(bytes.slice(1..))?))),
            _ => Err("expected + or - as the first byte".to_owned()),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Task {
    Backup,
    Move {
        node: String,
    },
    Restore {
        wanted: VolumeRestore,
        is_admin: bool,
    },
}

/// A node's disks, free space and pending operations.
#[derive(Debug, Serialize, Deserialize)]
pub struct NodeReport {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) available_bytes: Result<u64, Error>,
    /// The available disk space when the node last had no operation, whose temporary copies would reduce it.
    #[serde(default)]
    pub(crate) idle_available_bytes: Option<u64>,
    pub(crate) disks: Vec<DiskStatus>,
    pub(crate) operations: Vec<(Space, VolumeName, VolumeOperation)>,
    /// Whether the node supports [`FetchImage`].
    #[serde(default)]
    pub(crate) fetches_images: bool,
    /// Whether the node can import a disk that is copied while its function runs.
    #[serde(default)]
    pub(crate) imports_live_copies: bool,
}
