//! Token and sign-in errors.

use protocol::{Component, Effect, ErrorCode, Failure, Reason};

/// Why a token or a sign-in is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The token is invalid. The message quotes no token content, so it is safe in a header.
    #[error("the token {0}")]
    Token(&'static str),
    /// The provider is unreachable, or its response is unusable.
    #[error("the identity provider is unavailable: {0}")]
    Unavailable(String),
    /// The provider rejected the sign-in, or its response failed validation.
    #[error("the sign-in failed: {0}")]
    SignIn(String),
}

impl Error {
    pub(crate) const MALFORMED: Self = Self::Token("is not a signed JWT");
    pub(crate) const UNSUPPORTED: Self = Self::Token(
        "uses an unsupported algorithm or extension, expected RS256, PS256 or a longer variant, ES256, ES384 or EdDSA",
    );
    pub(crate) const ISSUER: Self = Self::Token("is from another issuer");
    pub(crate) const UNKNOWN_KEY: Self = Self::Token("is not signed with a key of its issuer");
    pub(crate) const EXPIRED: Self = Self::Token("has expired");
    /// The token is meant for another service.
    pub const AUDIENCE: Self = Self::Token("is for another audience");

    /// The error's code.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Token(_) | Self::SignIn(_) => ErrorCode::Unauthorized,
            Self::Unavailable(_) => ErrorCode::Unreachable,
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let reason = match error {
            Error::EXPIRED => Some(Reason::TokenExpired),
            Error::AUDIENCE => Some(Reason::WrongAudience),
            _ => None,
        };
        Self::new(
            error.code(),
            Component::Gateway,
            Effect::Refused,
            error.to_string(),
        )
        .with_reason(reason)
    }
}
