//! `[workflows]`: the executions of durable functions.

use bytesize::ByteSize;

use super::error::above_zero;
use super::field::{section, size};
use super::{Error, QueueSettings, StoreSettings};

/// The default of `bytes_max` for a store that has room for it. One space then keeps 700,000 summaries and 7,000 failed workflows.
const BYTES_MAX: ByteSize = ByteSize::mib(1152);

/// Divides etcd's quota for the default of `bytes_max`. Running workflows go on up to 150%, and etcd needs up to twice their size.
/// That is three sevenths of the quota, and the queue refuses events from half of it.
const ETCD_QUOTA_DIVISOR: u64 = 7;

section! {
    /// Workflows, which are the executions of durable functions.
    pub struct WorkflowsSettings {
        /// Size of all workflows in the config store from which none can start. A space gets two thirds of what the others leave. From 80% of that, its oldest succeeded and stopped workflows lose their details; running ones go on up to 150%. The default is `1152MiB`, and with etcd at most a seventh of `queue.storage_max`.
        #[serde(with = "size::option")]
        pub bytes_max: Option<ByteSize> = None,
        /// Maximum size of the history of one workflow, with its payloads. Beyond it, the workflow fails.
        #[serde(with = "size")]
        pub history_max: ByteSize = ByteSize::mib(32),
        /// Maximum number of steps, waits and other operations of one workflow.
        pub operations_max: usize = 30_000,
        /// Maximum number of invocations in a row that fail without a checkpoint; then the workflow fails. The pause between them doubles from 1 s to 5 min. A function that fails before its first checkpoint has at most 5.
        pub attempts_max: u32 = 100,
        /// Memory of this node for the histories that it has used last.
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
