//! The cluster's certificate authority, and the keys of machines.

use std::fmt;
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SerialNumber,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::Error;

#[cfg(test)]
mod tests;

const LIFETIME_MAX: Duration = Duration::from_hours(30 * 365 * 24);

/// Node certificates are backdated by this much, so that a wrong clock does not lock a machine out of etcd.
const BACKDATING: Duration = Duration::from_hours(90 * 24);

/// The number of rotations for which a client's old CA certificate keeps working. Verifiers limit the chain length;
/// rustls allows six.
const CROSS_SIGNED_MAX: usize = 4;

/// A certificate authority with its key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Authority {
    name: String,
    key: String,
    /// The CA certificate in PEM format.
    pub(crate) certificate: String,
    /// The chain of cross-signed certificates: this CA signed by its predecessor, the predecessor signed by its own,
    /// and so on.
    cross_signed: Vec<String>,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

impl Authority {
    pub(crate) fn generate() -> Result<Self, Error> {
        let name = format!("Hearth authority {}", random_hex::<6>());
        let key = KeyPair::generate()?;
        Ok(Self {
            certificate: authority_parameters(&name).self_signed(&key)?.pem(),
            name,
            key: key.serialize_pem(),
            cross_signed: Vec::new(),
        })
    }

    /// Generates the next CA. Clients that trust this CA also accept the next one's certificates, but not the reverse.
    pub(crate) fn successor(&self) -> Result<Self, Error> {
        let mut next = Self::generate()?;
        let mut parameters = authority_parameters(&next.name);
        parameters.use_authority_key_identifier_extension = true;
        let signed = parameters.signed_by(&KeyPair::from_pem(&next.key)?, &self.issuer()?)?;
        let earlier = self.cross_signed.iter().take(CROSS_SIGNED_MAX - 1).cloned();
        next.cross_signed = std::iter::once(signed.pem()).chain(earlier).collect();
        Ok(next)
    }

    pub(crate) fn key_pem(&self) -> &str {
        &self.key
    }

    /// The SHA-256 of the certificate, in hexadecimal.
    pub(crate) fn hash(&self) -> String {
        sha256_hex(&self.der())
    }

    /// Issues the certificate of a node, as server and as client. Returns it with the cross-signed certificates, in PEM format.
    pub(crate) fn issue(
        &self,
        key: &KeyPair,
        node: &str,
        hosts: Vec<String>,
        lifetime: Duration,
    ) -> Result<String, Error> {
        let mut parameters = CertificateParams::new(hosts)?;
        parameters.distinguished_name.push(DnType::CommonName, node);
        let now = support::clock::now();
        parameters.not_before = (now - BACKDATING.min(lifetime)).into();
        parameters.not_after = (now + lifetime.min(LIFETIME_MAX)).into();
        parameters.serial_number = Some(random_serial());
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.use_authority_key_identifier_extension = true;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let leaf = parameters.signed_by(key, &self.issuer()?)?;
        Ok(leaf.pem() + &self.cross_signed.concat())
    }

    /// Returns the certificate chain for `machine.port`. The leaf has no names and is always valid, so that a wrong
    /// clock can be reported as such. The CA is included because a joining machine knows only its hash.
    pub(crate) fn link_chain(&self, key: &KeyPair) -> Result<Vec<CertificateDer<'static>>, Error> {
        let mut parameters = CertificateParams::default();
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let leaf = parameters.signed_by(key, &self.issuer()?)?;
        Ok(vec![leaf.der().clone(), self.der()])
    }

    fn issuer(&self) -> Result<Issuer<'static, KeyPair>, Error> {
        Ok(Issuer::new(
            authority_parameters(&self.name),
            KeyPair::from_pem(&self.key)?,
        ))
    }

    /// Empty for a damaged certificate, whose hash then matches nothing.
    fn der(&self) -> CertificateDer<'static> {
        CertificateDer::from_pem_slice(self.certificate.as_bytes())
            .unwrap_or_else(|_| Vec::new().into())
    }
}

/// A CA is valid from 1975 to 4096, regardless of the clock when it was generated.
fn authority_parameters(name: &str) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    parameters.serial_number = Some(random_serial());
    parameters
}

/// The default serial number is derived from the key, which a renewal keeps, and browsers reject reused serial numbers.
fn random_serial() -> SerialNumber {
    let mut serial: [u8; 16] = rand::random();
    serial[0] = serial[0] & 0x3f | 0x40;
    serial.to_vec().into()
}

/// Returns the hash of the public key, which identifies a machine.
pub(crate) fn key_hash(key: &KeyPair) -> String {
    sha256_hex(&key.subject_public_key_info())
}

pub(crate) fn sha256_hex(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

/// `N` random bytes, in hexadecimal.
pub(crate) fn random_hex<const N: usize>() -> String {
    hex::encode(rand::random::<[u8; N]>())
}
