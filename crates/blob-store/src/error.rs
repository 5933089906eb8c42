//! Errors from storing and reading code.

use std::io;

use protocol::{Component, Effect, ErrorCode, Failure, Space};

/// Why an archive was not stored or read. No function or layer has changed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The archive or its source location is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The files are larger than the limit. The text is AWS's.
    #[error("Unzipped size must be smaller than {0} bytes (packages.unpacked_max)")]
    TooLarge(u64),
    /// The archive would exceed the space's storage quota.
    #[error(
        "the archives and images of space {space} would use {bytes} bytes, expected at most {max} (packages.space_max): delete old versions"
    )]
    SpaceFull {
        /// The space.
        space: Space,
        /// The space's total usage, including the new archive.
        bytes: u64,
        /// The limit.
        max: u64,
    },
    /// Peers or the bucket failed; a retry may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The node's disk failed.
    #[error("cannot access the packages in node.data_dir: {0}")]
    Disk(#[from] io::Error),
    /// The config store failed.
    #[error(transparent)]
    Store(#[from] store::Error),
}

impl Error {
    /// The error's code.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Invalid(_) | Self::TooLarge(_) | Self::SpaceFull { .. } => {
                ErrorCode::InvalidRequest
            }
            Self::Unavailable(_) | Self::Disk(_) => ErrorCode::StoreUnavailable,
            Self::Store(error) => error.code(),
        }
    }

    /// Always refused: an archive that was stored in part has no effect, and is removed.
    pub fn effect(&self) -> Effect {
        Effect::Refused
    }
}

impl From<peer_requests::Error> for Error {
    fn from(error: peer_requests::Error) -> Self {
        Self::Unavailable(error.to_string())
    }
}

impl From<&Error> for Failure {
    fn from(error: &Error) -> Self {
        Self::new(
            error.code(),
            Component::Store,
            error.effect(),
            error.to_string(),
        )
    }
}
