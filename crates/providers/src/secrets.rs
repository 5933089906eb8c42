//! Secrets for instances (environment variables and in-memory files) and for webhook headers.

use protocol::SecretName;
use vault::Plaintext;

/// The decrypted secrets of one instance. `Debug` hides their values.
#[derive(Debug, Clone, Default)]
pub struct Secrets {
    /// Environment variables.
    pub env: Vec<(String, Plaintext)>,
    /// Files, by their names.
    pub files: Vec<(String, Plaintext)>,
}

/// The decrypted secrets for the headers of one call of a webhook. `Debug` hides their values.
#[derive(Debug, Default)]
pub struct HeaderSecrets(pub Vec<(SecretName, Plaintext)>);

impl HeaderSecrets {
    /// The value of a secret.
    pub fn value(&self, name: &SecretName) -> Option<&[u8]> {
        let found = self.0.iter().find(|(known, _)| known == name);
        found.map(|(_, value)| value.expose())
    }
}
