//! The JWT requirements of a route or domain.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use url::{Host, Url};
use utoipa::ToSchema;

/// Maximum length of an issuer, audience, scope or group.
const TEXT_BYTES_MAX: usize = 512;
/// The maximum number of scopes, of claims and of origins.
const ENTRIES_MAX: usize = 20;

/// What [`is_issuer`] accepts.
pub const EXPECTED_ISSUER: &str = "a URL such as https://id.example.com that matches the tokens' iss claim; http only on loopback";

/// The token that each request must carry.
// Unknown fields are rejected, because a misspelled `scopes` would admit more callers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct JwtRequirement {
    /// The required `iss` claim.
    pub issuer: String,
    /// A value that the `aud` claim must contain. In a token without `aud`, it must equal `client_id` or `azp`.
    pub audience: String,
    /// Scopes that must all be present in the `scope` or `scp` claim.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scopes: Vec<String>,
    /// Required claims. Each must equal the given string, boolean or integer, or be an array with an equal element. A
    /// name that begins with `/` is a path, such as `/realm_access/roles`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub claims: BTreeMap<String, Value>,
    /// The URL of the provider's keys. By default, it is found through OpenID Connect Discovery.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub jwks_url: Option<String>,
    /// The header or cookie that carries the token. A request without it may use `Authorization`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<TokenLocation>,
    /// The origins of other pages that may send credentials, such as `https://shop.example.com`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub origins: Vec<String>,
}

/// The part of a request that carries its token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum TokenLocation {
    /// The name of a header.
    Header(String),
    /// The name of a cookie.
    Cookie(String),
}

/// Identifies a set of signing keys. Any member can pair any issuer with their own URL, so the issuer alone does not.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeySource {
    /// The `iss` claim of the tokens.
    pub issuer: String,
    /// The URL of the keys, unless they are found through discovery.
    pub jwks_url: Option<String>,
}

impl JwtRequirement {
    /// Checks the fields.
    ///
    /// # Errors
    /// A message that begins with the invalid field.
    pub fn check(&self) -> Result<(), String> {
        check_issuer(&self.issuer)?;
        check_text("audience", &self.audience)?;
        for (field, count) in [
            ("scopes", self.scopes.len()),
            ("claims", self.claims.len()),
            ("origins", self.origins.len()),
        ] {
            if count > ENTRIES_MAX {
                return Err(format!(
                    "{field} has {count} entries, expected at most {ENTRIES_MAX}"
                ));
            }
        }
        for scope in &self.scopes {
            check_scope(scope)?;
        }
        for (name, value) in &self.claims {
            check_claim(name, value)?;
        }
        for origin in &self.origins {
            check_origin(origin)?;
        }
        self.jwks_url.as_deref().map_or(Ok(()), check_jwks_url)?;
        self.from.as_ref().map_or(Ok(()), TokenLocation::check)
    }

    /// The optional fields that are set, and that a node must understand to serve the record.
    pub fn restrictions(&self) -> Vec<&'static str> {
        let options = [
            ("jwt.claims", !self.claims.is_empty()),
            ("jwt.jwksUrl", self.jwks_url.is_some()),
            ("jwt.from", self.from.is_some()),
            ("jwt.origins", !self.origins.is_empty()),
        ];
        let set = options.into_iter().filter(|(_, is_set)| *is_set);
        set.map(|(name, _)| name).collect()
    }

    /// The keys that must have signed the token.
    pub fn key_source(&self) -> KeySource {
        KeySource {
            issuer: self.issuer.clone(),
            jwks_url: self.jwks_url.clone(),
        }
    }
}

impl TokenLocation {
    fn check(&self) -> Result<(), String> {
        let (field, name) = match self {
            Self::Header(name) => ("from.header", name),
            Self::Cookie(name) => ("from.cookie", name),
        };
        check_text(field, name)?;
        // RFC 9110, section 5.6.2.
        if name.contains(|c: char| !c.is_ascii_alphanumeric() && !"!#$%&'*+-.^_`|~".contains(c)) {
            return Err(format!(
                "{field} is {name:?}, expected a name without spaces or separators"
            ));
        }
        // Reading the whole header would skip the origin check that cookies need.
        if matches!(self, Self::Header(name) if name.eq_ignore_ascii_case("cookie")) {
            return Err(format!(
                "{field} is {name:?}, expected another header; use from.cookie for a cookie"
            ));
        }
        Ok(())
    }
}

