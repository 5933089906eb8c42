//! Builds the HTTP client for a registry, with optional TLS and private CA certificates.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use http_client::{OutboundPolicy, UrlSource};
use oci_spec::distribution::Reference;
use reqwest::Certificate;
use reqwest::redirect::Policy;
use support::root_cause;
use url::Url;

use super::guard::Guard;
use super::{Credentials, RegistryOptions};
use crate::Error;

/// A download that pauses for this long has failed.
const READ_TIMEOUT: Duration = Duration::from_mins(1);

pub(super) struct Client {
    pub(super) http: reqwest::Client,
    /// Scheme, host and port of the registry.
    pub(super) origin: Url,
    /// `None` if the registry may refer to any address.
    pub(super) guard: Option<Arc<Guard>>,
}

impl Client {
    /// The URL of a path below the registry's `/v2/`.
    pub(super) fn url(&self, path: &str) -> Url {
        let mut url = self.origin.clone();
        url.set_path(&format!("/v2/{path}"));
        url
    }
}

/// Blocks while it reads certificates.
pub(super) fn build(
    reference: &Reference,
    credentials: &Credentials,
    options: &RegistryOptions,
) -> Result<Client, Error> {
    let registry = reference.registry();
    let dir = options.certificates_dir.join(registry);
    let unusable = |error: &dyn std::error::Error| {
        Error::Unavailable(format!(
            "certificates cannot be loaded: {}; check {}",
            root_cause(error),
            dir.display()
        ))
    };
    let authorities = read_authorities(&dir).map_err(|error| unusable(&error))?;
    let has_tls = uses_tls(registry, &options.insecure, !authorities.is_empty());
    let scheme = if has_tls { "https" } else { "http" };
    // This is the name in Docker's list of hosts that firewalls must allow.
    let host = match reference.resolve_registry() {
        "index.docker.io" => "registry-1.docker.io",
        host => host,
    };
    let origin = parse_origin(&format!("{scheme}://{host}"))?;
    let mut guard = None;
    if let (Credentials::Anonymous, Some(policy)) = (credentials, policy_for(registry, options)) {
        guard = Guard::new(policy, origin.clone()).map(Arc::new);
    }
    // A user names the image, but registries are reached as a container engine reaches them: through the operator's proxy.
    let http = http_client::build(&UrlSource::Operator, |mut builder| {
        for pem in &authorities {
            builder = builder.tls_certs_merge(Certificate::from_pem_bundle(pem)?);
        }
        // Registries redirect to their storage. The client sends no credentials to another host.
        let builder = match &guard {
            Some(guard) => builder
                .dns_resolver(Arc::new(guard.policy.clone()))
                .redirect(checked_redirects(Arc::clone(guard))),
            None => builder.redirect(Policy::default()),
        };
        builder.read_timeout(READ_TIMEOUT).build()
    });
    let http = http.map_err(|error| unusable(&error))?;
    Ok(Client {
        http,
        origin,
        guard,
    })
}

/// The policy that applies to a registry. None applies to Docker Hub, or to a registry that the operator has configured.
pub(super) fn policy_for<'a>(
    registry: &str,
    options: &'a RegistryOptions,
) -> Option<&'a OutboundPolicy> {
    let policy = options.policy.as_deref()?;
    let mut listed = options.insecure.iter().chain(&options.with_credentials);
    let is_trusted = registry == "docker.io"
        || listed.any(|name| name.eq_ignore_ascii_case(registry))
        || options.certificates_dir.join(registry).is_dir();
    (!is_trusted).then_some(policy)
}

pub(super) fn parse_origin(origin: &str) -> Result<Url, Error> {
    Url::parse(origin)
        .map_err(|error| Error::Invalid(format!("the registry {origin} is invalid: {error}")))
}

fn checked_redirects(guard: Arc<Guard>) -> Policy {
    Policy::custom(move |attempt| match guard.check(attempt.url()) {
        Ok(()) => Policy::default().redirect(attempt),
        Err(error) => attempt.error(error),
    })
}

fn read_authorities(dir: &Path) -> io::Result<Vec<Vec<u8>>> {
    let mut authorities = Vec::new();
    if dir.is_dir() {
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "crt") {
                authorities.push(support::input::read_text(&path)?.into_bytes());
            }
        }
    }
    Ok(authorities)
}

fn uses_tls(registry: &str, insecure: &[String], has_authority: bool) -> bool {
    let is_listed = insecure
        .iter()
        .any(|name| name.eq_ignore_ascii_case(registry));
    !is_listed && (has_authority || !is_loopback(registry))
}

fn is_loopback(registry: &str) -> bool {
    let host = registry.rsplit_once(':').map_or(registry, |(host, _)| host);
    host == "localhost"
        || host
            .parse()
            .is_ok_and(|address: IpAddr| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_and_listed_registries_use_plain_http() {
        let insecure = ["plain.test:5000".to_owned()];
        for (registry, has_authority, expected) in [
            ("localhost", false, false),
            ("127.0.0.2:5000", false, false),
            ("localhost:5000", true, true),
            ("plain.test:5000", false, false),
            ("plain.test", false, true),
            ("localhost.test", false, true),
            ("127.0.0.1.test:5000", false, true),
        ] {
            assert_eq!(
                uses_tls(registry, &insecure, has_authority),
                expected,
                "{registry}"
            );
        }
    }
}
