//! Errors for the tokens of identity providers, with the challenges of RFC 6750.

use http::{HeaderMap, StatusCode, header};
use protocol::ErrorCode;
use protocol::jwt::TokenLocation;

use super::Error;
use crate::headers;

impl Error {
    /// The request does not have exactly one bearer token.
    pub fn jwt_required() -> Self {
        let message = "this route requires a token from its identity provider: send it as Authorization: Bearer TOKEN";
        Self::refused(StatusCode::UNAUTHORIZED, ErrorCode::Unauthorized, message)
            .with_challenge("Bearer")
    }

    /// The request does not have exactly one token in the header or cookie that its route names.
    pub fn jwt_required_in(location: &TokenLocation) -> Self {
        let place = match location {
            TokenLocation::Header(name) => format!("header {name}"),
            TokenLocation::Cookie(name) => format!("cookie {name}"),
        };
        let message = format!(
            "this route requires a token from its identity provider: send it once, in the {place}"
        );
        Self::refused(StatusCode::UNAUTHORIZED, ErrorCode::Unauthorized, message)
            .with_challenge("Bearer")
    }

    /// A claim of the token does not have the required value, which the client does not learn.
    pub fn unmet_claim(name: &str) -> Self {
        let message = format!("the token's claim {name:?} does not have the required value");
        let challenge = r#"Bearer error="insufficient_scope", error_description="the token lacks a required claim""#;
        Self::refused(StatusCode::FORBIDDEN, ErrorCode::Forbidden, message)
            .with_challenge(challenge)
    }

    /// A page of an origin that is not listed tried to act with the user's cookie.
    pub fn foreign_origin() -> Self {
        let message =
            "the request's origin may not use a token from a cookie: list it in jwt.origins";
        let challenge = r#"Bearer error="invalid_request", error_description="the origin is not in jwt.origins""#;
        Self::refused(StatusCode::FORBIDDEN, ErrorCode::Forbidden, message)
            .with_challenge(challenge)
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
