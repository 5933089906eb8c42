//! The error type of this crate.

use std::fmt::Display;
use std::path::Path;

use protocol::{Component, Effect, ErrorCode, Failure};
use serde::{Deserialize, Serialize};
use store::retry::ContentionError;

/// An error with a cause and a suggested fix. Errors are serialized and sent between machines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{cause}; {remedy}")]
pub struct Error {
    code: ErrorCode,
    cause: String,
    remedy: String,
}

impl Error {
    pub fn new(code: ErrorCode, cause: impl Display, remedy: impl Display) -> Self {
        Self {
            code,
            cause: cause.to_string(),
            remedy: remedy.to_string(),
        }
    }

    /// Creates an error for invalid user input.
    pub fn invalid(cause: impl Display, remedy: impl Display) -> Self {
        Self::new(ErrorCode::InvalidRequest, cause, remedy)
    }

    /// Creates an error for an operation that the state of the machine or cluster does not allow.
    pub fn conflict(cause: impl Display, remedy: impl Display) -> Self {
        Self::new(ErrorCode::Conflict, cause, remedy)
    }

    /// Another machine or a program cannot be reached.
    pub(crate) fn unreachable(cause: impl Display, remedy: impl Display) -> Self {
        Self::new(ErrorCode::Unreachable, cause, remedy)
    }

    pub(crate) fn file(verb: &str, path: &Path, why: impl Display) -> Self {
        let cause = format!("cannot {verb} {}: {why}", path.display());
        Self::new(
            ErrorCode::Internal,
            cause,
            "check its permissions and the free disk space",
        )
    }

    pub fn code(&self) -> ErrorCode {
        self.code
    }

    /// What went wrong.
    pub fn cause(&self) -> &str {
        &self.cause
    }

    /// What the user can do.
    pub fn remedy(&self) -> &str {
        &self.remedy
    }
}

impl From<store::Error> for Error {
    fn from(error: store::Error) -> Self {
        let remedy =
            "try again; `hearth doctor` on a machine of the cluster shows the state of etcd";
        Self::new(ErrorCode::StoreUnavailable, error, remedy)
    }
}

impl From<ContentionError> for Error {
    fn from(error: ContentionError) -> Self {
        Self::new(ErrorCode::StoreUnavailable, error, "try again")
    }
}

impl From<config::settings::Error> for Error {
    fn from(error: config::settings::Error) -> Self {
        Self::invalid(error, "correct the setting")
    }
}

impl From<rcgen::Error> for Error {
    fn from(error: rcgen::Error) -> Self {
        let remedy =
            "check the names of this machine, and the files in cluster/ of its data directory";
        Self::invalid(format!("cannot create a certificate: {error}"), remedy)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::new(
            error.code,
            Component::Store,
            Effect::Refused,
            error.to_string(),
        )
    }
}
