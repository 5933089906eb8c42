//! Errors from account operations and credential checks.

use std::time::Duration;

use protocol::time::duration_ms;
use protocol::{Component, Effect, ErrorCode, Failure, Reason};

/// Why a credential is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CredentialError {
    /// The credential is neither a token from this cluster nor a key.
    #[error("the credential is not valid here: log in, or create a new key")]
    Invalid,
    /// The credential has expired.
    #[error("the token or key has expired: refresh it, or log in")]
    Expired,
    /// The session, key or user no longer exists.
    #[error("the session or key has ended: log in, or create a new key")]
    Ended,
    /// The credential is not in this node's replica, and the config store is unavailable.
    #[error("the credential is new to this node and the config store cannot be reached")]
    Unavailable,
    /// This node cannot decrypt the access key's secret.
    #[error(
        "this node cannot decrypt the secret of the access key: ask an admin to check the node's log or run `hearth doctor`"
    )]
    Unreadable,
    /// The credential is not in this node's replica, and too many store lookups are in progress.
    #[error("this node is verifying too many new credentials at once: try again")]
    Busy,
}

impl CredentialError {
    /// The metric label.
    fn label(self) -> &'static str {
        match self {
            Self::Invalid => "invalid",
            Self::Expired => "expired",
            Self::Ended => "ended",
            Self::Unavailable | Self::Unreadable => "unavailable",
            Self::Busy => "busy",
        }
    }

    /// Increments the denial metric and returns `self`.
    pub(crate) fn record_denial(self) -> Self {
        metrics::counter!("hearth_credentials_denied_total", "reason" => self.label()).increment(1);
        self
    }

    /// The error code.
    pub fn code(self) -> ErrorCode {
        match self {
            Self::Invalid | Self::Expired | Self::Ended => ErrorCode::Unauthorized,
            Self::Unavailable => ErrorCode::StoreUnavailable,
            Self::Unreadable => ErrorCode::Internal,
            Self::Busy => ErrorCode::Overloaded,
        }
    }
}

impl From<CredentialError> for Failure {
    fn from(denied: CredentialError) -> Self {
        let component = match denied {
            CredentialError::Unavailable => Component::Store,
            _ => Component::Gateway,
        };
        Self::new(
            denied.code(),
            component,
            Effect::Refused,
            denied.to_string(),
        )
    }
}

