//! Builds the HTTP clients for a registry: with or without TLS, and with the certificates of private authorities.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use oci_client::Reference;
use oci_client::client::{Certificate, CertificateEncoding, ClientConfig, ClientProtocol};

use super::{RegistryOptions, root_cause};
use crate::Error;

/// A download that pauses for this long has failed.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Clients {
    pub(super) oci: oci_client::Client,
    /// For the requests that `oci` cannot make.
    pub(super) http: reqwest::Client,
    /// Scheme, host and port of the registry.
    pub(super) origin: String,
}

/// Blocks while it reads certificates.
pub(super) fn build(reference: &Reference, options: &RegistryOptions) -> Result<Clients, Error> {
    let registry = reference.registry();
    let dir = options.certificates_dir.join(registry);
    let unusable = |error: &dyn std::error::Error| {
        Error::Unavailable(format!(
            "certificates cannot be loaded: {}; install the package ca-certificates, and check {}",
            root_cause(error),
            dir.display()
        ))
    };
    let authorities = read_authorities(&dir).map_err(|error| unusable(&error))?;
    let (scheme, protocol) = match uses_tls(registry, &options.insecure, !authorities.is_empty()) {
        true => ("https", ClientProtocol::Https),
        false => ("http", ClientProtocol::Http),
    };
    let origin = format!("{scheme}://{}", reference.resolve_registry());
    let user_agent = concat!("hearth/", env!("CARGO_PKG_VERSION"));
    let mut http = reqwest::Client::builder().user_agent(user_agent);
    let mut config = ClientConfig {
        protocol,
        read_timeout: Some(READ_TIMEOUT),
        user_agent,
        ..ClientConfig::default()
    };
    if is_loopback(registry) {
        http = http.no_proxy();
        // Only a proxy of its own turns off those of the environment. This one applies to no host.
        config.http_proxy = Some(origin.clone());
        config.no_proxy = Some("*,0.0.0.0/0,::/0".into());
    }
    if !authorities.is_empty() {
        // oci-client panics on a machine without a certificate store. Without authorities, building `http` detects that.
        reqwest::Client::builder()
            .build()
            .map_err(|error| unusable(&error))?;
    }
    for data in authorities {
        let bundle = reqwest::Certificate::from_pem_bundle(&data);
        http = http.tls_certs_merge(bundle.map_err(|error| unusable(&error))?);
        let encoding = CertificateEncoding::Pem;
        config
            .extra_root_certificates
            .push(Certificate { encoding, data });
    }
    let http = http.build().map_err(|error| unusable(&error))?;
    let oci = oci_client::Client::try_from(config).map_err(|error| unusable(&error))?;
    Ok(Clients { oci, http, origin })
}

fn read_authorities(dir: &Path) -> io::Result<Vec<Vec<u8>>> {
    let mut authorities = Vec::new();
    if dir.is_dir() {
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "crt") {
                authorities.push(fs::read(path)?);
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
