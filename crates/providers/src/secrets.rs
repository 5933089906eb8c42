//! The secrets of an instance: environment variables, and files that are in memory only.

#[cfg(any(feature = "docker", feature = "process"))]
mod dirs;

use vault::Plaintext;

#[cfg(any(feature = "docker", feature = "process"))]
pub use dirs::SecretDirs;
#[cfg(any(feature = "docker", feature = "process"))]
pub(crate) use dirs::{Readers, SecretDir};

/// The decrypted secrets of one instance. `Debug` hides their values.
#[derive(Debug, Clone, Default)]
pub struct Secrets {
    /// Environment variables.
    pub env: Vec<(String, Plaintext)>,
    /// Files, by their names.
    pub files: Vec<(String, Plaintext)>,
}
