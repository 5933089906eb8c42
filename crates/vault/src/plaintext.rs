//! Decrypted values that are zeroed on drop.

use std::fmt;

use zeroize::Zeroizing;

/// A value that was opened, or is to be sealed. `Debug` hides it, and it is overwritten when it is dropped.
#[derive(Clone, PartialEq, Eq)]
pub struct Plaintext(Zeroizing<Vec<u8>>);

impl Plaintext {
    /// The bytes of the value.
    pub fn expose(&self) -> &[u8] {
        &self.0
    }
}

impl From<Vec<u8>> for Plaintext {
    fn from(bytes: Vec<u8>) -> Self {
        Self(Zeroizing::new(bytes))
    }
}

impl fmt::Debug for Plaintext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<redacted>")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plaintext_is_hidden_in_debug_output() {
        let plain = Plaintext::from(b"a secret".to_vec());
        assert_eq!(
            format!("{plain:?} {:?}", Some(&plain)),
            "<redacted> Some(<redacted>)"
        );
        assert_eq!(plain.expose(), b"a secret");
    }
}
