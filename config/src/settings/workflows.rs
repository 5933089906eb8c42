//! `[workflows]`: the executions of durable functions.

use bytesize::ByteSize;

use super::error::above_zero;
use super::field::{section, size};
use super::{Error, QueueSettings, StoreSettings};

/// The default of `bytes_max` if the store is large enough. One space can then keep 700,000 summaries and 7,000 failed
/// workflows.
const BYTES_MAX: ByteSize = ByteSize::mib(1152);

/// Divides etcd's quota to get the default of `bytes_max`. Running workflows continue up to 150%, and etcd needs up to
/// twice their size. That makes 3/7 of the quota, just below the half at which the queue rejects events.
const ETCD_QUOTA_DIVISOR: u64 = 7;

section! {
    /// Workflows, which are the executions of durable functions.
    pub struct WorkflowsSettings {
        /// Total size of workflows in the config store at which new ones are rejected. A space may use two thirds of
        /// the capacity that other spaces are not using. At 80% of that share, the details of its oldest succeeded and
        /// stopped workflows are deleted. Running workflows continue up to 150%. Defaults to `1152MiB`, and with etcd
        /// to at most one seventh of `queue.storage_max`.
        #[serde(with = "size::option")]
        pub bytes_max: Option<ByteSize> = None,
        /// Maximum size of one workflow's history, including payloads. A workflow that exceeds it fails.
        #[serde(with = "size")]
        pub history_max: ByteSize = ByteSize::mib(32),
        /// Maximum number of steps, waits and other operations of one workflow.
        pub operations_max: usize = 30_000,
        /// Maximum consecutive invocations that may fail without a checkpoint before the workflow fails. Retries use
        /// exponential backoff from 1 s to 5 min. A function that fails before its first checkpoint is limited to 5
        /// attempts.
        pub attempts_max: u32 = 100,
        /// Size of this node's in-memory cache of recently used workflow histories.
        #[serde(with = "size")]
        pub cache_max: ByteSize = ByteSize::mib(32),
    }
}

impl WorkflowsSettings {
    /// The configured `bytes_max`, or the default for the config store.
    pub fn bytes_max_for(&self, store: &StoreSettings, queue: &QueueSettings) -> ByteSize {
        let default = if store.etcd.is_used() {
            BYTES_MAX.min(ByteSize(queue.storage_max.0 / ETCD_QUOTA_DIVISOR))
        } else {
            BYTES_MAX
        };
        self.bytes_max.unwrap_or(default)
    }

    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("workflows", self: bytes_max, history_max, operations_max, attempts_max, cache_max);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::settings::Settings;

    #[test]
    fn default_quota_leaves_room_for_the_queue_in_etcd() {
        let etcd = "store.etcd.endpoints = ['http://a:1']";
        for (text, expected_mib) in [
            ("queue.storage_max = '1GiB'".to_owned(), 1152),
            (etcd.to_owned(), 292),
            (format!("{etcd}\nqueue.storage_max = '700MiB'"), 100),
            (format!("{etcd}\nqueue.storage_max = '8GiB'"), 1152),
            (format!("{etcd}\nworkflows.bytes_max = '1GiB'"), 1024),
        ] {
            let settings: Settings = toml::from_str(&text).unwrap();
            let store = &settings.store;
            let queue = &settings.queue;
            let bytes_max = settings.workflows.bytes_max_for(store, queue);
            assert_eq!(bytes_max.0 >> 20, expected_mib, "{text}");
        }
    }
}
