//! A `jsonwebtoken` backend based on AWS-LC, which TLS already uses. Symmetric algorithms are not supported.

use aws_lc_rs::signature::{self as algorithms, RsaPublicKeyComponents, UnparsedPublicKey};
use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind, signature};

static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::InvalidAlgorithm.into()),
    verifier_factory: |algorithm, key| Ok(Box::new(RingVerifier(*algorithm, key.clone()))),
    key_utils: KeyUtils::new_unimplemented(),
};

pub(crate) fn install() {
    // Fails only if it is installed already.
    let _ = PROVIDER.install_default();
}

struct RingVerifier(Algorithm, DecodingKey);

impl JwtVerifier for RingVerifier {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}

impl signature::Verifier<Vec<u8>> for RingVerifier {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), signature::Error> {
        let rsa = |parameters| match self.1.kind() {
            DecodingKeyKind::RsaModulusExponent { n, e } => {
                // Some providers encode the modulus with a sign byte, which AWS-LC rejects.
                let key = RsaPublicKeyComponents {
                    n: n.trim_prefix(&[0]),
                    e: e.as_slice(),
                };
                key.verify(parameters, message, signature).is_ok()
            }
            _ => false,
        };
        let curve = |algorithm| {
            let key = self.1.try_get_as_bytes();
            key.is_ok_and(|key| {
                UnparsedPublicKey::new(algorithm, key)
                    .verify(message, signature)
                    .is_ok()
            })
        };
        let is_valid = match self.0 {
            Algorithm::RS256 => rsa(&algorithms::RSA_PKCS1_2048_8192_SHA256),
            Algorithm::RS384 => rsa(&algorithms::RSA_PKCS1_2048_8192_SHA384),
            Algorithm::RS512 => rsa(&algorithms::RSA_PKCS1_2048_8192_SHA512),
            Algorithm::PS256 => rsa(&algorithms::RSA_PSS_2048_8192_SHA256),
            Algorithm::PS384 => rsa(&algorithms::RSA_PSS_2048_8192_SHA384),
            Algorithm::PS512 => rsa(&algorithms::RSA_PSS_2048_8192_SHA512),
            Algorithm::ES256 => curve(&algorithms::ECDSA_P256_SHA256_FIXED),
            Algorithm::ES384 => curve(&algorithms::ECDSA_P384_SHA384_FIXED),
            Algorithm::EdDSA => curve(&algorithms::ED25519),
            _ => false,
        };
        is_valid.ok_or_else(signature::Error::new)
    }
}
