//! `[executor]`: instances of functions.

use std::time::Duration;

use bytesize::ByteSize;

use super::Error;
use super::error::{above_zero, require};
use super::field::{section, size};

section! {
    /// Instances of functions.
    pub struct ExecutorSettings {
        /// Maximum memory of all instances together. Without it, three quarters of the machine's memory.
        #[serde(with = "size::option")]
        pub memory_max: Option<ByteSize> = None,
        /// Maximum number of instances on this node.
        pub instances_max: usize = 500,
        /// Maximum number of instances that start concurrently. The container engine slows down with more than a few. A space that has no start under way may begin one beyond it, up to twice this number in all.
        pub starts_max: usize = 4,
        /// Maximum invocations that wait for a free slot, per function. Further ones get 429.
        pub waiters_max: usize = 256,
        /// Share of `memory_max` in use up to which a node counts as lightly loaded. Cold starts are packed onto lightly loaded nodes.
        pub pack_until: f64 = 0.7,
        /// Memory for functions without `scaling.idleSeconds`, as a multiple of what their instances would use if each stopped after 10 minutes without an invocation. `hearth simulate` shows what other values would change.
        pub memory_share: f64 = 1.0,
        /// Idle time after which an instance of a function with `scaling.freeze` is frozen.
        #[serde(with = "humantime_serde")]
        pub freeze_after: Duration = Duration::from_secs(2),
        /// Pause after a failed start of an instance, before the function's next start. It doubles up to 30 s.
        #[serde(with = "humantime_serde")]
        pub start_backoff: Duration = Duration::from_secs(1),
        /// Time that an instance has to stop before it is killed.
        #[serde(with = "humantime_serde")]
        pub stop_grace: Duration = Duration::from_secs(2),
        /// Interval at which the node stops idle instances and starts missing ones for `scaling.min`.
        #[serde(with = "humantime_serde")]
        pub sweep_interval: Duration = Duration::from_secs(1),
        /// Interval at which the node compares its instances with the provider's list, in addition to the provider's events.
        #[serde(with = "humantime_serde")]
        pub reconcile_interval: Duration = Duration::from_secs(10),
    }
}

impl ExecutorSettings {
    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("executor", self: memory_max, instances_max, starts_max, waiters_max, freeze_after, start_backoff, stop_grace, sweep_interval,
            reconcile_interval);
        require(
            (0.01..=100.0).contains(&self.memory_share),
            "executor.memory_share",
            self.memory_share,
            "a number from 0.01 to 100",
        )?;
        require(
            (0.0..=1.0).contains(&self.pack_until),
            "executor.pack_until",
            self.pack_until,
            "a number from 0 to 1",
        )
    }
}
