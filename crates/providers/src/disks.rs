//! The data of volumes on one node. A *disk* is one copy of the data of one volume.

use std::time::Duration;
use std::{fmt, io};

use boxed_async::boxed_async;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use protocol::{DiskId, Function, FunctionId, Volume};
use serde::{Deserialize, Serialize};

use crate::Error;

/// A tar archive of a disk: relative paths in a stable order, and owners as containers see them. An incomplete one ends in an error.
pub type DiskArchive = BoxStream<'static, io::Result<Bytes>>;

/// A disk to mount in a container. The start waits until the only containers on the disk are those of the other
/// functions that the record names. It fails if the disk is missing or its record has a later generation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeMount {
    /// Identifies the disk, and the size to apply before the start.
    pub volume: Volume,
    /// The mount point in the container.
    pub path: String,
}

/// A disk of this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskStatus {
    /// The record with which it was last created, imported, relabelled or mounted.
    pub volume: Volume,
    /// The disk space used by the volume's files.
    pub used_bytes: u64,
    /// Whether a container is using the disk.
    pub is_in_use: bool,
    /// The functions whose containers are using the disk.
    #[serde(default)]
    pub users: Vec<FunctionId>,
    /// `None` unless the disk has a file system of its own.
    #[serde(default)]
    pub inodes: Option<InodeUsage>,
    /// What has happened to the disk since its container started.
    #[serde(default)]
    pub damage: Option<DiskDamage>,
}

/// A problem of a disk that its container may not notice, or survives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DiskDamage {
    /// The file that holds the disk was deleted or replaced. The data disappears when the container stops.
    ImageDeleted,
    /// The file system rejects writes.
    ReadOnly,
}

/// The inodes of a disk's file system. Each file and directory needs one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct InodeUsage {
    pub used: u64,
    pub total: u64,
}

/// A point-in-time snapshot of disks. Dropping it frees its disk space.
pub struct DiskSnapshot {
    /// One archive per disk, in the requested order.
    pub archives: Vec<DiskArchive>,
    /// How long writes were paused.
    pub pause: Duration,
}

/// Manages a node's disks, independently of the cluster's store. A complete disk is removed only on request.
#[boxed_async]
pub trait Disks: Send + Sync + fmt::Debug + 'static {
    /// Creates a disk, copying content and owner from the mount path in the function's image. Succeeds if the disk
    /// already exists.
    ///
    /// # Errors
    /// Fails if the node or the disk runs out of space, or the image is missing. No disk is left behind.
    async fn create(&self, mount: &VolumeMount, function: &Function) -> Result<(), Error>;

    /// Creates a disk from an archive and syncs it.
    ///
    /// # Errors
    /// Fails if the disk exists, the archive is invalid or incomplete, or disk space runs out. No new disk is left
    /// behind.
    async fn import(&self, volume: &Volume, archive: DiskArchive) -> Result<(), Error>;

    /// Takes a point-in-time snapshot of some disks, and pauses all containers that are using them.
    ///
    /// # Errors
    /// Fails if a disk is missing, or the node lacks the disk space for a copy.
    async fn snapshot(&self, disks: &[DiskId]) -> Result<DiskSnapshot, Error>;

    /// Returns a number that stays the same only while the disk's files are unchanged, without reading or pausing them.
    /// Returns `None` if this node cannot tell, for example just after a write. Only numbers from the same run of the node
    /// are comparable, because a crash of the machine can keep a write and lose its timestamp.
    async fn fingerprint(&self, _disk: &DiskId) -> Option<u64> {
        None
    }

    /// Copies a disk while containers write to it. Returns a stream for [`Self::import`], or `None` if this node cannot
    /// detect changes, or lacks the disk space for that.
    ///
    /// Once its reader has caught up, the stream awaits `stopped`, which must stop all writers, and then ends with the
    /// remaining changes. After an empty piece, the reader must process all that it has before it reads on.
    ///
    /// # Errors
    /// Fails if the disk is missing.
    async fn copy_live(
        &self,
        _disk: &DiskId,
        _stopped: BoxFuture<'static, io::Result<()>>,
    ) -> Result<Option<DiskArchive>, Error> {
        Ok(None)
    }

    /// Whether [`Self::import`] accepts the stream of [`Self::copy_live`].
    fn imports_live_copies(&self) -> bool {
        false
    }

    /// Replaces the record that is kept with the disk `volume.disk`, also while a container has it.
    ///
    /// # Errors
    /// When the disk is missing.
    async fn relabel(&self, volume: &Volume) -> Result<(), Error>;

    /// Deletes a disk and its data. Succeeds if it is missing.
    ///
    /// # Errors
    /// When a container has it.
    async fn delete(&self, disk: &DiskId) -> Result<(), Error>;

    /// Lists the complete disks, except those whose data was deleted by another program. Usage may be cached and a few seconds old.
    ///
    /// # Errors
    /// Fails if the disks cannot be read.
    async fn list(&self) -> Result<Vec<DiskStatus>, Error>;

    /// Returns the maximum size of a new disk, assuming that all existing disks fill up. Callers decide how much of it
    /// to leave free for backups and restores.
    ///
    /// # Errors
    /// Fails if this node does not support volumes, and names the missing requirement.
    async fn available_bytes(&self) -> Result<u64, Error>;
}

impl fmt::Debug for DiskSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskSnapshot")
            .field("pause", &self.pause)
            .finish_non_exhaustive()
    }
}
