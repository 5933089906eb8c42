//! Errors from reading and changing records.

use protocol::application::{self, Application};
use protocol::path::PathConflict;
use protocol::{Component, Effect, ErrorCode, Failure, FieldPath, Function, Reason, Record, Space};
use store::Error as StoreError;
use store::retry::ContentionError;

use crate::access::Privilege;
use crate::{DomainError, VersionError};

/// An error from reading or changing a record. Nothing was stored, unless a `Store` error says otherwise. Each `noun`
/// is a [`Record::NOUN`].
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A record with this ID already exists in the space.
    #[error("{noun} \"{id}\" already {}.", if *.noun == Function::NOUN { "registered" } else { "exists" })]
    Exists {
        /// The kind of record.
        noun: &'static str,
        /// The record's ID.
        id: String,
    },
    /// The space has no such record.
    #[error("{noun} \"{id}\" not found.")]
    NotFound {
        /// The kind of record.
        noun: &'static str,
        /// The record's ID.
        id: String,
    },
    /// The record is not at the expected revision.
    #[error("{noun} \"{id}\" changed meanwhile.")]
    Changed {
        /// The kind of record.
        noun: &'static str,
        /// The record's ID.
        id: String,
    },
    /// The record cannot be deleted because other records depend on it.
    #[error("{why}")]
    InUse {
        /// The kind of record.
        noun: &'static str,
        /// The message, which lists the dependent records.
        why: String,
    },
    /// An update would change the identity of the record.
    #[error("Invalid update. '{field}' of existing {record} cannot be updated.")]
    Identity {
        /// The kind of record, as written inside a sentence.
        record: &'static str,
        /// The field that would change.
        field: &'static str,
    },
    /// The record's path conflicts with another path for the same space and method.
    #[error("{noun} path conflict: {conflict}")]
    Path {
        /// The kind of record.
        noun: &'static str,
        /// The other path.
        conflict: PathConflict,
    },
    /// The space has reached its limit for this kind of record.
    #[error("space {space} has {max} {kind}, the maximum ({setting})")]
    Full {
        /// The space.
        space: Space,
        /// The kind of records.
        kind: &'static str,
        /// The limit.
        max: usize,
        /// The setting or field that sets the limit.
        setting: &'static str,
    },
    /// A record names a function that is not in its space.
    #[error("Function \"{0}\" not found.")]
    UnknownFunction(String),
    /// A subscription's authorizer does not exist in its space.
    #[error("authorizerId is \"{0}\", expected a function that is registered in the space")]
    UnknownSubscriptionAuthorizer(String),
    /// An event type's authorizer does not exist in its space.
    #[error("Authorizer function doesn't exists.")]
    UnknownAuthorizer,
    /// A destination function does not exist in the space.
    #[error("{field}.function is \"{id}\", expected a function that is registered in the space")]
    UnknownDestination {
        /// The field of the record.
        field: &'static str,
        /// The ID of the missing function.
        id: String,
    },
    /// A typed subscription names an event type that is not in its space.
    #[error("Event Type \"{0}\" not found.")]
    UnknownEventType(String),
    /// A function names a secret that is not in its space.
    #[error("{field} is \"{name}\", expected a secret that is set in the space")]
    UnknownSecret {
        /// The field of the record.
        field: String,
        /// The name of the secret.
        name: String,
    },
    /// A schedule exceeds a configured limit, or would never fire.
    #[error("Schedule doesn't validate. Validation error: {0}")]
    ScheduleLimit(String),
    /// A secret is empty, or larger than the settings allow.
    #[error("the value has {bytes} bytes, expected 1 to {max} (secrets.value_max)")]
    SecretSize {
        /// The size of the value.
        bytes: usize,
        /// The maximum size.
        max: u64,
    },
    /// Workers cannot be paused.
    #[error(
        "function {0} is a worker and cannot be paused: pausing only holds back jobs and events"
    )]
    WorkerPause(String),
    /// An operation on a version or alias failed.
    #[error(transparent)]
    Version(#[from] VersionError),
    /// A domain was rejected.
    #[error(transparent)]
    Domain(#[from] DomainError),
    /// A zip archive is missing or too large.
    #[error(transparent)]
    Package(#[from] blob_store::Error),
    /// A secret cannot be sealed.
    #[error(transparent)]
    Vault(#[from] vault::Error),
    /// Every attempt conflicted with a concurrent change.
    #[error(transparent)]
    Contended(#[from] ContentionError),
    /// No node may run functions of type `process`.
    #[error("type process is off: no node of the cluster was started with --allow-process")]
    ProcessesOff,
    /// The queue cannot keep the order of groups.
    #[error(
        "delivery.concurrentPerGroup needs a durable queue, and queue.backend is memory, which loses deliveries and does not retry them: expected embedded, etcd or jetstream"
    )]
    QueueNotDurable,
    /// The change needs an admin.
    #[error(transparent)]
    Privileged(#[from] Privilege),
    /// The image was not found, or no engine could look it up.
    #[error("provider.image: {}", .0.message)]
    Image(Failure),
    /// A change to an application or a volume was rejected.
    #[error(transparent)]
    Application(Failure),
    /// One of an application's records was rejected.
    #[error("{field}: {cause}")]
    Field {
        /// The field of the application's spec.
        field: String,
        /// The underlying error.
        cause: Box<Error>,
    },
    /// The store was unavailable or rejected the request.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Error {
    /// Builds [`Error::Exists`] for a record of kind `R`.
    pub fn exists<R: Record>(id: impl ToString) -> Self {
        let noun = R::NOUN;
        let id = id.to_string();
        Self::Exists { noun, id }
    }

    /// Builds [`Error::NotFound`] for a record of kind `R`.
    pub fn not_found<R: Record>(id: impl ToString) -> Self {
        let noun = R::NOUN;
        let id = id.to_string();
        Self::NotFound { noun, id }
    }

    /// Builds [`Error::Changed`] for a record of kind `R`.
    pub fn changed<R: Record>(id: impl ToString) -> Self {
        let noun = R::NOUN;
        let id = id.to_string();
        Self::Changed { noun, id }
    }

    pub(crate) fn in_use<R: Record>(why: impl Into<String>) -> Self {
        let noun = R::NOUN;
        let why = why.into();
        Self::InUse { noun, why }
    }

    pub(crate) fn path<R: Record>(conflict: PathConflict) -> Self {
        let noun = R::NOUN;
        Self::Path { noun, conflict }
    }

    /// The error's code.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Exists { .. }
            | Self::Changed { .. }
            | Self::InUse { .. }
            | Self::Path { .. }
            | Self::Full { .. } => ErrorCode::Conflict,
            Self::NotFound { noun, .. } if *noun == Function::NOUN => ErrorCode::FunctionNotFound,
            Self::NotFound { .. } | Self::UnknownEventType(_) => ErrorCode::NotFound,
            Self::UnknownFunction(_)
            | Self::UnknownDestination { .. }
            | Self::UnknownSubscriptionAuthorizer(_)
            | Self::UnknownAuthorizer => ErrorCode::FunctionNotFound,
            Self::Identity { .. }
            | Self::ScheduleLimit(_)
            | Self::WorkerPause(_)
            | Self::UnknownSecret { .. }
            | Self::SecretSize { .. } => ErrorCode::InvalidRequest,
            Self::Version(error) => error.code(),
            Self::Domain(error) => error.code(),
            Self::Package(error) => error.code(),
            Self::Vault(error) => error.code(),
            Self::Contended(_) => ErrorCode::Overloaded,
            Self::ProcessesOff | Self::QueueNotDurable | Self::Privileged(_) => {
                ErrorCode::Forbidden
            }
            Self::Image(failure) | Self::Application(failure) => failure.code,
            Self::Field { cause, .. } => cause.code(),
            Self::Store(error) => error.code(),
        }
    }

    /// The error's reason, if it has one.
    pub fn reason(&self) -> Option<Reason> {
        match self {
            Self::Exists { .. } => Some(Reason::RecordExists),
            Self::NotFound { noun, .. } if *noun == Application::NOUN => {
                Some(Reason::ApplicationNotFound)
            }
            Self::NotFound { .. } => Some(Reason::RecordNotFound),
            Self::UnknownSecret { .. } => Some(Reason::SecretNotSet),
            Self::Domain(DomainError::Taken(_)) => Some(Reason::HostTaken),
            Self::Domain(DomainError::NotAllowed { .. }) => Some(Reason::HostNotAllowed),
            Self::ProcessesOff => Some(Reason::ProcessesDisabled),
            Self::Image(failure) if failure.code == ErrorCode::ImageNotFound => {
                Some(Reason::ImageUnavailable)
            }
            Self::Image(failure) | Self::Application(failure) => failure.reason,
            Self::Field { cause, .. } => cause.reason(),
            _ => None,
        }
    }

    /// The path of the field that the error is about, if it is known.
    pub fn field(&self) -> Option<&str> {
        match self {
            Self::Field { field, .. } => Some(field),
            Self::Image(_) => Some("provider.image"),
            Self::Application(failure) => failure.field.as_deref().map(FieldPath::as_str),
            _ => None,
        }
    }
}

impl From<application::Invalid> for Error {
    fn from(invalid: application::Invalid) -> Self {
        Self::Application(
            refusal(ErrorCode::InvalidRequest, invalid.message).with_field(invalid.field),
        )
    }
}

/// Builds the error for a rejected change to an application or a volume.
pub fn refused(code: ErrorCode, message: impl Into<String>) -> Error {
    Error::Application(refusal(code, message))
}

/// Like [`refused`], for a conflict that may have a reason.
pub fn conflict(reason: Option<Reason>, message: String) -> Error {
    Error::Application(refusal(ErrorCode::Conflict, message).with_reason(reason))
}

fn refusal(code: ErrorCode, message: impl Into<String>) -> Failure {
    Failure::new(code, Component::Gateway, Effect::Refused, message)
}

/// Builds the error for a write whose required lease no longer exists.
pub fn lost_lease() -> Error {
    let why = "this node lost its claim on the application: the lease expired, or a rollback cancelled the release";
    refused(ErrorCode::Conflict, why)
}
