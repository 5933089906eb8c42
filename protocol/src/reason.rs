//! The reason and the field of an error. Programs decide by these instead of its message, which may be reworded.

use std::fmt;

use serde::de::value::{Error as ValueError, StrDeserializer};
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

#[cfg(test)]
mod tests;

/// The cause of an error, where its code is too general to act on. Later versions may add reasons.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// A record with this ID already exists.
    RecordExists,
    /// The record that the request is about does not exist.
    RecordNotFound,
    /// The application does not exist.
    ApplicationNotFound,
    /// Another release of the application is in progress.
    ReleaseInProgress,
    /// The change would destroy or expose something. Nothing was changed, and `confirm=true` allows it.
    ConfirmationRequired,
    /// The function belongs to another application.
    FunctionTaken,
    /// The host belongs to another space.
    HostTaken,
    /// No admin has allowed the host for the space.
    HostNotAllowed,
    /// A record refers to a secret that is not set.
    SecretNotSet,
    /// Backups cannot be scheduled before an admin has taken the recovery key.
    RecoveryKeyRequired,
    /// The new record of a function did not start or did not pass its check, so it was not stored.
    CheckFailed,
    /// A function did not pass its check with the new value of a secret.
    SecretCheckFailed,
    /// The image does not exist, or cannot be fetched now.
    ImageUnavailable,
    /// No node may run functions of type `process`.
    ProcessesDisabled,
    /// The limit is zero, so waiting does not help.
    LimitIsZero,
    /// The caller lacks access to the space.
    SpaceAccessDenied,
    /// Logins with a password are disabled.
    PasswordsDisabled,
    /// The identity provider's token has expired.
    TokenExpired,
    /// The identity provider's token is for another audience.
    WrongAudience,
    /// A plain HTTP request reached a TLS listener.
    TlsRequired,
    /// The node's first instance is still starting, and another node has a free slot.
    InstanceStarting,
    /// The call left a node's queue because another node has a free slot.
    SlotFreeElsewhere,
    /// A Lambda runtime or extension did not initialise in time.
    InitTimeout,
    /// A Lambda extension failed during initialisation.
    ExtensionInitFailed,
    /// The function's response exceeds its size limit.
    ResponseTooLarge,
}

impl Reason {
    /// Parses a reason's name; `None` if this version does not know it.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::deserialize(StrDeserializer::<ValueError>::new(name)).ok()
    }

    /// Deserializes an optional reason. An unknown one is absent, because it must not hide the rest of the error.
    pub(crate) fn if_known<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Self>, D::Error> {
        let name = Option::<String>::deserialize(input)?;
        Ok(name.as_deref().and_then(Self::from_name))
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// The path of the field that an error is about, such as `functions.web.domains`. It is always a valid header value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String")]
pub struct FieldPath(String);

crate::schema::text_schema!(FieldPath);

impl FieldPath {
    const BYTES_MAX: usize = 512;

    /// The path as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Paths can contain client input. One that is too long, or is not visible ASCII, becomes the path of an enclosing field.
impl From<String> for FieldPath {
    fn from(mut path: String) -> Self {
        let bytes = path.bytes().take(Self::BYTES_MAX);
        let valid_len = bytes.take_while(u8::is_ascii_graphic).count();
        if valid_len < path.len() {
            path.truncate(path[..valid_len].rfind(['.', '[']).unwrap_or(0));
        }
        Self(path)
    }
}
