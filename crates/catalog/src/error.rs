//! Why a record was not read or changed.

use config::store::Error as StoreError;
use config::store::retry::ContentionError;
use protocol::path::PathConflict;
use protocol::{Component, Effect, ErrorCode, Failure, Function, Record, Space};

use crate::VersionError;
use crate::access::Privilege;

/// Why a record was not read or changed. Nothing was stored, unless `Store` says that it may have been. `noun` is the [`Record::NOUN`] of
/// the record.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The space has a record of that kind and id.
    #[error("{noun} \"{id}\" already {}.", if *.noun == Function::NOUN { "registered" } else { "exists" })]
    Exists {
        /// The kind of record.
        noun: &'static str,
        /// Its id.
        id: String,
    },
    /// The space has no such record.
    #[error("{noun} \"{id}\" not found.")]
    NotFound {
        /// The kind of record.
        noun: &'static str,
        /// Its id.
        id: String,
    },
    /// The record is not at the revision that the caller named.
    #[error("{noun} \"{id}\" changed meanwhile.")]
    Changed {
        /// The kind of record.
        noun: &'static str,
        /// Its id.
        id: String,
    },
    /// Other records need the one that was to be deleted.
    #[error("{why}")]
    InUse {
        /// The kind of record.
        noun: &'static str,
        /// The sentence that names the records that need it.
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
    /// Its path conflicts with another one of the space and method.
    #[error("{noun} path conflict: {conflict}")]
    Path {
        /// The kind of record.
        noun: &'static str,
        /// The other path.
        conflict: PathConflict,
    },
    /// The space has as many records of the kind as it may have.
    #[error("space {space} has {max} {kind}, the maximum ({setting})")]
    Full {
        /// The space.
        space: Space,
        /// The kind of records.
        kind: &'static str,
        /// The limit.
        max: usize,
        /// The setting or field that has the limit.
        setting: &'static str,
    },
    /// A record names a function that is not in its space.
    #[error("Function \"{0}\" not found.")]
    UnknownFunction(String),
    /// A subscription names an authorizer that is no function of its space.
    #[error("authorizerId is \"{0}\", expected a function that is registered in the space")]
    UnknownSubscriptionAuthorizer(String),
    /// An event type names an authorizer that is no function of its space.
    #[error("Authorizer function doesn't exists.")]
    UnknownAuthorizer,
    /// A function names a destination that is no function of its space.
    #[error("{field}.function is \"{id}\", expected a function that is registered in the space")]
    UnknownDestination {
        /// The field of the record.
        field: &'static str,
        /// The id that it names.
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
    /// A schedule asks for more than the settings allow, or has no next slot.
    #[error("Schedule doesn't validate. Validation error: {0}")]
    ScheduleLimit(String),
    /// A secret is empty, or larger than the settings allow.
    #[error("the value has {bytes} bytes, expected 1 to {max} (secrets.value_max)")]
    SecretSize {
        /// The size of the value.
        bytes: usize,
        /// The setting.
        max: u64,
    },
    /// A worker was to be paused.
    #[error(
        "function {0} is a worker, expected one that gets jobs or events: a pause would not stop it"
    )]
    WorkerPause(String),
    /// A version or an alias.
    #[error(transparent)]
    Version(#[from] VersionError),
    /// A domain is refused.
    #[error(transparent)]
    Domain(#[from] crate::DomainError),
    /// A zip archive is missing or too large.
    #[error(transparent)]
    Package(#[from] blob_store::Error),
    /// A secret cannot be sealed.
    #[error(transparent)]
    Vault(#[from] vault::Error),
    /// Concurrent changes came first in every attempt.
    #[error(transparent)]
    Contended(#[from] ContentionError),
    /// Some nodes lack a feature that the record uses.
    #[error(transparent)]
    Unsupported(#[from] crate::UnsupportedFeature),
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
    /// A release or the deletion of an application is refused.
    #[error(transparent)]
    Application(Failure),
    /// A record of an application is refused.
    #[error("{field}: {cause}")]
    Field {
        /// The field of the application's spec.
        field: String,
        /// Why.
        cause: Box<Error>,
    },
    /// The store did not answer, or refused.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Error {
    /// The space has a record of that id.
    pub fn exists<R: Record>(id: impl ToString) -> Self {
        let noun = R::NOUN;
        let id = id.to_string();
        Self::Exists { noun, id }
    }

    /// The space has no record of that id.
    pub fn not_found<R: Record>(id: impl ToString) -> Self {
        let noun = R::NOUN;
        let id = id.to_string();
        Self::NotFound { noun, id }
    }

    /// The record is not at the revision that the caller named.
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
            | Self::Unsupported(_)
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
}

/// Builds the error for a rejected change to an application or a volume.
pub(crate) fn refused(code: ErrorCode, message: impl Into<String>) -> Error {
    let failure = Failure::new(code, Component::Gateway, Effect::Refused, message);
    Error::Application(failure)
}

/// Builds the error for a write whose required lease no longer exists.
pub(crate) fn lost_lease() -> Error {
    let why = "this node's claim of the application has expired, or a rollback has taken it";
    refused(ErrorCode::Conflict, why)
}
