//! `[builds]`: the limits and the cache of build steps.

use std::time::Duration;

use bytesize::ByteSize;

use super::Error;
use super::error::{above_zero, require};
use super::field::{section, size};

section! {
    /// Limits and cache of the steps in `image.steps`.
    pub struct BuildsSettings {
        /// Memory limit of a step. If no node can spare this much, the step gets what is free, but at least a quarter.
        #[serde(with = "size")]
        pub memory: ByteSize = ByteSize::gib(2),
        /// CPU limit of a step. Defaults to all of the node's CPUs but one, and at least one.
        pub cpus: Option<f64> = None,
        /// Disk space that a step may write.
        #[serde(with = "size")]
        pub disk: ByteSize = ByteSize::gib(10),
        /// Time limit of a step's command.
        #[serde(with = "super::duration_text")]
        pub timeout: Duration = Duration::from_mins(30),
        /// How long a step waits for a node with enough capacity.
        #[serde(with = "super::duration_text")]
        pub wait_timeout: Duration = Duration::from_mins(10),
        /// Maximum size of a space's cached layers that none of its images use. Capped at a quarter of `packages.space_max`.
        #[serde(with = "size")]
        pub cache_max: ByteSize = ByteSize::gib(5),
        /// Time after its last use at which a cached step expires.
        #[serde(with = "super::duration_text")]
        pub keep_cache: Duration = Duration::from_hours(14 * 24),
    }
}

impl BuildsSettings {
    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("builds", self: timeout, wait_timeout, cache_max, keep_cache);
        for (key, size) in [("builds.memory", self.memory), ("builds.disk", self.disk)] {
            require(size >= ByteSize::mib(16), key, size, "at least 16MiB")?;
        }
        self.cpus.map_or(Ok(()), |cpus| {
            let is_valid = (0.1..=1024.0).contains(&cpus);
            require(is_valid, "builds.cpus", cpus, "a number from 0.1 to 1024")
        })
    }
}
