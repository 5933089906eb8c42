//! `[cloud]`: functions that run in other clouds.

use std::time::Duration;

use super::Error;
use super::error::{above_zero, require};
use super::field::section;

section! {
    /// Functions of the AWS types, and of types `gcloudfunction`, `azurefunction` and `openwhisk`. The connection and ejection settings of `[http]` also apply to them.
    pub struct CloudSettings {
        /// Maximum retries of an invocation that was not accepted, because there was no connection or the provider throttled it.
        pub retries_max: u32 = 2,
        /// Delay before the first retry. Retries use exponential backoff with up to 50% jitter.
        #[serde(with = "super::duration_text")]
        pub backoff: Duration = Duration::from_millis(100),
        /// Maximum delay between retries.
        #[serde(with = "super::duration_text")]
        pub backoff_max: Duration = Duration::from_secs(2),
    }
}

impl CloudSettings {
    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("cloud", self: backoff, backoff_max);
        require(
            self.retries_max <= 20,
            "cloud.retries_max",
            self.retries_max,
            "20 or less",
        )
    }
}
