//! `[quotas]`: default limits of users and spaces, and how nodes share limits.

use std::time::Duration;

use super::Error;
use super::error::{above_zero, require};
use super::field::section;

section! {
    /// Default limits of users and spaces, and how nodes share limits. A limit of 0 means no limit.
    pub struct QuotasSettings {
        /// Maximum requests per second of a user.
        pub user_rate: u32 = 0,
        /// Burst size for `user_rate`: the number of requests allowed at once after an idle period. 0 means one
        /// second's worth.
        pub user_burst: u32 = 0,
        /// Maximum concurrent requests of a user.
        pub user_concurrent: u32 = 0,
        /// Maximum invocations per second in a space.
        pub space_rate: u32 = 0,
        /// Burst size for `space_rate`: the number of invocations allowed at once after an idle period. 0 means one
        /// second's worth.
        pub space_burst: u32 = 0,
        /// Maximum concurrent invocations in a space.
        pub space_concurrent: u32 = 0,
        /// Maximum number of functions in a space.
        pub space_functions: u32 = 0,
        /// Maximum number of subscriptions in a space. The same maximum applies to its event types, and to its CORS configurations.
        pub space_subscriptions: u32 = 0,
        /// Maximum number of queued deliveries of a space.
        pub space_queued: u32 = 0,
        /// Maximum sum of the sizes of a space's volumes, in MiB.
        pub space_volumes_mb: u32 = 51_200,
        /// Interval at which nodes synchronize their usage of a limit through the store. A shorter interval enforces
        /// limits more precisely, but needs more writes.
        #[serde(with = "super::duration_text")]
        pub settle_interval: Duration = Duration::from_millis(250),
        /// How long a request waits for another node's unused capacity before it is rejected.
        #[serde(with = "super::duration_text")]
        pub wait: Duration = Duration::from_millis(500),
        /// Maximum number of requests per limit that wait for another node's capacity. Further ones are rejected
        /// immediately.
        pub waiting_max: u32 = 1_000,
        /// Time without contact after which other nodes take over a node's share of concurrent requests.
        #[serde(with = "super::duration_text")]
        pub lost_after: Duration = Duration::from_secs(5),
        /// Maximum number of rate limits, and of concurrency limits, that a node tracks. Requests that would need
        /// another one are rejected.
        pub limits_max: usize = 10_000,
    }
}

impl QuotasSettings {
    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("quotas", self: settle_interval, waiting_max, limits_max);
        let interval = self.settle_interval;
        let lost_after = self.lost_after;
        require(
            lost_after >= interval * 8,
            "quotas.lost_after",
            protocol::time::format_duration(lost_after),
            "at least 8 times quotas.settle_interval",
        )?;
        for (burst, rate, key) in [
            (self.user_burst, self.user_rate, "quotas.user_burst"),
            (self.space_burst, self.space_rate, "quotas.space_burst"),
        ] {
            require(
                burst == 0 || rate > 0,
                key,
                burst,
                "0, because the corresponding rate is not set",
            )?;
        }
        Ok(())
    }
}
