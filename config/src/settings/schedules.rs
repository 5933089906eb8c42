//! `[schedules]`: schedules, which send events at set times.

use std::time::Duration;

use bytesize::ByteSize;

use super::Error;
use super::error::{above_zero, require};
use super::field::{section, size};

section! {
    /// Schedules, which send events at set times.
    pub struct SchedulesSettings {
        /// Maximum number of schedules in a space. Further ones are rejected with 409.
        pub per_space_max: usize = 1_000,
        /// Minimum interval between the slots of a schedule, at least 1 s. A slot is a time at which a schedule fires.
        #[serde(with = "super::duration_text")]
        pub interval_min: Duration = Duration::from_secs(1),
        /// Maximum size of a schedule's data.
        #[serde(with = "size")]
        pub data_max: ByteSize = ByteSize::kib(64),
        /// How late a slot may fire. After that it counts as missed, and the schedule's `missed` policy applies. Must
        /// be longer than it takes to detect a dead node.
        #[serde(with = "super::duration_text")]
        pub late_max: Duration = Duration::from_secs(10),
        /// Time limit for a live node to queue the event of a slot that it claimed. Afterwards, another node queues it again.
        #[serde(with = "super::duration_text")]
        pub takeover_after: Duration = Duration::from_secs(10),
        /// Maximum number of slots that this node fires concurrently. Further ones wait.
        pub firing_max: usize = 32,
        /// Maximum number of missed slots that are counted at once for the metric and the log. Above this limit, the
        /// log only says that there were more.
        pub counted_max: usize = 1_000,
        /// Interval at which the nodes of a cluster share their clocks through the store. It grows by this much for every 16 nodes.
        #[serde(with = "super::duration_text")]
        pub clock_interval: Duration = Duration::from_secs(5),
        /// Maximum skew between this node's clock and the cluster time. With more skew, the node follows the other
        /// nodes' clocks and logs an error.
        #[serde(with = "super::duration_text")]
        pub clock_skew_max: Duration = Duration::from_secs(2),
    }
}

impl SchedulesSettings {
    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("schedules", self: per_space_max, data_max, takeover_after, firing_max, counted_max, clock_interval, clock_skew_max);
        for (key, duration) in [
            ("schedules.interval_min", self.interval_min),
            ("schedules.late_max", self.late_max),
        ] {
            require(
                duration >= Duration::from_secs(1),
                key,
                protocol::time::format_duration(duration),
                "at least 1s",
            )?;
        }
        Ok(())
    }
}
