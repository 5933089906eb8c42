//! `[secrets]`: secrets of functions.

use std::path::PathBuf;

use bytesize::ByteSize;

use super::Error;
use super::error::{above_zero, require};
use super::field::{section, size};

/// Linux allows 128 KiB for an environment variable, including its name.
const VALUE_MAX: ByteSize = ByteSize::kib(120);

section! {
    /// Secrets of functions.
    pub struct SecretsSettings {
        /// Maximum number of secrets in a space. Further ones are rejected with 409.
        pub per_space_max: usize = 1_000,
        /// Maximum size of a secret, at most 120 KiB, so that it fits into an environment variable.
        #[serde(with = "size")]
        pub value_max: ByteSize = ByteSize::kib(64),
        /// Directory on a tmpfs in which this node stores the secret files of its instances. The container engine must see it at the same path.
        pub dir: PathBuf = PathBuf::from("/dev/shm"),
    }
}

impl SecretsSettings {
    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("secrets", self: per_space_max, value_max);
        require(
            self.value_max <= VALUE_MAX,
            "secrets.value_max",
            self.value_max,
            "at most 120 KiB",
        )?;
        require(
            self.dir.is_absolute(),
            "secrets.dir",
            self.dir.display(),
            "an absolute path",
        )
    }
}
