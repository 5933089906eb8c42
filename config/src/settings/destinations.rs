//! `[destinations]`: notifications about finished executions and deliveries.

use std::time::Duration;

use bytesize::ByteSize;

use super::Error;
use super::error::{above_zero, require};
use super::field::{section, size};

/// The payload and the result, after JSON escaping, must fit into one batch of a queue.
const VALUE_MAX: ByteSize = ByteSize::kib(64);

section! {
    /// Notifications to callbacks, `onSuccess` and `onFailure` when an execution or delivery finishes.
    pub struct DestinationsSettings {
        /// Maximum length of a chain of notifications, for example when a function is its own `onSuccess`. The next
        /// notification becomes a dead letter.
        pub depth_max: u32 = 8,
        /// Maximum size of the payload and of the result in a notification, at most 64 KiB each. Larger values are
        /// truncated, unless the destination is a function.
        #[serde(with = "size")]
        pub value_max: ByteSize = ByteSize::kib(16),
        /// Time limit for a destination URL to respond.
        #[serde(with = "super::duration_text")]
        pub timeout: Duration = Duration::from_secs(5),
    }
}

impl DestinationsSettings {
    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("destinations", self: depth_max, value_max, timeout);
        require(
            self.value_max <= VALUE_MAX,
            "destinations.value_max",
            size::text(self.value_max),
            "a size of at most 64KiB",
        )
    }
}
