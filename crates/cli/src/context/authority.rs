//! Fetches a cluster's CA certificate. The first download is verified by hash, and later ones by the previous CA.

use reqwest::StatusCode;

use crate::api::types::ClusterCa;
use crate::api::{Api, Certificates, Trust, paths};
use crate::failure::{Exit, Failure};
use crate::options::Options;

/// Fetches the CA certificate, and checks that it matches `hash` and signed the node's certificate.
pub(super) async fn fetch(options: &Options, hash: &str) -> Result<Certificates, Failure> {
    let url = &options.api;
    if url.scheme() != "https" {
        let message = format!("--api is {url}, expected an https:// URL with --ca-hash");
        return Err(Failure::usage(message));
    }
    let api = client(options, Trust::Unverified)?;
    let response = api.call(paths::authority().get()).await?;
    if response.status == StatusCode::NOT_FOUND {
        let message = format!("the cluster at {url} does not have its own CA");
        return Err(Failure::new(Exit::Failed, message)
            .hint("specify the certificates to trust with --ca-file FILE"));
    }
    let ClusterCa { certificate } = response.accept()?.json()?;
    if certificate.hash().as_deref() != Some(hash) {
        // Omit the actual hash, which a user might copy without verifying it.
        let message = format!("the CA certificate at {url} does not have the hash {hash}");
        return Err(Failure::new(Exit::Failed, message).hint(
            "check the address; if `hearth cluster remove` rotated the CA, use --ca-file with a node's ca.pem",
        ));
    }
    verify(options, &certificate).await?;
    Ok(certificate)
}

/// Returns the cluster's new CA certificate if the trusted one has been rotated.
pub(super) async fn replacement(options: &Options) -> Option<Certificates> {
    let Trust::Authority(trusted) = &options.trust else {
        return None;
    };
    // Never replace a bundle: the user chose it, and it may also cover proxies.
    let trusted = trusted.hash()?;
    let api = Api::config(&options.anonymous()).ok()?;
    if api.base().scheme() != "https" {
        return None;
    }
    let ClusterCa { certificate } = api.fetch(paths::authority().get()).await.ok()?;
    if certificate.hash()? == trusted {
        return None;
    }
    // A proxy in front of the node may use a certificate from another CA.
    verify(options, &certificate).await.ok()?;
    Some(certificate)
}

async fn verify(options: &Options, authority: &Certificates) -> Result<(), Failure> {
    let api = client(options, Trust::Authority(authority.clone()))?;
    api.call(paths::status().get()).await.map(drop)
}

/// A client for the current node only, without a credential.
fn client(options: &Options, trust: Trust) -> Result<Api, Failure> {
    Api::config(&Options {
        ca_file: None,
        trust,
        ..options.anonymous()
    })
}

/// Parses `sha256:HEX`.
pub(super) fn hash(text: &str) -> Result<String, String> {
    let is_hex = |hex: &str| hex.len() == 64 && hex.bytes().all(|byte| byte.is_ascii_hexdigit());
    if text.strip_prefix("sha256:").is_some_and(is_hex) {
        Ok(text.to_ascii_lowercase())
    } else {
        Err("expected sha256: and 64 hexadecimal digits".to_owned())
    }
}