/// Why an operation on accounts failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A field has an invalid value.
    #[error("{field} is {value}, expected {expected}")]
    Field {
        /// The field's name.
        field: &'static str,
        /// The value in a form that is safe to display; never a password.
        value: String,
        /// A description of valid values.
        expected: &'static str,
    },
    /// There is an account with this email.
    #[error("an account with the email {email:?} already exists")]
    Taken {
        /// The email.
        email: String,
    },
    /// Only admins may create accounts.
    #[error(
        "only an admin may create accounts, unless the node's setting auth.sign_up is \"open\""
    )]
    SignUpClosed,
    /// No account has this email and password; the error does not say which of them is wrong.
    #[error("email or password is wrong")]
    WrongCredentials,
    /// Too many logins of the account or address failed.
    #[error("too many failed logins: try again in {} s", retry_after.as_secs_f64().ceil())]
    Throttled {
        /// The time until the next login is checked.
        retry_after: Duration,
    },
    /// Too many passwords wait to be hashed.
    #[error("too many logins and sign-ups at once (auth.hashes_waiting_max)")]
    Busy,
    /// The refresh token is unknown, used already, or its session has ended.
    #[error("the session has ended: log in again")]
    SessionEnded,
    /// The one-time token is wrong, or an admin exists already.
    #[error("the one-time token is wrong or was used already")]
    OneTimeToken,
    /// The recovery token is missing from the node's data directory, or has expired.
    #[error(
        "this node's data directory has no such recovery token: run `hearth admin recover` on its machine"
    )]
    RecoveryToken,
    /// Passwords are switched off.
    #[error("passwords are switched off (auth.passwords): sign in through the identity provider")]
    PasswordsOff,
    /// The change would last only until the user's next sign-in, or would bypass it.
    #[error(
        "this user signs in through the identity provider: change their password there, and use its groups to change their role and spaces"
    )]
    ManagedByProvider,
    /// None of the user's groups grants access.
    #[error(
        "{email} is in no group that has access; the identity provider reported {groups}. Ask an admin to \
         grant access with oidc.admin_groups or `hearth space set --member-groups`"
    )]
    NoGroup {
        /// The user's email.
        email: String,
        /// The user's groups, truncated for display.
        groups: String,
    },
    /// No trust rule accepts a job.
    #[error("{0}")]
    Untrusted(String),
    /// The space has no such trust rule.
    #[error("the space has no trust rule {0:?}")]
    NoRule(String),
    /// The space has a trust rule of this name.
    #[error("the space already has a trust rule {0:?}: remove it first, or choose another name")]
    RuleExists(String),
    /// An identity provider's token was rejected.
    #[error(transparent)]
    Oidc(#[from] oidc::Error),
    /// No such user.
    #[error("there is no user {id:?}")]
    NoUser {
        /// The id as it was given.
        id: String,
    },
    /// No such key of that user.
    #[error("there is no key {id:?}")]
    NoKey {
        /// The id as it was given.
        id: String,
    },
    /// The caller has no account, or has an API key, which cannot manage accounts.
    #[error("this operation requires the token of a user: log in")]
    NoSession,
    /// The operation requires an admin.
    #[error("{what} needs the role admin")]
    NotAdmin {
        /// The rejected operation.
        what: &'static str,
    },
    /// The user is being deleted.
    #[error("the user is being deleted")]
    Deleting,
    /// The change would leave no admin, and was not confirmed.
    #[error(
        "{0} is the last admin; without one, managing the cluster needs the admin token or `hearth admin recover`"
    )]
    LastAdmin(String),
    /// A record no longer is as the caller has read it.
    #[error("the settings were changed by another request: try again")]
    Changed,
    /// A quota is reached.
    #[error("the user already has {max} {what}, the maximum ({setting})")]
    TooMany {
        /// The kind of records.
        what: &'static str,
        /// The limit.
        max: usize,
        /// The setting that controls the limit.
        setting: &'static str,
    },
    /// The operation conflicted with a concurrent change and is not retried.
    #[error("too many concurrent changes of the record: try again")]
    Conflict,
    /// Every attempt conflicted with a concurrent change.
    #[error(transparent)]
    Contended(#[from] store::retry::ContentionError),
    /// There is no key to sign with yet.
    #[error(
        "this node cannot sign tokens yet: it has not loaded a signing key from the config store"
    )]
    NoSigningKey,
    /// The key to sign with cannot be opened.
    #[error(transparent)]
    Vault(#[from] vault::Error),
    /// A config store operation failed.
    #[error(transparent)]
    Store(#[from] store::Error),
    /// A bug, or an unreadable record.
    #[error("{0}")]
    Internal(String),
}

impl Error {
    /// The error's code.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Field { .. } => ErrorCode::InvalidRequest,
            Self::Taken { .. } | Self::Conflict | Self::Deleting => ErrorCode::Conflict,
            Self::Oidc(error) => error.code(),
            Self::ManagedByProvider | Self::RuleExists(_) | Self::LastAdmin(_) | Self::Changed => {
                ErrorCode::Conflict
            }
            Self::SignUpClosed
            | Self::PasswordsOff
            | Self::NoGroup { .. }
            | Self::NoSession
            | Self::NotAdmin { .. }
            | Self::OneTimeToken
            | Self::RecoveryToken => ErrorCode::Forbidden,
            Self::WrongCredentials | Self::Untrusted(_) | Self::SessionEnded => {
                ErrorCode::Unauthorized
            }
            Self::Throttled { .. } => ErrorCode::RateLimited,
            Self::TooMany { .. } | Self::Contended(_) => ErrorCode::Conflict,
            Self::Busy => ErrorCode::Overloaded,
            Self::NoUser { .. } | Self::NoRule(_) | Self::NoKey { .. } => ErrorCode::NotFound,
            Self::NoSigningKey => ErrorCode::StoreUnavailable,
            Self::Store(error) => error.code(),
            Self::Vault(error) => error.code(),
            Self::Internal(_) => ErrorCode::Internal,
        }
    }

    /// Whether something may have been stored.
    pub fn effect(&self) -> Effect {
        match self {
            Self::Store(error) => error.effect(),
            Self::Vault(error) => error.effect(),
            _ => Effect::Refused,
        }
    }
}

impl From<&Error> for Failure {
    fn from(error: &Error) -> Self {
        let component = match error {
            Error::Store(_) | Error::Vault(_) | Error::NoSigningKey => Component::Store,
            _ => Component::Gateway,
        };
        let failure = Self::new(error.code(), component, error.effect(), error.to_string());
        match error {
            Error::Throttled { retry_after } => failure.retry_after_ms(duration_ms(*retry_after)),
            Error::LastAdmin(_) => failure.with_reason(Reason::ConfirmationRequired),
            Error::PasswordsOff => failure.with_reason(Reason::PasswordsDisabled),
            _ => failure,
        }
    }
}
