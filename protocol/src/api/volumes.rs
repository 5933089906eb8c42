//! Volumes as the API shows them, their backups, and the operations on them. Times are milliseconds since 1970.

use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;
use utoipa::ToSchema;

use super::findings::Finding;
use crate::id::{FunctionId, Space, VolumeName};

/// The volumes of a space, or of all spaces.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct VolumeList {
    /// The volumes, sorted by space and name.
    pub volumes: Vec<VolumeView>,
}

/// A volume with its disk usage and latest backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct VolumeView {
    /// The volume's space.
    pub space: Space,
    /// The volume's name.
    pub name: VolumeName,
    /// The function that mounts the volume, or the first of those that share it.
    pub function_id: Option<FunctionId>,
    /// The other functions that mount the volume.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shared_with: Vec<FunctionId>,
    /// The other volumes that are backed up, restored and moved with this one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub grouped_with: Vec<VolumeName>,
    /// The name of the node that stores the volume's data.
    pub node: String,
    /// The state that the volume's node reports.
    pub state: VolumeState,
    /// The volume's capacity in MiB.
    pub size_mb: u32,
    /// The disk space in use, in bytes, if the node reports it.
    pub used_bytes: Option<u64>,
    /// The newest backup.
    pub last_backup: Option<VolumeBackup>,
    /// Why the last backup attempt failed. Null if it succeeded.
    pub backup_error: Option<String>,
    /// Like `served` of `GET /v1/cluster/backups`, for this volume.
    pub backups_served: u64,
    /// The operation in progress on the volume.
    pub operation: Option<VolumeOperation>,
    /// The `hearth doctor` findings about the volume.
    pub problems: Vec<Finding>,
}

/// The state of a volume, as its node reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema, IntoStaticStr)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum VolumeState {
    /// No instance has used the volume yet.
    New,
    /// The volume is mounted in a container.
    Mounted,
    /// The volume is not mounted.
    Idle,
    /// The volume's node is unavailable.
    Away,
    /// The volume's data is missing from its node.
    Missing,
}

impl VolumeState {
    /// The state as the API names it.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The complete backups of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct VolumeBackups {
    /// The backups, newest first.
    pub backups: Vec<VolumeBackup>,
}

/// A complete backup of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct VolumeBackup {
    /// The backup number, which is the same for all volumes that were backed up together.
    pub number: u64,
    /// When the snapshot was taken, in milliseconds since 1970.
    pub taken_at: u64,
    /// The archive's size before restic compresses and deduplicates it.
    pub bytes: u64,
    /// How long writes were paused, in milliseconds.
    pub pause_ms: u64,
    /// Whether the backup was requested for this volume alone. Such backups do not cause scheduled ones to be pruned.
    pub is_manual: bool,
    /// The location of the restic repository.
    pub repository: String,
    /// The restic snapshot ID.
    pub snapshot: String,
    /// The result of checking the repository.
    #[serde(default)]
    pub integrity: BackupIntegrity,
}

/// What `restic check` has found out about a backup.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, IntoStaticStr,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum BackupIntegrity {
    /// The check after this backup passed.
    Verified,
    /// The backup's repository is damaged, so a restore may fail.
    Suspect,
    /// The check after this backup did not finish.
    #[default]
    #[serde(other)]
    Unchecked,
}

impl BackupIntegrity {
    /// The value as the API names it.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// A request to restore a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct VolumeRestore {
    /// The number of the backup. Defaults to the newest.
    pub backup: Option<u64>,
    /// Restores into a new volume with this name, and leaves the original unchanged.
    pub new_name: Option<VolumeName>,
    /// The node to restore to. Defaults to the volume's node, or else the node with the most free disk space. Admins
    /// only.
    pub node: Option<String>,
    /// The name of the volume's node, as confirmation that its machine is off. That node is removed from the cluster.
    /// Admins only.
    pub node_is_off: Option<String>,
    /// A copy of the backups to read instead of the scheduled destination: an absolute directory on the nodes, or
    /// `s3://BUCKET/PREFIX`. It may be read-only. Admins only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// Confirms that the restore may replace unshared volumes of other functions, which a shared volume ties to this one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replace_others: bool,
}

/// A request to move a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct VolumeMove {
    /// The name of the destination node. Defaults to the other node with the most free disk space that can run the volume's functions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// A backup, restore, move or deletion. The operation continues if its client disconnects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct VolumeOperation {
    /// The operation's ID.
    pub id: String,
    /// The current step.
    pub step: String,
    /// The bytes that this step has copied.
    pub done_bytes: u64,
    /// The approximate number of bytes that this step will copy; 0 if it copies nothing.
    pub total_bytes: u64,
    /// Whether the operation has finished.
    pub has_ended: bool,
    /// Why the operation failed.
    pub error: Option<String>,
    /// Human-readable notes on what the operation has done.
    pub notes: Vec<String>,
    /// The backup that was taken or restored.
    pub backup: Option<VolumeBackup>,
}

/// The recovery key, which opens all backups.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct VolumePassword {
    /// The key. It is also the password of all restic repositories.
    pub password: String,
}

impl std::fmt::Debug for VolumePassword {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("VolumePassword").finish_non_exhaustive()
    }
}
