//! `[executions]`: executions, which are asynchronous invocations, in the config store.

use std::time::Duration;

use bytesize::ByteSize;

use super::Error;
use super::error::{above_zero, require};
use super::field::{section, size};

/// A record must fit into an etcd request, which has at most 1.5 MiB by default.
const RESULT_MAX: ByteSize = ByteSize::mib(1);

/// The etcd quota that fits the default limits for delayed and grouped work, in addition to workflows.
const ETCD_QUOTA: ByteSize = ByteSize::gib(8);

section! {
    /// Executions, which are asynchronous invocations, in the config store.
    pub struct ExecutionsSettings {
        /// Maximum size of a stored result, at most 1 MiB. Longer results are truncated.
        #[serde(with = "size")]
        pub result_max: ByteSize = ByteSize::kib(16),
        /// Maximum number of finished executions that the cluster keeps. Once this is exceeded by 10%, the oldest
        /// executions of the space with the most are deleted.
        pub keep_len_max: usize = 10_000,
        /// Retention period of finished executions.
        #[serde(with = "super::duration_text")]
        pub keep_age_max: Duration = Duration::from_secs(7 * 24 * 3600),
        /// Maximum number of failed executions whose payloads the cluster keeps for `hearth execution retry`. Above
        /// this limit, the oldest payload of the space with the most is deleted. These executions do not count towards
        /// `keep_len_max`.
        pub payloads_len_max: usize = 10_000,
        /// Maximum total size of the retained payloads of failed executions. 0 keeps none.
        #[serde(with = "size")]
        pub payloads_bytes_max: ByteSize = ByteSize::mib(64),
        /// Interval at which one of the nodes removes old executions.
        #[serde(with = "super::duration_text")]
        pub sweep_interval: Duration = Duration::from_secs(60),
        /// How long an `Idempotency-Key` deduplicates executions or events.
        #[serde(with = "super::duration_text")]
        pub key_window: Duration = Duration::from_secs(24 * 3600),
        /// Maximum number of idempotency keys that the cluster keeps, counted separately for executions and events.
        /// Once this is exceeded by 10%, the oldest keys of the space with the most are deleted before `key_window`
        /// expires.
        pub keys_max: usize = 50_000,
        /// Time that a request with a repeated idempotency key waits for the first request to queue the execution, before it queues the execution itself.
        #[serde(with = "super::duration_text")]
        pub claim_after: Duration = Duration::from_secs(2),
        /// Maximum delay that a request may set.
        #[serde(with = "super::duration_text")]
        pub delay_max: Duration = Duration::from_secs(30 * 24 * 3600),
        /// Maximum total size of delayed executions in the config store. One space may use up to 80% of the capacity
        /// that other spaces are not using. An execution with a 200-byte payload counts as 1 to 1.5 KiB. With etcd, the
        /// default shrinks proportionally if `queue.storage_max` is below 8 GiB.
        #[serde(with = "size")]
        pub delayed_bytes_max: ByteSize = ByteSize::mib(384),
        /// Maximum total size of waiting and running grouped jobs and events in the config store. One space may use up
        /// to 80% of the capacity that other spaces are not using, and one function up to 75% of what the space's
        /// other functions leave of that. Sizes are counted, and the default shrinks, as for `delayed_bytes_max`.
        #[serde(with = "size")]
        pub grouped_bytes_max: ByteSize = ByteSize::mib(384),
        /// Time for which a node tries to store the result of an execution while the config store is unreachable. Afterwards, the attempt counts as interrupted.
        #[serde(with = "super::duration_text")]
        pub record_timeout: Duration = Duration::from_secs(60),
    }
}

impl ExecutionsSettings {
    /// Scales the default size limits down to a smaller etcd quota. The etcd queue rejects new work once half of the
    /// quota is used.
    pub(super) fn fit_defaults(&mut self, quota: ByteSize, is_given: impl Fn(&str) -> bool) {
        for (name, bytes_max) in [
            ("delayed_bytes_max", &mut self.delayed_bytes_max),
            ("grouped_bytes_max", &mut self.grouped_bytes_max),
        ] {
            if quota < ETCD_QUOTA && !is_given(name) {
                let kib = bytes_max.0 / 1024 * quota.0 / ETCD_QUOTA.0;
                *bytes_max = ByteSize::kib(kib.max(1));
            }
        }
    }

    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("executions", self: result_max, keep_len_max, keep_age_max, sweep_interval, key_window, grouped_bytes_max);
        above_zero!("executions", self: keys_max, claim_after, delay_max, delayed_bytes_max, record_timeout);
        require(
            self.result_max <= RESULT_MAX,
            "executions.result_max",
            size::text(self.result_max),
            "a size of at most 1MiB",
        )
    }
}

#[cfg(test)]
mod tests {
    use crate::settings::{Origin, Settings};

    #[test]
    fn default_sizes_of_waiting_work_leave_room_for_the_queue_in_etcd() {
        let etcd = "store.etcd.endpoints = ['http://127.0.0.1:1']\ncluster.secret_file = '/secret'";
        let parse = |text: &str| Settings::parse(text, Origin::Default).unwrap();
        for (text, expected_mib) in [
            (String::new(), (384, 384)),
            (etcd.to_owned(), (96, 96)),
            (format!("{etcd}\nqueue.storage_max = '8GiB'"), (384, 384)),
            (
                format!("{etcd}\nexecutions.delayed_bytes_max = '384MiB'"),
                (384, 96),
            ),
        ] {
            let sizes = parse(&text).executions;
            let mib = (
                sizes.delayed_bytes_max.0 >> 20,
                sizes.grouped_bytes_max.0 >> 20,
            );
            assert_eq!(mib, expected_mib, "{text}");
        }
        for quota in ["1GiB", "2GiB", "8GiB", "16GiB"] {
            let settings = parse(&format!("{etcd}\nqueue.storage_max = '{quota}'"));
            let queue = &settings.queue;
            let sizes = &settings.executions;
            let workflows = settings.workflows.bytes_max_for(&settings.store, queue);
            let bytes = workflows.0 + sizes.delayed_bytes_max.0 + sizes.grouped_bytes_max.0;
            assert!(2 * bytes < queue.storage_max.0 / 2, "{quota}");
        }
    }
}