impl KeySource {
    /// The keys that an issuer's discovery document names.
    pub fn discovered(issuer: &str) -> Self {
        Self {
            issuer: issuer.to_owned(),
            jwks_url: None,
        }
    }
}

impl fmt::Display for KeySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.jwks_url {
            Some(url) => write!(f, "{} at {url}", self.issuer),
            None => f.write_str(&self.issuer),
        }
    }
}

fn check_scope(scope: &str) -> Result<(), String> {
    check_text("scopes", scope)?;
    // RFC 6749, section 3.3.
    if scope.contains(|c: char| !c.is_ascii_graphic() || matches!(c, '"' | '\\')) {
        return Err(format!(
            "scopes has {scope:?}, expected one scope in each entry, in ASCII without spaces, quotes and backslashes"
        ));
    }
    Ok(())
}

fn check_claim(name: &str, value: &Value) -> Result<(), String> {
    check_text("claims name", name)?;
    match value {
        Value::String(text) => check_text(&format!("claims.{name}"), text),
        Value::Bool(_) => Ok(()),
        Value::Number(number) if !number.is_f64() => Ok(()),
        _ => Err(format!(
            "claims.{name} is {:.100}, expected one string, boolean or integer; name a nested claim by its path, such as \"/realm_access/roles\"",
            value.to_string()
        )),
    }
}

/// Origins are compared byte by byte, so each must be spelled as browsers send it.
fn check_origin(origin: &str) -> Result<(), String> {
    check_text("origins", origin)?;
    let url = Url::parse(origin).ok().filter(|_| !origin.contains('*'));
    let expected = match url {
        Some(url) if url.origin().is_tuple() => url.origin().ascii_serialization(),
        // Mobile applications have schemes of their own, as in `capacitor://localhost`.
        Some(url) if url.has_host() => format!("{}://{}", url.scheme(), url.authority()),
        _ => {
            return Err(format!(
                "origins has {origin:?}, expected an origin without wildcards, such as https://shop.example.com"
            ));
        }
    };
    if origin == expected {
        return Ok(());
    }
    Err(format!("origins has {origin:?}, expected {expected:?}"))
}

fn check_jwks_url(url: &str) -> Result<(), String> {
    check_text("jwksUrl", url)?;
    if secure_url(url).is_some() && !url.contains(['#', ' ']) {
        return Ok(());
    }
    Err(format!(
        "jwksUrl is {url:?}, expected a URL such as https://id.example.com/keys; http only on loopback"
    ))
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
    use serde_json::json;

    use super::*;

    #[test]
    fn options_are_checked() {
        #[rustfmt::skip]
        let cases = [
            ("claims", json!({"hd": "example.com", "email_verified": true, "/a/b": 2}), ""),
            ("claims", json!({"roles": ["a", "b"]}), "claims.roles is [\"a\",\"b\"], expected one string"),
            ("claims", json!({"hd": null}), "claims.hd is null"),
            ("claims", json!({"hd": ""}), "claims.hd is \"\""),
            ("claims", json!({"": "a"}), "claims name is \"\""),
            ("jwksUrl", json!("https://id.example.com/keys?p=sign_in"), ""),
            ("jwksUrl", json!("http://id.example.com/keys"), "jwksUrl is"),
            ("from", json!({"cookie": "__Host-session"}), ""),
            ("from", json!({"cookie": "a=b"}), "from.cookie is \"a=b\""),
            ("from", json!({"header": "Cookie"}), "use from.cookie"),
            ("origins", json!(["https://a.example", "http://localhost:5173", "capacitor://localhost"]), ""),
            ("origins", json!(["https://A.example:443/"]), "expected \"https://a.example\""),
            ("origins", json!(["https://*.example.com"]), "without wildcards"),
            ("origins", json!(["null"]), "origins has \"null\""),
            ("origins", json!(vec!["https://a.example"; 21]), "origins has 21 entries"),
        ];
        for (field, value, expected) in cases {
            let sent =
                json!({"issuer": "https://id.example.com", "audience": "shop", field: value});
            let requirement = JwtRequirement::deserialize(&sent).unwrap();
            let why = requirement.check().err().unwrap_or_default();
            assert_eq!(why.is_empty(), expected.is_empty(), "{sent}: {why}");
            assert!(why.contains(expected), "{sent}: {why}");
            assert_eq!(requirement.restrictions(), [format!("jwt.{field}")]);
            assert_eq!(json!(requirement), sent);
        }
    }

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
                ..JwtRequirement::default()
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
