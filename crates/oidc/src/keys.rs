//! The public keys of an issuer (RFC 7517).

use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{AlgorithmFamily, DecodingKey, Header};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::Error;

const KEYS_MAX: usize = 32;
/// An RSA key of 8,192 bits has about 1,500 bytes.
const KEY_BYTES_MAX: usize = 2048;
/// The maximum number of keys tried for one token, which may lack a key ID.
const CANDIDATES_MAX: usize = 4;
/// The JWK members to keep. Certificate chains are dropped because of their size.
const MEMBERS: [&str; 9] = ["kty", "kid", "use", "alg", "n", "e", "crv", "x", "y"];

/// The keys that may have signed a token.
#[derive(Debug)]
pub(crate) struct KeySet(Vec<(Value, DecodingKey)>);

impl KeySet {
    /// Reads a JWK set, without the keys that cannot verify a signature here.
    pub(crate) fn read(document: &Value) -> Option<Self> {
        let keys = document["keys"].as_array()?.iter().filter_map(|key| {
            let key: Value = MEMBERS
                .iter()
                .filter_map(|name| Some((*name, key[name].as_str()?)))
                .collect();
            let jwk = Jwk::deserialize(&key).ok()?;
            let public = DecodingKey::from_jwk(&jwk).ok()?;
            let is_usable = matches!(
                jwk.common.public_key_use,
                None | Some(PublicKeyUse::Signature)
            ) && public.family() != AlgorithmFamily::Hmac
                && key["crv"] != "P-521"
                && key.to_string().len() <= KEY_BYTES_MAX;
            is_usable.then_some((key, public))
        });
        Some(Self(keys.take(KEYS_MAX).collect()))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn to_json(&self) -> String {
        json!({"keys": self.0.iter().map(|(key, _)| key).collect::<Vec<_>>()}).to_string()
    }

    /// Checks the signature of a token. Its header only selects among these keys.
    pub(crate) fn verify(&self, header: &Header, token: &str) -> Result<(), Error> {
        let (message, signature) = token.rsplit_once('.').ok_or(Error::MALFORMED)?;
        let algorithm = json!(header.alg);
        let candidates = self.0.iter().filter(|(key, public)| {
            header.kid.as_ref().is_none_or(|id| key["kid"] == *id)
                && key.get("alg").is_none_or(|only| *only == algorithm)
                && public.family().algorithms().contains(&header.alg)
        });
        let is_signed = candidates.take(CANDIDATES_MAX).any(|(_, public)| {
            jsonwebtoken::crypto::verify(signature, message.as_bytes(), public, header.alg)
                .unwrap_or(false)
        });
        is_signed.ok_or(Error::UNKNOWN_KEY)
    }
}
