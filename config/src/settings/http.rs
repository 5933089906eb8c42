//! `[http]`: functions of type `http`.

use std::time::Duration;

use super::Error;
use super::error::{above_zero, require};
use super::field::section;

section! {
    /// Functions of type `http`.
    pub struct HttpSettings {
        /// Consecutive connection failures and timeouts after which the circuit breaker ejects a function, at least 5.
        pub failures_max: u32 = 5,
        /// How long invocations of an ejected function are rejected before one is let through as a probe. The time
        /// doubles after each failed probe, up to ten times this value.
        #[serde(with = "super::duration_text")]
        pub ejection: Duration = Duration::from_secs(5),
        /// Time limit for connecting.
        #[serde(with = "super::duration_text")]
        pub connect_timeout: Duration = Duration::from_secs(2),
        /// Maximum number of redirects to follow.
        pub redirects_max: usize = 10,
        /// Maximum idle connections to one host.
        pub idle_connections_max: usize = 64,
        /// Time for which an idle connection is kept.
        #[serde(with = "super::duration_text")]
        pub idle_timeout: Duration = Duration::from_secs(90),
    }
}

impl HttpSettings {
    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("http", self: ejection, connect_timeout, idle_connections_max, idle_timeout);
        require(
            self.failures_max >= 5,
            "http.failures_max",
            self.failures_max,
            "5 or more",
        )?;
        require(
            self.redirects_max <= 100,
            "http.redirects_max",
            self.redirects_max,
            "100 or less",
        )
    }
}
