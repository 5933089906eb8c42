//! The key that seals values at rest, and how it is wrapped. It is random, and the same for the whole cluster, so that a new
//! cluster secret changes one record and not all of them.
//!
//! ```text
//! sealed: version u8 | nonce 24 | ciphertext | tag 16      XChaCha20-Poly1305; additional data: version and context
//! ```

use std::fmt;
use std::sync::Arc;

use chacha20poly1305::aead::{Aead, KeyInit, Payload};
use chacha20poly1305::{XChaCha20Poly1305, XNonce};
use hkdf::Hkdf;
use sha2::Sha256;

const VERSION: u8 = 1;
const NONCE_BYTES: usize = 24;

/// A key that seals and opens values. `Debug` hides it.
#[derive(Clone)]
pub struct DataKey {
    cipher: XChaCha20Poly1305,
    bytes: [u8; 32],
    /// Earlier keys, kept to decrypt the values that they sealed.
    former: Arc<[Self]>,
}

impl DataKey {
    /// Makes a random key.
    pub(crate) fn random() -> Self {
        Self::new(rand::random())
    }

    pub(crate) fn new(bytes: [u8; 32]) -> Self {
        let cipher = XChaCha20Poly1305::new(&bytes.into());
        Self {
            cipher,
            bytes,
            former: Arc::default(),
        }
    }

    /// Makes a random key that replaces this one.
    pub(crate) fn successor(&self) -> Self {
        let former = std::iter::once(Self::new(self.bytes)).chain(self.former.iter().cloned());
        Self::random().with_former_keys(former)
    }

    pub(crate) fn with_former_keys(self, former: impl Iterator<Item = Self>) -> Self {
        Self {
            former: former.collect(),
            ..self
        }
    }

    pub(crate) fn former_keys(&self) -> &[Self] {
        &self.former
    }

    /// Encrypts a value and binds it to a context, such as its record's key. Decryption requires the same context.
    pub fn seal(&self, context: &str, plain: &[u8]) -> Vec<u8> {
        // XChaCha20's 24-byte nonce is long enough to choose at random.
        let nonce: [u8; NONCE_BYTES] = rand::random();
        let payload = Payload {
            msg: plain,
            aad: &associated_data(context),
        };
        let sealed = self
            .cipher
            .encrypt(&XNonce::from(nonce), payload)
            .expect("a value in memory is shorter than the cipher's limit");
        [&[VERSION], nonce.as_slice(), &sealed].concat()
    }

    /// Decrypts a stored value with this key or a former one. Returns `None` if the key or context is wrong, or the
    /// value was altered.
    pub fn open(&self, context: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        let mut keys = std::iter::once(self).chain(self.former_keys());
        keys.find_map(|key| key.open_current(context, sealed))
    }

    /// Like [`DataKey::open`], but ignores former keys, which may be compromised. Use this for client input.
    pub fn open_current(&self, context: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        let (version, sealed) = sealed.split_first()?;
        let (nonce, sealed) = sealed.split_first_chunk::<NONCE_BYTES>()?;
        let payload = Payload {
            msg: sealed,
            aad: &associated_data(context),
        };
        let nonce = XNonce::from(*nonce);
        let opened = (*version == VERSION).then(|| self.cipher.decrypt(&nonce, payload));
        opened?.ok()
    }

    /// Derives a key for one purpose (HKDF-SHA256). Keys of different purposes reveal nothing of each other or of this one.
    pub fn derive(&self, purpose: &str) -> [u8; 32] {
        let mut key = [0; 32];
        Hkdf::<Sha256>::new(Some(b"hearth data key"), &self.bytes)
            .expand(purpose.as_bytes(), &mut key)
            .expect("32 bytes are fewer than HKDF-SHA256 can give");
        key
    }

    /// Seals this key with another one.
    pub(crate) fn wrap(&self, context: &str, with: &Self) -> Vec<u8> {
        with.seal(context, &self.bytes)
    }

    /// Opens a key that was sealed with this one.
    pub(crate) fn unwrap(&self, context: &str, wrapped: &[u8]) -> Option<Self> {
        let bytes = self.open_current(context, wrapped)?;
        bytes.try_into().ok().map(Self::new)
    }
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<redacted>")
    }
}

fn associated_data(context: &str) -> Vec<u8> {
    [&[VERSION], context.as_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sealed_value_opens_only_in_its_context() {
        let key = DataKey::random();
        let other = DataKey::random();
        for plain in [&b""[..], b"a secret", &[7; 100_000]] {
            let sealed = key.seal("secrets/default/one", plain);
            assert!(plain.is_empty() || !sealed.windows(plain.len()).any(|part| part == plain));
            assert_eq!(
                key.open("secrets/default/one", &sealed).as_deref(),
                Some(plain)
            );
            assert_eq!(key.open("secrets/default/two", &sealed), None);
            assert_eq!(other.open("secrets/default/one", &sealed), None);
            assert_ne!(key.seal("secrets/default/one", plain), sealed);
        }
    }

    #[test]
    fn altered_or_truncated_value_does_not_open() {
        let key = DataKey::random();
        let sealed = key.seal("c", b"a secret");
        for position in 0..sealed.len() {
            let mut altered = sealed.clone();
            altered[position] ^= 1;
            assert_eq!(key.open("c", &altered), None, "{position}");
            assert_eq!(key.open("c", &sealed[..position]), None, "{position}");
        }
    }

    #[test]
    fn derived_key_depends_on_purpose_and_key() {
        let key = DataKey::random();
        let other = DataKey::random();
        assert_eq!(key.derive("a"), key.derive("a"));
        assert_ne!(key.derive("a"), key.derive("b"));
        assert_ne!(key.derive("a"), other.derive("a"));
    }

    #[test]
    fn a_wrapped_key_is_the_same_key() {
        let key = DataKey::random();
        let wrapping = DataKey::random();
        let wrapped = key.wrap("vault/key", &wrapping);
        let same = wrapping.unwrap("vault/key", &wrapped).unwrap();
        assert_eq!(
            same.open("c", &key.seal("c", b"x")).as_deref(),
            Some(&b"x"[..])
        );
        assert!(key.unwrap("vault/key", &wrapped).is_none());
        assert_eq!(format!("{key:?}"), "<redacted>");
    }
}
