//! HTTP basic authentication (RFC 7617) for domains.

use std::net::{IpAddr, Ipv4Addr};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use gateway_core::client::Client;
use gateway_core::{Error, GatewayState};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, header};
use protocol::Domain;
use protocol::domain::BasicAuth;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

/// Checks the request's password, and removes it from the request.
pub(super) async fn verify(
    shared: &GatewayState,
    domain: &Domain,
    required: &BasicAuth,
    parts: &mut Parts,
) -> Result<(), Error> {
    let prompt = || Error::password_required(domain.name.host());
    // Browsers first ask without a password, so that does not count as a failed attempt.
    let sent = parts.headers.remove(header::AUTHORIZATION);
    let sent = sent.as_ref().and_then(credentials).ok_or_else(prompt)?;
    let secrets = shared.catalog().secrets();
    let password = secrets.open_password(&domain.space, &required.secret).await;
    let password = password.ok_or_else(|| Error::unenforceable("basicAuth"))?;
    let is_correct = is_match(&sent, &required.user, password.expose());
    let client = parts.extensions.get::<Client>();
    let address = client.map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |client| client.address);
    (shared.shares.passwords)
        .record(address, (&domain.space, &required.secret), is_correct)
        .map_err(Error::too_many_passwords)?;
    if is_correct { Ok(()) } else { Err(prompt()) }
}

/// Removes the credentials of the domain's user, which browsers also send to public paths. Other credentials belong to
/// the function.
pub(super) fn remove(required: &BasicAuth, fields: &mut HeaderMap) {
    let is_of_user = |sent: Vec<u8>| {
        let rest = sent.strip_prefix(required.user.as_bytes());
        rest.is_some_and(|rest| rest.starts_with(b":"))
    };
    let values = fields.get_all(header::AUTHORIZATION);
    if values.iter().filter_map(credentials).any(is_of_user) {
        fields.remove(header::AUTHORIZATION);
    }
}

/// Decodes `USER:PASSWORD` from an `Authorization` header, as UTF-8. Some clients, such as Python's requests, send Latin-1.
fn credentials(value: &HeaderValue) -> Option<Vec<u8>> {
    let (scheme, encoded) = value.as_bytes().split_at_checked("basic ".len())?;
    if !scheme.eq_ignore_ascii_case(b"basic ") {
        return None;
    }
    let decoded = STANDARD.decode(encoded.trim_ascii()).ok()?;
    let text = String::from_utf8(decoded).unwrap_or_else(|error| {
        error
            .as_bytes()
            .iter()
            .map(|byte| char::from(*byte))
            .collect()
    });
    Some(text.into_bytes())
}

/// Compares digests, so that the time reveals neither the password's content nor its length.
fn is_match(sent: &[u8], user: &str, secret: &[u8]) -> bool {
    // A secret that was read from a file often ends with a line break, which nobody can type into a prompt.
    let password = secret.trim_suffix(b"\n");
    let password = password.trim_suffix(b"\r");
    let expected = Sha256::new()
        .chain_update(user)
        .chain_update(":")
        .chain_update(password)
        .finalize();
    let is_equal = Sha256::digest(sent)[..].ct_eq(&expected[..]);
    bool::from(is_equal) && !password.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_user_and_password_match() {
        for (sent, secret, expected) in [
            ("team:pass", "pass", true),
            ("team:pass", "pass\r\n", true),
            ("team:a:b\u{fc}", "a:b\u{fc}", true),
            ("team:pas", "pass", false),
            ("team:pass ", "pass", false),
            ("Team:pass", "pass", false),
            ("teampass", "pass", false),
            ("team:", "\n", false),
        ] {
            let is_correct = is_match(sent.as_bytes(), "team", secret.as_bytes());
            assert_eq!(is_correct, expected, "{sent:?} {secret:?}");
        }
    }

    #[test]
    fn credentials_need_the_basic_scheme_and_base64() {
        for (value, expected) in [
            ("Basic YTpi", Some("a:b")),
            ("bAsIc   YTpi", Some("a:b")),
            ("Bearer YTpi", None),
            ("Basic a:b", None),
            ("Basic", None),
        ] {
            let decoded = credentials(&HeaderValue::from_static(value));
            assert_eq!(decoded.as_deref(), expected.map(str::as_bytes), "{value}");
        }
    }
}
