//! `[event_sources]`: polling of SQS queues for event source mappings.

use std::time::Duration;

use super::Error;
use super::error::{above_zero, require};
use super::field::section;

section! {
    /// Polling of SQS queues for event source mappings.
    pub struct EventSourcesSettings {
        /// Time without a heartbeat from a node after which other nodes take over its mappings. A node writes four
        /// heartbeats in this time.
        #[serde(with = "super::duration_text")]
        pub lease_timeout: Duration = Duration::from_secs(10),
        /// Long polling wait time for an empty queue, 1 to 20 seconds.
        #[serde(with = "super::duration_text")]
        pub poll_wait: Duration = Duration::from_secs(20),
        /// Maximum concurrent invocations of a mapping. Its `MaximumConcurrency` and the limits of its function also apply.
        pub concurrency_max: u32 = 1000,
    }
}

impl EventSourcesSettings {
    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("event_sources", self: lease_timeout, concurrency_max);
        require(
            (1..=20).contains(&self.poll_wait.as_secs()),
            "event_sources.poll_wait",
            protocol::time::format_duration(self.poll_wait),
            "1 to 20 seconds",
        )
    }
}
