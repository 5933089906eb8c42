//! `[versions]`: limits on versions and aliases of functions.

use super::Error;
use super::error::{above_zero, require};
use super::field::section;

/// Every node keeps state for each version and its instances.
const PER_FUNCTION_MAX: usize = 10_000;

section! {
    /// Limits on versions and aliases of functions.
    pub struct VersionsSettings {
        /// Maximum versions per function, at most 10000. Further ones are rejected with 409.
        pub per_function_max: usize = 200,
        /// Maximum aliases per function, at most 10000. Further ones are rejected with 409.
        pub aliases_per_function_max: usize = 50,
    }
}

impl VersionsSettings {
    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("versions", self: per_function_max, aliases_per_function_max);
        for (key, max) in [
            ("versions.per_function_max", self.per_function_max),
            (
                "versions.aliases_per_function_max",
                self.aliases_per_function_max,
            ),
        ] {
            require(max <= PER_FUNCTION_MAX, key, max, "at most 10000")?;
        }
        Ok(())
    }
}
