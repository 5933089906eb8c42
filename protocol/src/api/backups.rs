//! The schedule and status of a cluster's backups.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The body of `PUT /v1/cluster/backups/schedule`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupSchedule {
    /// An absolute directory on the nodes, or `s3://BUCKET/PREFIX`.
    pub destination: String,
    /// The interval between backups in milliseconds, from 1 minute to 365 days. Defaults to 6 hours.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every_ms: Option<u64>,
    /// The number of backups to keep, from 1 to 1,000. Defaults to 7.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep: Option<u32>,
    /// Also keeps the last backup of this many days (UTC), from 0 to 1,000. Defaults to the current number, or 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_daily: Option<u32>,
    /// Also keeps the last backup of this many weeks, from 0 to 1,000. Defaults to the current number, or 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_weekly: Option<u32>,
}

/// The response of the routes under `/v1/cluster/backups`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackupReport {
    /// Null if no backups are scheduled.
    pub status: Option<BackupStatus>,
}

/// The scheduled backups of a cluster. Times are milliseconds since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct BackupStatus {
    /// The directory, or `s3://BUCKET/PREFIX`.
    pub destination: String,
    /// The time between two backups, in milliseconds.
    pub every_ms: u64,
    /// How many backups are kept.
    pub keep: u32,
    /// For how many days the last backup is also kept.
    pub keep_daily: u32,
    /// For how many weeks the last backup is also kept.
    pub keep_weekly: u32,
    /// When this destination was set.
    pub scheduled_at: u64,
    /// When the most recently finished attempt began.
    pub last_attempt_at: Option<u64>,
    /// The error and node of the last attempt. Null if it succeeded.
    pub last_error: Option<String>,
    /// When the newest backup began.
    pub last_success_at: Option<u64>,
    /// The name of the node that took the newest backup.
    pub node: Option<String>,
    /// The location of the newest backup.
    pub location: Option<String>,
    /// The size of the newest backup in bytes, including code shared with other backups.
    pub bytes: u64,
    /// The number of archives and blobs in the newest backup.
    pub code_count: usize,
    /// The number of archives and blobs that the newest backup lacks, because no node could provide them.
    pub missing_code_count: usize,
    /// Whether the newest backup is encrypted under the recovery key.
    pub is_encrypted: bool,
    /// Warnings about code missing from the backup, and about old backups that have disappeared or could not be removed.
    pub warnings: Vec<String>,
    /// The name of the node that is taking a backup.
    pub running_on: Option<String>,
    /// How often a backup was requested with `POST /v1/cluster/backups`.
    pub requested: u64,
    /// How many of the `requested` backups were followed by a finished attempt.
    pub served: u64,
}
