//! Parses tokens and validates their claims against cluster time. `jsonwebtoken` would use the machine's clock.

use std::collections::BTreeMap;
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
/// Google documents both spellings of its `iss` claim.
const GOOGLE_LEGACY_ISSUER: &str = "accounts.google.com";
const GOOGLE_ISSUER: &str = "https://accounts.google.com";
/// The member of the `events` claim that marks a logout token (OpenID Connect Back-Channel Logout, section 2.4).
const LOGOUT_EVENT: &str = "http://schemas.openid.net/event/backchannel-logout";

/// What a token is presented for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A person or a CI job obtains a Hearth credential. An admin chose the issuer, and the token must have `aud`.
    Login,
    /// A client calls a route or a domain. Any member may have chosen the issuer.
    Request,
}

/// What one caller expects of a token.
#[derive(Clone, Copy)]
pub(crate) struct Expected<'a> {
    pub(crate) purpose: Purpose,
    pub(crate) issuer: &'a str,
    pub(crate) jwks_url: Option<&'a str>,
    pub(crate) audience: &'a str,
}

impl<'a> Expected<'a> {
    pub(crate) fn of_login(issuer: &'a str, audience: &'a str) -> Self {
        Self {
            purpose: Purpose::Login,
            issuer,
            jwks_url: None,
            audience,
        }
    }
}

/// A token that its issuer has signed. Only the verifier gives one out.
#[derive(Debug)]
pub struct VerifiedToken {
    issuer: String,
    audiences: Vec<String>,
    /// The claims `client_id` and `azp`, if the token has no `aud`.
    clients: Vec<String>,
    scopes: Vec<String>,
    not_before_ms: u64,
    expires_at_ms: u64,
    json: String,
    /// Parsed lazily, because the parsed form is much larger than the text.
    authorization: OnceLock<Value>,
}

/// The claims of a token, to be trusted only after [`Verifier::verify_ci`](crate::Verifier::verify_ci).
///
/// # Errors
/// When it is not a JWT.
pub fn unverified_claims(token: &str) -> Result<Value, Error> {
    check_size(token)?;
    decode_claims(token)
}

/// Limits the size of a token that a client sent.
pub(crate) fn check_size(token: &str) -> Result<(), Error> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err(Error::Token("has more than 16 KiB"));
    }
    Ok(())
}

fn decode_claims(token: &str) -> Result<Value, Error> {
    let claims = jsonwebtoken::dangerous::insecure_decode_claims::<Map<String, Value>>(token);
    claims.map(Value::Object).map_err(|_| Error::MALFORMED)
}

/// Whether a claim is missing or empty. Some providers send an empty `aud` instead of none.
fn is_absent(claim: &Value) -> bool {
    claim.is_null() || claim == "" || claim.as_array().is_some_and(Vec::is_empty)
}

/// The values of a claim that is either a string or an array of strings.
fn texts(claim: &Value) -> impl Iterator<Item = &str> {
    let items = claim
        .as_array()
        .map_or_else(|| std::slice::from_ref(claim), Vec::as_slice);
    items.iter().filter_map(Value::as_str)
}

impl VerifiedToken {
    /// Reads a token whose signature the caller has yet to check.
    pub(crate) fn read(token: &str) -> Result<(Header, Self), Error> {
        let claims = decode_claims(token)?;
        let header = jsonwebtoken::decode_header(token).map_err(|_| Error::UNSUPPORTED)?;
        if AlgorithmFamily::Hmac.algorithms().contains(&header.alg) || header.crit.is_some() {
            return Err(Error::UNSUPPORTED);
        }
        if claims["events"].get(LOGOUT_EVENT).is_some() {
            return Err(Error::Token("is a logout token"));
        }
        let issuer = match claims["iss"].as_str().ok_or(Error::ISSUER)? {
            GOOGLE_LEGACY_ISSUER => GOOGLE_ISSUER,
            issuer => issuer,
        };
        let clients = ["client_id", "azp"]
            .into_iter()
            .filter(|_| is_absent(&claims["aud"]))
            .filter_map(|name| claims[name].as_str());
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
            issuer: issuer.to_owned(),
            audiences: texts(&claims["aud"]).map(str::to_owned).collect(),
            clients: clients.map(str::to_owned).collect(),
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

    pub(crate) fn check(&self, expected: Expected<'_>, now_ms: u64) -> Result<(), Error> {
        let lists = |values: &[String]| values.iter().any(|value| value == expected.audience);
        let has_audience = lists(&self.audiences)
            || (expected.purpose == Purpose::Request && lists(&self.clients));
        if self.issuer != expected.issuer {
            Err(Error::ISSUER)
        } else if !has_audience {
            Err(Error::AUDIENCE)
        } else if now_ms >= self.expires_at_ms {
            Err(Error::EXPIRED)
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

    /// The name of the first required claim that neither equals its value nor is an array with an equal element.
    pub fn unmet_claim<'a>(&self, required: &'a BTreeMap<String, Value>) -> Option<&'a str> {
        let unmet = required.iter().find(|(name, value)| {
            let claims = &self.authorization()["claims"];
            let claim = if name.starts_with('/') {
                claims.pointer(name)
            } else {
                claims.get(name.as_str())
            };
            match claim {
                Some(Value::Array(elements)) => !elements.contains(value),
                claim => claim != Some(*value),
            }
        });
        unmet.map(|(name, _)| name.as_str())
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
