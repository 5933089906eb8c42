//! The error type of this crate.

use protocol::reason::Reason;
use protocol::{Component, Effect, ErrorCode, Failure};
use store::retry::ContentionError;

use crate::manifest::FORMAT;

/// An error from scheduling, taking or reading a backup.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A schedule or location is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The cluster has no schedule.
    #[error("no backups are scheduled: run `hearth cluster backup schedule DESTINATION` first")]
    NotScheduled,
    /// No admin has taken the recovery key, so new backups could not be encrypted.
    #[error(
        "nobody has taken the recovery key that encrypts backups: run `hearth cluster backup key`, and keep its output outside the cluster"
    )]
    KeyNotTaken,
    /// No recovery key opens the backup at this location.
    #[error("{0} is encrypted, and needs the recovery key that the cluster had at that time")]
    Encrypted(String),
    /// This node lost its claim and must abandon the backup.
    #[error("the schedule has changed, or another node took over the backup")]
    ClaimLost,
    /// A disk or S3 failed, or the backup was interrupted.
    #[error("{0}")]
    Unavailable(String),
    /// The node may not use a directory.
    #[error("{why}")]
    Denied {
        /// The operation, its path and its error.
        why: String,
        /// Whether the file system is read-only, as opposed to a missing permission.
        is_read_only: bool,
    },
    /// A location has no complete backup.
    #[error("there is no complete backup at {0}")]
    NoBackup(String),
    /// A destination has the backups of several clusters, which may be copies of one.
    #[error("{location} has backups of several clusters or copies of one, expected one of: {}", .found.join(", "))]
    SeveralClusters {
        /// The destination.
        location: String,
        /// The newest backup of each cluster.
        found: Vec<String>,
    },
    /// A backup file is missing or corrupt.
    #[error("{location} is damaged: {why}")]
    Damaged {
        /// The file.
        location: String,
        /// What was found.
        why: String,
    },
    /// A later version wrote the backup.
    #[error(
        "{location} has format {format}, expected {}: it was written by a later version of Hearth, so upgrade to read it",
        FORMAT
    )]
    NewerFormat {
        /// The manifest.
        location: String,
        /// The manifest's format version.
        format: u32,
    },
    /// The config store failed.
    #[error(transparent)]
    Store(#[from] store::Error),
}

impl Error {
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Invalid(_)
            | Self::Encrypted(_)
            | Self::SeveralClusters { .. }
            | Self::NewerFormat { .. } => ErrorCode::InvalidRequest,
            Self::NotScheduled | Self::KeyNotTaken | Self::ClaimLost => ErrorCode::Conflict,
            Self::Unavailable(_) | Self::Denied { .. } => ErrorCode::StoreUnavailable,
            Self::NoBackup(_) => ErrorCode::NotFound,
            Self::Damaged { .. } => ErrorCode::Internal,
            Self::Store(error) => error.code(),
        }
    }

    /// Whether a change of the schedule may have been stored.
    pub fn effect(&self) -> Effect {
        match self {
            Self::Store(error) => error.effect(),
            _ => Effect::Refused,
        }
    }
}

impl From<ContentionError> for Error {
    fn from(error: ContentionError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

impl From<&Error> for Failure {
    fn from(error: &Error) -> Self {
        let message = error.to_string();
        let reason = matches!(error, Error::KeyNotTaken).then_some(Reason::RecoveryKeyRequired);
        Self::new(error.code(), Component::Store, error.effect(), message).with_reason(reason)
    }
}
