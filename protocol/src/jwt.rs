//! The JWT requirements of a route or domain.

use serde::{Deserialize, Serialize};
use url::{Host, Url};
use utoipa::ToSchema;

/// Maximum length of an issuer, audience, scope or group.
const TEXT_BYTES_MAX: usize = 512;
const SCOPES_MAX: usize = 20;

/// What [`is_issuer`] accepts.
pub const EXPECTED_ISSUER: &str = "a URL such as https://id.example.com that matches the tokens' iss claim; http only on loopback";

/// The bearer token that each request must carry.
// Unknown fields are rejected, because a misspelled `scopes` would admit more callers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct JwtRequirement {
    /// The required `iss` claim. The provider's keys are fetched through OpenID Connect Discovery.
    pub issuer: String,
    /// A value that the `aud` claim must contain.
    pub audience: String,
    /// Scopes that must all be present in the `scope` or `scp` claim.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scopes: Vec<String>,
}

impl JwtRequirement {
    /// Checks the fields.
    ///
    /// # Errors
    /// A message that begins with the invalid field.
    pub fn check(&self) -> Result<(), String> {
        check_issuer(&self.issuer)?;
        check_text("audience", &self.audience)?;
        let count = self.scopes.len();
        if count > SCOPES_MAX {
            return Err(format!(
                "scopes has {count} entries, expected at most {SCOPES_MAX}"
            ));
        }
        for scope in &self.scopes {
            check_text("scopes", scope)?;
            // RFC 6749, section 3.3.
            if scope.contains(|c: char| !c.is_ascii_graphic() || matches!(c, '"' | '\\')) {
                return Err(format!(
                    "scopes has {scope:?}, expected one scope in each entry, in ASCII without spaces, quotes and backslashes"
                ));
            }
        }
        Ok(())
    }
}

/// Whether the URL's host is `localhost` or a loopback address.
pub fn is_loopback(url: &Url) -> bool {
    match url.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        None => false,
    }
}

/// Parses a URL, requiring HTTPS or loopback HTTP, and no embedded credentials.
pub fn secure_url(text: &str) -> Option<Url> {
    let url = Url::parse(text).ok()?;
    let is_secure = url.scheme() == "https" || (url.scheme() == "http" && is_loopback(&url));
    (is_secure && url.username().is_empty() && url.password().is_none()).then_some(url)
}

/// Whether a string is a valid issuer URL.
pub fn is_issuer(text: &str) -> bool {
    check_text("", text).is_ok()
        && !text.contains(['?', '#', ' '])
        && !text.contains("/.well-known/")
        && secure_url(text).is_some()
}

pub(crate) fn check_issuer(issuer: &str) -> Result<(), String> {
    check_text("issuer", issuer)?;
    if is_issuer(issuer) {
        return Ok(());
    }
    Err(format!("issuer is {issuer:?}, expected {EXPECTED_ISSUER}"))
}

/// Checks a text that is compared with a claim.
///
/// # Errors
/// A message that begins with `field`.
pub fn check_text(field: &str, text: &str) -> Result<(), String> {
    let is_plain = text == text.trim() && !text.contains(char::is_control);
    if is_plain && (1..=TEXT_BYTES_MAX).contains(&text.len()) {
        return Ok(());
    }
    let shown = &text[..text.floor_char_boundary(100)];
    Err(format!(
        "{field} is {shown:?}, expected 1 to {TEXT_BYTES_MAX} bytes without control characters or surrounding spaces"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_requirement_names_its_field() {
        #[rustfmt::skip]
        let cases = [
            ("https://id.example.com/realms/a", "shop", "orders:read", None),
            ("http://127.0.0.1:9000", "shop", "a", None),
            ("http://id.example.com", "shop", "a", Some("issuer")),
            ("id.example.com", "shop", "a", Some("issuer")),
            ("https://me:secret@id.example.com", "shop", "a", Some("issuer")),
            ("https://id.example.com/.well-known/openid-configuration", "shop", "a", Some("issuer")),
            ("https://id.example.com", "", "a", Some("audience")),
            ("https://id.example.com", "shop", "read write", Some("scopes")),
            ("https://id.example.com", "shop", "a\"", Some("scopes")),
        ];
        for (issuer, audience, scope, field) in cases {
            let requirement = JwtRequirement {
                issuer: issuer.into(),
                audience: audience.into(),
                scopes: vec![scope.into()],
            };
            let why = requirement.check().err();
            assert_eq!(
                why.as_ref().and_then(|why| why.split(' ').next()),
                field,
                "{requirement:?}"
            );
        }
    }
}
