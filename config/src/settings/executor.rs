//! `[executor]`: instances of functions.

use std::time::Duration;

use bytesize::ByteSize;

use super::Error;
use super::error::{above_zero, require};
use super::field::{section, size};

section! {
    /// Capacity, startup and autoscaling of function instances.
    pub struct ExecutorSettings {
        /// Maximum total memory of all instances. Defaults to 75% of the machine's memory.
        #[serde(with = "size::option")]
        pub memory_max: Option<ByteSize> = None,
        /// Maximum number of instances on this node.
        pub instances_max: usize = 500,
        /// Maximum number of instances that start concurrently. Defaults to 4, because a container engine slows down with
        /// more. With the native runtime, containers default to one start per CPU, at least 2, not counting starts that
        /// only wait. A space with no start in progress may exceed the limit by one, up to twice the limit in total.
        pub starts_max: Option<usize> = None,
        /// Maximum calls that wait for a free slot, per function. Beyond it, calls get 429. By default, memory is the limit
        /// instead: the waiting calls of a function may take half of `limits.bodies_max`, which holds about 2,600 small ones.
        pub waiters_max: Option<usize> = None,
        /// Fraction of `memory_max` up to which a node counts as lightly loaded. Cold starts are packed onto lightly
        /// loaded nodes.
        pub pack_until: f64 = 0.7,
        /// Memory budget for functions without `scaling.idleSeconds`, as a multiple of what their instances would use
        /// with a fixed idle timeout of 10 minutes. `hearth simulate` shows the effect of other values.
        pub memory_share: f64 = 1.0,
        /// Idle time after which an instance of a function with `scaling.freeze` is frozen.
        #[serde(with = "super::duration_text")]
        pub freeze_after: Duration = Duration::from_secs(2),
        /// Time without a call after which a sleeping instance is stopped.
        #[serde(with = "super::duration_text")]
        pub sleep_max: Duration = Duration::from_hours(24),
        /// Delay before a function's next start after an instance failed to start. It grows with exponential backoff up
        /// to 30 s.
        #[serde(with = "super::duration_text")]
        pub start_backoff: Duration = Duration::from_secs(1),
        /// Grace period for a stopping instance to exit before it is killed.
        #[serde(with = "super::duration_text")]
        pub stop_grace: Duration = Duration::from_secs(2),
        /// Interval at which the node stops idle instances and starts missing ones for `scaling.min`.
        #[serde(with = "super::duration_text")]
        pub sweep_interval: Duration = Duration::from_secs(1),
        /// Interval at which the node compares its instances with the provider's list, in addition to the provider's events.
        #[serde(with = "super::duration_text")]
        pub reconcile_interval: Duration = Duration::from_secs(10),
    }
}

impl ExecutorSettings {
    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("executor", self: memory_max, instances_max, starts_max, waiters_max, freeze_after, sleep_max, start_backoff, stop_grace, sweep_interval,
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
