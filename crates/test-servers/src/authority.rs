//! A certificate authority for servers and clients on loopback.

use std::path::PathBuf;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use tempfile::TempDir;

use crate::LOOPBACK;

/// A certificate authority. Its files are removed when it is dropped.
#[derive(Debug)]
pub struct CertificateAuthority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    dir: TempDir,
    /// The CA's certificate file.
    pub ca_file: PathBuf,
}

impl CertificateAuthority {
    /// Creates an authority with a self-signed certificate.
    pub fn new(name: &str) -> Self {
        let mut params = params(name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, key()).expect("sign a certificate");
        let dir = tempfile::tempdir().expect("make a directory");
        let ca_file = write(&dir, "ca.crt", &issuer.pem());
        Self {
            issuer,
            dir,
            ca_file,
        }
    }

    /// Issues a certificate, and returns its file and that of its key.
    pub fn issue(&self, name: &str) -> (PathBuf, PathBuf) {
        let key = key();
        let signed = params(name).signed_by(&key, &self.issuer);
        let certificate = signed.expect("sign a certificate");
        (
            write(&self.dir, &format!("{name}.crt"), &certificate.pem()),
            write(&self.dir, &format!("{name}.key"), &key.serialize_pem()),
        )
    }
}

fn params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new([LOOPBACK.to_owned()]).expect("the address is valid");
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn key() -> KeyPair {
    KeyPair::generate().expect("generate a key")
}

fn write(dir: &TempDir, name: &str, text: &str) -> PathBuf {
    let path = dir.path().join(name);
    std::fs::write(&path, text).expect("write a certificate or key");
    path
}
