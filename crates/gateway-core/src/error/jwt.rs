//! Errors for the tokens of identity providers, with the challenges of RFC 6750.

use http::{HeaderMap, StatusCode, header};
use protocol::ErrorCode;

use super::Error;
use crate::headers;

impl Error {
    /// The request does not have exactly one bearer token.
    pub fn jwt_required() -> Self {
        let message = "this route requires a token from its identity provider: send it as Authorization: Bearer TOKEN";
        Self::refused(StatusCode::UNAUTHORIZED, ErrorCode::Unauthorized, message)
            .with_challenge("Bearer")
    }

    /// The token lacks one of these scopes.
    pub fn insufficient_scope(required: &[String]) -> Self {
        let scopes = required.join(" ");
        let message = format!("the token lacks a scope, expected all of: {scopes}");
        let challenge = format!(r#"Bearer error="insufficient_scope", scope="{scopes}""#);
        Self::refused(StatusCode::FORBIDDEN, ErrorCode::Forbidden, message)
            .with_challenge(&challenge)
    }

    fn with_challenge(self, challenge: &str) -> Self {
        self.with_fields(HeaderMap::from_iter([(
            header::WWW_AUTHENTICATE,
            headers::text(challenge),
        )]))
    }
}

impl From<oidc::Error> for Error {
    fn from(error: oidc::Error) -> Self {
        match error {
            oidc::Error::Unavailable(_) => Self::new(StatusCode::SERVICE_UNAVAILABLE, error.into()),
            oidc::Error::SignIn(_) => Self::new(StatusCode::UNAUTHORIZED, error.into()),
            oidc::Error::Token(_) => {
                let challenge =
                    format!(r#"Bearer error="invalid_token", error_description="{error}""#);
                Self::new(StatusCode::UNAUTHORIZED, error.into()).with_challenge(&challenge)
            }
        }
    }
}
