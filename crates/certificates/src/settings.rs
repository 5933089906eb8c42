//! Validates the ACME settings and decides which hosts they cover.

use protocol::certificate::AcmeSettings;
use reqwest::Url;
use rustls::RootCertStore;

use crate::certificate::parse_certificates;

/// RFC 5321, section 4.5.3.1.3.
const EMAIL_LEN_MAX: usize = 254;
const URL_LEN_MAX: usize = 2048;

/// Names that are reserved or common in private networks. Public CAs do not issue for them or their subdomains.
const PRIVATE_NAMES: [&str; 17] = [
    "alt",
    "arpa",
    "corp",
    "example",
    "example.com",
    "example.net",
    "example.org",
    "home",
    "internal",
    "intranet",
    "invalid",
    "lan",
    "local",
    "localdomain",
    "localhost",
    "onion",
    "test",
];

pub(crate) fn check(settings: &AcmeSettings) -> Result<(), String> {
    let email = &settings.email;
    let directory = &settings.directory;
    if !is_email(email) {
        return Err(format!(
            "email: {email:?} is invalid, expected one address, such as ops@example.com"
        ));
    }
    let is_https = Url::parse(directory).is_ok_and(|url| url.scheme() == "https");
    // The ACME client panics on a URL that `Uri` rejects.
    if !is_https || directory.len() > URL_LEN_MAX || directory.parse::<http::Uri>().is_err() {
        return Err(format!(
            "directory: {directory:?} is invalid, expected a URL that begins with https://"
        ));
    }
    let Some(pem) = &settings.directory_ca else {
        return Ok(());
    };
    let mut roots = RootCertStore::empty();
    for root in parse_certificates("directoryCa", pem)? {
        let added = roots.add(root);
        added.map_err(|error| format!("directoryCa: expected X.509 certificates, but {error}"))?;
    }
    Ok(())
}

/// Whether the CA may issue a certificate for a host. Any CA other than Let's Encrypt may be private, so it covers all
/// hosts.
pub(crate) fn covers(settings: &AcmeSettings, host: &str) -> bool {
    let is_below = |name: &&str| {
        let rest = host.strip_suffix(*name);
        rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    };
    !settings.directory.contains(".api.letsencrypt.org/") || !PRIVATE_NAMES.iter().any(is_below)
}

fn is_email(text: &str) -> bool {
    // Other characters are special in a `mailto` URL.
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_+'=".contains(&byte);
    let is_part = |part: &str| !part.is_empty() && part.bytes().all(is_allowed);
    let parts = text.split_once('@');
    text.len() <= EMAIL_LEN_MAX
        && parts.is_some_and(|(name, host)| is_part(name) && is_part(host) && host.contains('.'))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::acme;

    #[test]
    fn invalid_settings_name_their_field() {
        assert_eq!(check(&acme()), Ok(()));
        for (field, value) in [
            ("email", "ops"),
            ("email", "a@shop.dev,b@shop.dev"),
            ("directory", "http://ca.internal/dir"),
            ("directory", "https://ca.internal/a dir"),
            ("directoryCa", "text"),
        ] {
            let mut settings = json!(acme());
            settings[field] = json!(value);
            let error = check(&serde_json::from_value(settings).unwrap()).unwrap_err();
            assert!(error.starts_with(&format!("{field}: ")), "{error}");
        }
    }

    #[test]
    fn private_names_are_ordered_only_from_a_private_authority() {
        let private = AcmeSettings {
            directory: "https://ca.internal/dir".to_owned(),
            ..acme()
        };
        for (host, is_public) in [
            ("shop.dev", true),
            ("myexample.com", true),
            ("test.shop.dev", true),
            ("shop.localhost", false),
            ("example.com", false),
            ("shop.home.arpa", false),
        ] {
            assert_eq!(covers(&acme(), host), is_public, "{host}");
            assert!(covers(&private, host), "{host}");
        }
    }
}
