//! The errors of managing alert targets.

use protocol::{AlertTargetName, Component, Effect, ErrorCode, Failure};

use crate::targets::TARGETS_MAX;

/// Why a target cannot be added, listed, tested or removed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Holds the reason, which does not quote the URL.
    #[error("url is invalid: {0}; expected a URL such as https://example.com/hook")]
    InvalidUrl(String),
    #[error("alert target {0} already exists: remove it first, or choose another name")]
    NameTaken(AlertTargetName),
    #[error("alert target {0} already has this URL")]
    UrlTaken(AlertTargetName),
    #[error("the cluster has {TARGETS_MAX} alert targets, which is the limit: remove one first")]
    TooManyTargets,
    #[error("alert target {0} does not exist")]
    NotFound(AlertTargetName),
    #[error("this node was started for a restore drill, and sends no alerts")]
    Drill,
    #[error(transparent)]
    Store(#[from] store::Error),
    #[error(transparent)]
    Vault(#[from] vault::Error),
}

impl Error {
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::InvalidUrl(_) | Self::Drill => ErrorCode::InvalidRequest,
            Self::NameTaken(_) | Self::UrlTaken(_) | Self::TooManyTargets => ErrorCode::Conflict,
            Self::NotFound(_) => ErrorCode::NotFound,
            Self::Store(error) => error.code(),
            Self::Vault(error) => error.code(),
        }
    }

    /// Whether a change may have been stored.
    pub fn effect(&self) -> Effect {
        match self {
            Self::Store(error) => error.effect(),
            _ => Effect::Refused,
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let component = match error {
            Error::Store(_) | Error::Vault(_) => Component::Store,
            _ => Component::Gateway,
        };
        Self::new(error.code(), component, error.effect(), error.to_string())
    }
}
