//! The secrets of an instance: environment variables, and files that are in memory only.

use vault::Plaintext;

/// The decrypted secrets of one instance. `Debug` hides their values.
#[derive(Debug, Clone, Default)]
pub struct Secrets {
    /// Environment variables.
    pub env: Vec<(String, Plaintext)>,
    /// Files, by their names.
    pub files: Vec<(String, Plaintext)>,
}
