//! Errors from changing certificates or ACME settings.

use protocol::{Component, Effect, ErrorCode, Failure};

/// Why a change failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A field is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The space has no such host or certificate.
    #[error("{0}")]
    NotFound(String),
    /// The change conflicts with the current state.
    #[error("{0}")]
    Conflict(String),
    /// A store operation failed.
    #[error(transparent)]
    Store(#[from] store::Error),
    /// The key cannot be sealed.
    #[error(transparent)]
    Vault(#[from] vault::Error),
}

impl From<store::retry::ContentionError> for Error {
    fn from(contended: store::retry::ContentionError) -> Self {
        Self::Conflict(contended.to_string())
    }
}

impl Error {
    /// The error's code.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Invalid(_) => ErrorCode::InvalidRequest,
            Self::NotFound(_) => ErrorCode::NotFound,
            Self::Conflict(_) => ErrorCode::Conflict,
            Self::Store(error) => error.code(),
            Self::Vault(error) => error.code(),
        }
    }

    /// Whether the change may have happened.
    pub fn effect(&self) -> Effect {
        match self {
            Self::Store(error) => error.effect(),
            _ => Effect::Refused,
        }
    }
}

impl From<&Error> for Failure {
    fn from(error: &Error) -> Self {
        let component = match error {
            Error::Store(_) | Error::Vault(_) => Component::Store,
            _ => Component::Gateway,
        };
        Self::new(error.code(), component, error.effect(), error.to_string())
    }
}
