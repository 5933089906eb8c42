//! Custom trust roots, for nodes whose certificates the system does not trust.

use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use reqwest::{Certificate, ClientBuilder};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};

use crate::failure::Failure;

/// The bytes that one line of PEM encodes.
const PEM_LINE_BYTES: usize = 48;

/// How a command verifies nodes, unless `--ca-file` is set.
#[derive(Debug, Clone, Default)]
pub(crate) enum Trust {
    /// Trust the system's CAs.
    #[default]
    System,
    /// Trust only these CAs.
    Authority(Certificates),
    /// Accept exactly these server certificates, regardless of their names and issuer.
    Pinned(Vec<CertificateDer<'static>>),
    /// Skip verification. Only for unauthenticated requests whose response is verified separately.
    Unverified,
}

/// One or more certificates. They are stored as PEM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Certificates(Vec<CertificateDer<'static>>);

impl Certificates {
    /// Reads certificates from a file.
    ///
    /// # Errors
    /// When the file cannot be read, or has no certificate.
    pub(crate) fn read(path: &Path) -> Result<Self, Failure> {
        let shown = path.display();
        let text = support::input::read_text(path)
            .map_err(|error| Failure::usage(format!("cannot read --ca-file {shown}: {error}")))?;
        Self::parse(text.as_bytes()).ok_or_else(|| {
            Failure::usage(format!(
                "--ca-file {shown} has no certificate, expected PEM (-----BEGIN CERTIFICATE-----)"
            ))
        })
    }

    /// Parses the certificates in PEM text, ignoring other sections such as keys.
    pub(crate) fn parse(pem: &[u8]) -> Option<Self> {
        let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
        all.ok().filter(|all| !all.is_empty()).map(Self)
    }

    /// Returns the first certificate, which in a chain is the server's.
    pub(crate) fn first(&self) -> CertificateDer<'static> {
        self.0[0].clone()
    }

    /// `sha256:HEX` of the only certificate; `None` if there are several.
    pub(crate) fn hash(&self) -> Option<String> {
        let [only] = self.0.as_slice() else {
            return None;
        };
        let digest = Sha256::digest(&only[..]);
        let digits: Vec<_> = digest.iter().map(|byte| format!("{byte:02x}")).collect();
        Some(format!("sha256:{}", digits.concat()))
    }

    /// Configures a client to trust only these CAs.
    pub(super) fn trust(&self, builder: ClientBuilder) -> ClientBuilder {
        let all = self.0.iter();
        builder.tls_certs_only(all.filter_map(|der| Certificate::from_der(der).ok()))
    }
}

impl Serialize for Certificates {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut pem = String::new();
        for der in &self.0 {
            pem.push_str("-----BEGIN CERTIFICATE-----\n");
            for line in der.chunks(PEM_LINE_BYTES) {
                STANDARD.encode_string(line, &mut pem);
                pem.push('\n');
            }
            pem.push_str("-----END CERTIFICATE-----\n");
        }
        serializer.serialize_str(&pem)
    }
}

impl<'de> Deserialize<'de> for Certificates {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let pem = String::deserialize(deserializer)?;
        Self::parse(pem.as_bytes())
            .ok_or_else(|| D::Error::custom("no certificate, expected one in PEM format"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Exit;

    #[test]
    fn file_without_certificate_is_refused() {
        for content in [
            "",
            "secret",
            "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n",
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), content).unwrap();
            let failure = Certificates::read(file.path()).unwrap_err();
            assert_eq!(failure.exit, Exit::Usage);
            assert!(
                failure.message.contains("has no certificate"),
                "{failure:?}"
            );
        }
        let failure = Certificates::read(Path::new("/nonexistent/ca.pem")).unwrap_err();
        assert!(failure.message.contains("cannot read"), "{failure:?}");
    }

    #[test]
    fn hash_is_that_of_the_der_and_keys_are_not_stored() {
        let abc = "-----BEGIN CERTIFICATE-----\nYWJj\n-----END CERTIFICATE-----\n";
        let key = "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n";
        let parsed = Certificates::parse(format!("{key}{abc}").as_bytes()).unwrap();
        let expected = "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(parsed.hash().unwrap(), expected);
        assert_eq!(serde_json::to_value(&parsed).unwrap(), abc);
        let two = Certificates::parse(abc.repeat(2).as_bytes()).unwrap();
        assert_eq!(two.hash(), None);
    }
}
