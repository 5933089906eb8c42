//! Certificates of domains: what users store, and what the config API reports.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use strum::{IntoStaticStr, VariantArray};
use utoipa::ToSchema;

use crate::domain::DomainName;
use crate::id::Space;
use crate::record::Record;

/// The ACME directory of Let's Encrypt.
pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

/// How the cluster orders certificates by ACME.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct AcmeSettings {
    /// The contact address of the cluster's account.
    pub email: String,
    /// The URL of the CA's ACME directory. Defaults to Let's Encrypt.
    #[serde(default = "default_directory")]
    pub directory: String,
    /// PEM certificates to trust when connecting to the directory, instead of the system's root certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory_ca: Option<String>,
}

impl AcmeSettings {
    /// The key of the record.
    pub const KEY: &'static str = "certificates/settings";
}

fn default_directory() -> String {
    LETS_ENCRYPT.to_owned()
}

/// The response of the `/v1/cluster/acme` routes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AcmeReport {
    /// Null if the cluster orders no certificates.
    pub acme: Option<AcmeSettings>,
}

/// A certificate that a member of a space has uploaded. It is served only while the host belongs to that space.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UploadedCertificate {
    /// The space.
    pub space: Space,
    /// The host, without a path.
    pub host: DomainName,
    /// A random value that changes with each upload.
    pub version: String,
    /// The certificate chain in PEM format, leaf first.
    pub chain: String,
    /// The sealed PEM of the private key, in base64.
    pub sealed: String,
}

impl UploadedCertificate {
    /// Replaces the sealed key.
    pub fn set_sealed(&mut self, sealed: &[u8]) {
        self.sealed = STANDARD.encode(sealed);
    }
}

impl Record for UploadedCertificate {
    const PREFIX: &'static str = "certificates/uploaded/";
    const NOUN: &'static str = "Certificate";
    type Id = DomainName;

    fn space(&self) -> &Space {
        &self.space
    }

    fn id(&self) -> DomainName {
        self.host.clone()
    }
}

/// The certificates of a space.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CertificateList {
    /// One entry for each host that has a domain, sorted by name.
    pub certificates: Vec<CertificateStatus>,
}

/// The certificate of a host. Times are milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct CertificateStatus {
    /// The host.
    pub host: String,
    /// Where the certificate comes from.
    pub source: CertificateSource,
    /// Whether clients can connect, and if not, why.
    pub state: CertificateState,
    /// When the certificate that nodes serve expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<u64>,
    /// When the certificate will be renewed through ACME.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub renews_at_ms: Option<u64>,
    /// Why the last order or renewal failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// When the failed order will be retried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_attempt_at_ms: Option<u64>,
}

/// Where a certificate comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum CertificateSource {
    /// The cluster has ordered the certificate, or will order it.
    Acme,
    /// A member of the space uploaded the certificate.
    Uploaded,
    /// There is no certificate, and none will be ordered.
    None,
}

/// The state of a host's certificate.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema, IntoStaticStr, VariantArray,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum CertificateState {
    /// Nodes serve a certificate that has not expired.
    Valid,
    /// There is no valid certificate, and an order is pending or in progress.
    Ordering,
    /// There is no valid certificate, and the last order failed.
    Failed,
    /// The certificate has expired, and no new one will be ordered.
    Expired,
    /// There is no certificate, and none will be ordered.
    Missing,
}

impl CertificateState {
    /// All states.
    pub const ALL: &[Self] = Self::VARIANTS;

    /// The name used in JSON and metrics.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}
