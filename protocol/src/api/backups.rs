//! The schedule of a cluster's backups, and how the last one went.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The body of `PUT /v1/cluster/backups/schedule`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupSchedule {
    /// An absolute directory on the nodes, or `s3://BUCKET/PREFIX`.
    pub destination: String,
    /// The time between two backups in milliseconds, from a minute to 365 days; 6 hours when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every_ms: Option<u64>,
    /// How many backups are kept, from 1 to 1,000; 7 when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep: Option<u32>,
}

/// The answer of the routes below `/v1/cluster/backups`.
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
    /// When this destination was set.
    pub scheduled_at: u64,
    /// When the last attempt that has ended began.
    pub last_attempt_at: Option<u64>,
    /// Why that attempt failed, with its node; null if it succeeded.
    pub last_error: Option<String>,
    /// When the newest complete backup began.
    pub last_success_at: Option<u64>,
    /// The name of the node that took it.
    pub node: Option<String>,
    /// Its location.
    pub location: Option<String>,
    /// Its size in bytes, with the code that it shares with other backups.
    pub bytes: u64,
    /// The number of its archives and blobs.
    pub code_count: usize,
    /// The code that it lacks, and why old backups were not removed.
    pub warnings: Vec<String>,
    /// The name of the node that is taking a backup.
    pub running_on: Option<String>,
    /// How often a backup was requested with `POST /v1/cluster/backups`.
    pub requested: u64,
    /// How many of these requests were followed by an attempt that has ended.
    pub served: u64,
}
