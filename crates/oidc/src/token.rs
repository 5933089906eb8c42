//! Parses tokens and validates their claims against cluster time. `jsonwebtoken` would use the machine's clock.

use std::sync::OnceLock;
use std::time::Duration;

use jsonwebtoken::{AlgorithmFamily, Header};
use protocol::json::escape_non_ascii;
use protocol::time::duration_ms;
use serde_json::{Map, Value, json};

use crate::Error;

const TOKEN_BYTES_MAX: usize = 16 * 1024;
/// How far the provider's clock may be ahead. An expired token gets no such allowance.
const CLOCK_SKEW_MS: u64 = 60_000;

/// A token that its issuer has signed. Only the verifier gives one out.
#[derive(Debug)]
pub struct VerifiedToken {
    issuer: String,
    audiences: Vec<String>,
    scopes: Vec<String>,
    not_before_ms: u64,
    expires_at_ms: u64,
    json: String,
    /// Parsed lazily, because the parsed form is much larger than the text.
    authorization: OnceLock<Value>,
}

/// The claims of a token, to be trusted only after [`Verifier::verify`](crate::Verifier::verify).
///
/// # Errors
/// When it is not a JWT.
pub fn unverified_claims(token: &str) -> Result<Value, Error> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err(Error::Token("has more than 16 KiB"));
    }
    let claims = jsonwebtoken::dangerous::insecure_decode_claims::<Map<String, Value>>(token);
    claims.map(Value::Object).map_err(|_| Error::MALFORMED)
}

/// The values of a claim that is either a string or an array of strings.
pub(crate) fn texts(claim: &Value) -> impl Iterator<Item = &str> {
    let items = claim
        .as_array()
        .map_or_else(|| std::slice::from_ref(claim), Vec::as_slice);
    items.iter().filter_map(Value::as_str)
}

impl VerifiedToken {
    /// Reads a token whose signature the caller has yet to check.
    pub(crate) fn read(token: &str) -> Result<(Header, Self), Error> {
        let claims = unverified_claims(token)?;
        let header = jsonwebtoken::decode_header(token).map_err(|_| Error::MALFORMED)?;
        if AlgorithmFamily::Hmac.algorithms().contains(&header.alg) || header.crit.is_some() {
            return Err(Error::Token(
                "uses an algorithm or an extension that is not accepted",
            ));
        }
        let time = |name: &str| {
            Duration::try_from_secs_f64(claims[name].as_f64()?)
                .ok()
                .map(duration_ms)
        };
        let scopes = texts(&claims["scope"]).chain(texts(&claims["scp"]));
        let scopes: Vec<_> = scopes
            .flat_map(str::split_ascii_whitespace)
            .map(str::to_owned)
            .collect();
        let subject = claims["sub"].as_str().unwrap_or_default();
        let authorization = json!({"principalId": subject, "claims": claims, "scopes": scopes});
        let token = Self {
            issuer: claims["iss"].as_str().ok_or(Error::ISSUER)?.to_owned(),
            audiences: texts(&claims["aud"]).map(str::to_owned).collect(),
            scopes,
            not_before_ms: claims
                .get("nbf")
                .map_or(Some(0), |_| time("nbf"))
                .ok_or(Error::MALFORMED)?,
            expires_at_ms: time("exp").ok_or(Error::Token("has no expiry"))?,
            json: escape_non_ascii(&authorization.to_string()),
            authorization: OnceLock::new(),
        };
        Ok((header, token))
    }

    pub(crate) fn check(&self, issuer: &str, audience: &str, now_ms: u64) -> Result<(), Error> {
        if self.issuer != issuer {
            Err(Error::ISSUER)
        } else if !self.audiences.iter().any(|listed| listed == audience) {
            Err(Error::AUDIENCE)
        } else if now_ms >= self.expires_at_ms {
            Err(Error::Token("has expired"))
        } else if now_ms + CLOCK_SKEW_MS < self.not_before_ms {
            Err(Error::Token("is not valid yet"))
        } else {
            Ok(())
        }
    }

    /// Whether the token has all of these scopes.
    pub fn has_scopes(&self, required: &[String]) -> bool {
        required.iter().all(|scope| self.scopes.contains(scope))
    }

    /// The authorization context passed to functions: `principalId`, `claims` and `scopes`.
    pub fn authorization(&self) -> &Value {
        self.authorization
            .get_or_init(|| serde_json::from_str(&self.json).unwrap_or_default())
    }

    /// The authorization context as printable ASCII JSON, for use in a header.
    pub fn authorization_json(&self) -> &str {
        &self.json
    }
}
