//! The error type of volume operations.

use protocol::{Component, Effect, ErrorCode, Failure};
use serde::{Deserialize, Serialize};
use store::retry::ContentionError;

/// An error from a volume operation. Errors are serialized and sent between nodes.
#[derive(Debug, thiserror::Error, Serialize, Deserialize)]
pub enum Error {
    /// The request has an invalid field.
    #[error("{0}")]
    Invalid(String),
    /// A volume, backup, node or operation does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The state of a volume or a node does not allow the operation.
    #[error("{0}")]
    Conflict(String),
    /// A peer or the backup destination did not respond.
    #[error("{0}")]
    Unreachable(String),
    /// A restic command or a file operation failed.
    #[error("{0}")]
    Storage(String),
    /// A repository has missing or corrupt files.
    #[error("{0}")]
    Damaged(String),
    /// The store, the catalog, a disk or the destination failed.
    #[error(transparent)]
    Other(#[from] Failure),
}

impl Error {
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Invalid(_) => ErrorCode::InvalidRequest,
            Self::NotFound(_) => ErrorCode::NotFound,
            Self::Conflict(_) => ErrorCode::Conflict,
            Self::Unreachable(_) => ErrorCode::Unreachable,
            Self::Storage(_) | Self::Damaged(_) => ErrorCode::StoreUnavailable,
            Self::Other(failure) => failure.code,
        }
    }

    /// Whether something may have changed.
    pub fn effect(&self) -> Effect {
        match self {
            Self::Unreachable(_) => Effect::Interrupted,
            Self::Other(failure) => failure.effect,
            _ => Effect::Refused,
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::new(
            error.code(),
            Component::Store,
            error.effect(),
            error.to_string(),
        )
    }
}

impl From<store::Error> for Error {
    fn from(error: store::Error) -> Self {
        Self::Other((&error).into())
    }
}

impl From<backups::Error> for Error {
    fn from(error: backups::Error) -> Self {
        Self::Other((&error).into())
    }
}

impl From<providers::Error> for Error {
    fn from(error: providers::Error) -> Self {
        Self::Other((&error).into())
    }
}

impl From<catalog::Error> for Error {
    fn from(error: catalog::Error) -> Self {
        Self::Other(Failure::new(
            error.code(),
            Component::Store,
            Effect::Refused,
            error.to_string(),
        ))
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        Self::Storage(error.to_string())
    }
}

impl From<ContentionError> for Error {
    fn from(error: ContentionError) -> Self {
        Self::Conflict(error.to_string())
    }
}
