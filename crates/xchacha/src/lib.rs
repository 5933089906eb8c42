//! XChaCha20-Poly1305 without generics, so that development builds can optimise it.
//!
//! Generic code is compiled in the crate that uses it. Without optimisation, the cipher takes a quarter of an idle node's CPU time.

use std::fmt;

use chacha20poly1305::XChaCha20Poly1305;
use chacha20poly1305::aead::{Aead, KeyInit, Payload};

/// A key. `Debug` hides it.
pub struct Cipher(XChaCha20Poly1305);

impl Cipher {
    /// Prepares a key for use.
    pub fn new(key: &[u8; 32]) -> Self {
        Self(XChaCha20Poly1305::new(key.into()))
    }

    /// Returns the ciphertext followed by its tag, which also covers the additional data `aad`.
    ///
    /// # Panics
    /// If the message is longer than 256 GiB.
    pub fn encrypt(&self, nonce: &[u8; 24], aad: &[u8], msg: &[u8]) -> Vec<u8> {
        let encrypted = self.0.encrypt(nonce.into(), Payload { msg, aad });
        encrypted.expect("a message in memory is shorter than the cipher's limit")
    }

    /// Returns the plaintext, or `None` if the message was altered or encrypted with another key, nonce or `aad`.
    pub fn decrypt(&self, nonce: &[u8; 24], aad: &[u8], msg: &[u8]) -> Option<Vec<u8>> {
        self.0.decrypt(nonce.into(), Payload { msg, aad }).ok()
    }
}

impl fmt::Debug for Cipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<redacted>")
    }
}
