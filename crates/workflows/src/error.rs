//! Why a workflow was not started, read or changed.

use protocol::{Component, Effect, ErrorCode, ExecutionId, Failure};
use store::Error as StoreError;
use store::retry::ContentionError;

use crate::Status;

/// Why the state machine refused a change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransitionError {
    /// The request breaks a rule of the protocol, or a limit.
    #[error("{0}")]
    Invalid(String),
    /// The token was already used, or its invocation was superseded. AWS's SDKs match the message prefix to abort only
    /// the invocation.
    #[error("Invalid checkpoint token: it was used before, or its invocation has ended")]
    StaleToken,
    /// The space has no such callback.
    #[error("the callback is not known in this space")]
    UnknownCallback,
    /// The callback, or its execution, has ended.
    #[error("the callback is closed: {0}")]
    CallbackEnded(&'static str),
    /// The execution has ended in another way.
    #[error("the execution has ended as {0} already")]
    Ended(Status),
    /// The execution cannot be resumed or moved, and stays as it was.
    #[error("the workflow stays as it was: {0}")]
    NotResumable(String),
}

/// Why a workflow was not started, read or changed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The space has no such workflow, or its retention has ended.
    #[error("execution {0} is not known in this space")]
    NotFound(ExecutionId),
    /// The name was used with another payload.
    #[error(
        "execution {id} has the name {name} but a different payload; use a new name for this payload"
    )]
    NameTaken {
        /// The name.
        name: String,
        /// The execution that has it.
        id: ExecutionId,
    },
    /// The execution has succeeded, and is reduced to a summary without its result.
    #[error(
        "execution {0} has succeeded, but its result was removed with its details to free storage (workflows.bytes_max)"
    )]
    ResultRemoved(ExecutionId),
    /// The storage quota for workflows is exhausted.
    #[error("{0}")]
    Full(String),
    /// Concurrent changes of the same execution exhausted the retries.
    #[error(transparent)]
    Contended(#[from] ContentionError),
    /// The state machine refused.
    #[error(transparent)]
    Refused(#[from] TransitionError),
    /// The function is not known, or the archives failed.
    #[error(transparent)]
    Failed(#[from] Failure),
    /// The store did not respond, or refused.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Error {
    /// The error's code.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::NotFound(_) | Self::Refused(TransitionError::UnknownCallback) => {
                ErrorCode::NotFound
            }
            Self::NameTaken { .. }
            | Self::ResultRemoved(_)
            | Self::Refused(
                TransitionError::CallbackEnded(_)
                | TransitionError::Ended(_)
                | TransitionError::NotResumable(_),
            ) => ErrorCode::Conflict,
            Self::Refused(TransitionError::Invalid(_) | TransitionError::StaleToken) => {
                ErrorCode::InvalidRequest
            }
            Self::Full(_) => ErrorCode::RateLimited,
            Self::Contended(_) => ErrorCode::Overloaded,
            Self::Failed(failure) => failure.code,
            Self::Store(error) => error.code(),
        }
    }

    /// Whether something may have been changed.
    pub fn effect(&self) -> Effect {
        match self {
            Self::Failed(failure) => failure.effect,
            Self::Store(error) => error.effect(),
            _ => Effect::Refused,
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let component = match error {
            Error::Failed(failure) => return failure,
            Error::Store(_) | Error::Contended(_) | Error::Full(_) => Component::Store,
            _ => Component::Gateway,
        };
        Self::new(error.code(), component, error.effect(), error.to_string())
    }
}

/// Storage errors are never the request's fault, and a 4xx would fail the workflow permanently.
impl From<blob_store::Error> for Error {
    fn from(error: blob_store::Error) -> Self {
        match error {
            blob_store::Error::SpaceFull { .. } => Self::Full(error.to_string()),
            _ => Self::Failed(Failure {
                code: ErrorCode::StoreUnavailable,
                ..Failure::from(&error)
            }),
        }
    }
}
