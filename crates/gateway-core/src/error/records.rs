//! The statuses of failed operations on records, and of bodies that cannot be decompressed.

use background::executions;
use catalog::VersionError;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use protocol::event::DecompressError;
use protocol::{
    Component, Effect, ErrorCode, Failure, Function, Record, SecretRecord, Subscription,
    SubscriptionId,
};

use super::Error;

impl Error {
    /// The `Idempotency-Key` of an event was sent with another body before.
    pub fn key_reused(why: &dyn std::error::Error) -> Self {
        let status = StatusCode::UNPROCESSABLE_ENTITY;
        Self::refused(status, ErrorCode::InvalidRequest, why.to_string())
    }

    /// A compressed body cannot be decompressed.
    pub(crate) fn not_decompressed(error: &DecompressError) -> Self {
        let message = error.to_string();
        match error {
            DecompressError::Unsupported(_) => {
                // RFC 9110, section 12.5.3, asks for this header, so that the client can send the body again.
                let codings = HeaderValue::from_static("gzip, deflate");
                let fields = HeaderMap::from_iter([(header::ACCEPT_ENCODING, codings)]);
                let status = StatusCode::UNSUPPORTED_MEDIA_TYPE;
                Self::refused(status, ErrorCode::InvalidRequest, message).with_fields(fields)
            }
            DecompressError::Malformed(_) => Self::invalid(message),
            DecompressError::TooLarge { .. } => Self::refused(
                StatusCode::PAYLOAD_TOO_LARGE,
                ErrorCode::PayloadTooLarge,
                format!("{message} (limits.body_max)"),
            ),
        }
    }
}

impl From<executions::Error> for Error {
    fn from(error: executions::Error) -> Self {
        match error {
            // draft-ietf-httpapi-idempotency-key-header specifies this status.
            executions::Error::KeyReused(_) => Self::refused(
                StatusCode::UNPROCESSABLE_ENTITY,
                error.code(),
                error.to_string(),
            ),
            executions::Error::Store(error) => store_error(&error),
            _ => Failure::from(&error).into(),
        }
    }
}

impl From<workflows::Error> for Error {
    fn from(error: workflows::Error) -> Self {
        match error {
            workflows::Error::NameTaken { .. } => Self::aws(
                super::AwsKind::DurableExecutionAlreadyStarted,
                error.to_string(),
            ),
            workflows::Error::Store(error) => store_error(&error),
            error => Failure::from(error).into(),
        }
    }
}

impl From<backups::Error> for Error {
    fn from(error: backups::Error) -> Self {
        match &error {
            backups::Error::Store(error) => store_error(error),
            _ => Failure::from(&error).into(),
        }
    }
}

impl From<volumes::Error> for Error {
    fn from(error: volumes::Error) -> Self {
        Failure::from(error).into()
    }
}

impl From<certificates::Error> for Error {
    fn from(error: certificates::Error) -> Self {
        match &error {
            certificates::Error::Store(error) => store_error(error),
            _ => Failure::from(&error).into(),
        }
    }
}

fn store_error(error: &store::Error) -> Error {
    let mut failure = Failure::from(error);
    if failure.effect == Effect::Interrupted {
        failure
            .message
            .push_str("; the change may have been stored");
    }
    failure.into()
}

/// Maps a failed archive or image operation to a status.
impl From<blob_store::Error> for Error {
    fn from(error: blob_store::Error) -> Self {
        match &error {
            blob_store::Error::SpaceFull { .. } => {
                Self::aws(super::AwsKind::CodeStorageExceeded, error.to_string())
            }
            blob_store::Error::Store(error) => store_error(error),
            _ => Failure::from(&error).into(),
        }
    }
}

impl From<catalog::Error> for Error {
    fn from(error: catalog::Error) -> Self {
        let reason = error.reason();
        let field = error.field().map(|field| Box::new(field.to_owned().into()));
        let mut error = Self::of_catalog(error);
        error.failure.reason = reason;
        error.failure.field = field;
        error
    }
}

impl Error {
    fn of_catalog(error: catalog::Error) -> Self {
        let code = error.code();
        let message = error.to_string();
        let status = match error {
            // Statuses follow Event Gateway where it defines one. Only its last versions had a separate status for
            // duplicates.
            catalog::Error::Exists { noun, .. } if noun == Function::NOUN => {
                StatusCode::BAD_REQUEST
            }
            catalog::Error::Exists { noun, id }
                if noun == Subscription::NOUN && !SubscriptionId::from_url(&id).is_typed() =>
            {
                StatusCode::BAD_REQUEST
            }
            catalog::Error::InUse { noun, .. } if noun != SecretRecord::NOUN => {
                StatusCode::BAD_REQUEST
            }
            catalog::Error::ScheduleLimit(_)
            | catalog::Error::Identity { .. }
            | catalog::Error::Path { .. }
            | catalog::Error::UnknownAuthorizer
            | catalog::Error::UnknownSubscriptionAuthorizer(_)
            | catalog::Error::UnknownEventType(_)
            | catalog::Error::UnknownFunction(_) => StatusCode::BAD_REQUEST,
            catalog::Error::Changed { .. }
            | catalog::Error::Version(VersionError::AliasChanged { .. }) => {
                StatusCode::PRECONDITION_FAILED
            }
            catalog::Error::Exists { .. }
            | catalog::Error::NotFound { .. }
            | catalog::Error::InUse { .. }
            | catalog::Error::Full { .. }
            | catalog::Error::UnknownSecret { .. }
            | catalog::Error::UnknownDestination { .. }
            | catalog::Error::SecretSize { .. }
            | catalog::Error::Contended(_)
            | catalog::Error::Domain(_)
            | catalog::Error::ProcessesOff
            | catalog::Error::QueueNotDurable
            | catalog::Error::WorkerPause(_)
            | catalog::Error::Privileged(_)
            | catalog::Error::Version(_) => {
                return Failure::new(code, Component::Gateway, Effect::Refused, message).into();
            }
            catalog::Error::Image(failure) => {
                let status = match failure.code {
                    ErrorCode::ImageNotFound => StatusCode::NOT_FOUND,
                    _ => StatusCode::SERVICE_UNAVAILABLE,
                };
                return Self::new(status, Failure { message, ..failure });
            }
            catalog::Error::Store(error) | catalog::Error::Vault(vault::Error::Store(error)) => {
                return store_error(&error);
            }
            catalog::Error::Application(failure) => return failure.into(),
            catalog::Error::Field { cause, .. } => {
                let mut error = Self::of_catalog(*cause);
                error.failure.message = message;
                return error;
            }
            catalog::Error::Package(error) => return error.into(),
            catalog::Error::Vault(error) => return Failure::from(&error).into(),
        };
        Self::refused(status, code, message)
    }
}
