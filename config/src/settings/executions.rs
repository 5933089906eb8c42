//! `[executions]`: executions, which are asynchronous invocations, in the config store.

use std::time::Duration;

use bytesize::ByteSize;

use super::Error;
use super::error::{above_zero, require};
use super::field::{section, size};

/// A record must fit into an etcd request, which has at most 1.5 MiB by default.
const RESULT_MAX: ByteSize = ByteSize::mib(1);

/// The etcd quota that fits the default limits of this section, in addition to workflows and the queue.
const ETCD_QUOTA: ByteSize = ByteSize::gib(8);

section! {
    /// Executions, which are asynchronous invocations, in the config store.
    pub struct ExecutionsSettings {
        /// Maximum size of a result in the config store, at most 1 MiB. A longer result goes to the blob store, and the
        /// execution shows its beginning and a link.
        #[serde(with = "size")]
        pub result_max: ByteSize = ByteSize::kib(16),
        /// Maximum number of finished executions that the cluster keeps, besides failed jobs that can be retried. Once
        /// this is exceeded by 10%, the oldest executions of the space with the most are deleted.
        pub keep_len_max: usize = 150_000,
        /// Maximum total size of those executions and their results, enforced like `keep_len_max`. An execution counts
        /// as about 1 KiB plus its result. The default shrinks as for `delayed_bytes_max`.
        #[serde(with = "size")]
        pub keep_bytes_max: ByteSize = ByteSize::mib(640),
        /// Retention period of finished executions.
        #[serde(with = "super::duration_text")]
        pub keep_age_max: Duration = Duration::from_hours(7 * 24),
        /// Maximum number of failed jobs whose payloads the config store keeps. Each counts as at least this fraction of
        /// `payloads_bytes_max`.
        pub payloads_len_max: usize = 400_000,
        /// Maximum total size of failed and expired jobs with their payloads, shared as `grouped_bytes_max` is. None is
        /// deleted early: further payloads stay in the queue, and count towards their function's backlog. 0 discards
        /// all payloads. The default shrinks as for `delayed_bytes_max`.
        #[serde(with = "size")]
        pub payloads_bytes_max: ByteSize = ByteSize::mib(384),
        /// Maximum total size of the large payloads, results and notifications of jobs in the blob store. A node lowers it
        /// to half of the disk space that is available for them. One space may use up to 80% of the capacity that other
        /// spaces are not using.
        #[serde(with = "size")]
        pub blobs_bytes_max: ByteSize = ByteSize::gib(20),
        /// Interval at which one of the nodes removes old executions.
        #[serde(with = "super::duration_text")]
        pub sweep_interval: Duration = Duration::from_mins(1),
        /// How long an `Idempotency-Key` deduplicates executions or events. It lasts longer while its work is unfinished.
        #[serde(with = "super::duration_text")]
        pub key_window: Duration = Duration::from_hours(24),
        /// Number of idempotency keys of jobs and events at which the space with the most gets 503 for new keys. Smaller
        /// spaces can add up to 25% more. The default shrinks as for `delayed_bytes_max`.
        pub keys_max: usize = 1_000_000,
        /// Time that a request with a repeated idempotency key waits for the first request to queue the execution, before it queues the execution itself.
        #[serde(with = "super::duration_text")]
        pub claim_after: Duration = Duration::from_secs(2),
        /// Maximum delay that a request may set.
        #[serde(with = "super::duration_text")]
        pub delay_max: Duration = Duration::from_hours(30 * 24),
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
        pub record_timeout: Duration = Duration::from_mins(1),
    }
}

impl ExecutionsSettings {
    /// Scales the default limits down to a smaller etcd quota. See "Storage budget in etcd" in docs/operate/queues.md.
    pub(super) fn fit_defaults(&mut self, quota: ByteSize, is_given: impl Fn(&str) -> bool) {
        if quota >= ETCD_QUOTA {
            return;
        }
        let scale = |amount: u64| (amount * quota.0 / ETCD_QUOTA.0).max(1);
        for (name, bytes_max) in [
            ("delayed_bytes_max", &mut self.delayed_bytes_max),
            ("grouped_bytes_max", &mut self.grouped_bytes_max),
            ("keep_bytes_max", &mut self.keep_bytes_max),
            ("payloads_bytes_max", &mut self.payloads_bytes_max),
        ] {
            if !is_given(name) {
                *bytes_max = ByteSize::kib(scale(bytes_max.0 / 1024));
            }
        }
        if !is_given("keys_max") {
            self.keys_max = usize::try_from(scale(self.keys_max as u64)).unwrap_or(self.keys_max);
        }
    }

    pub(super) fn check(&self) -> Result<(), Error> {
        above_zero!("executions", self: result_max, keep_len_max, keep_age_max, sweep_interval, key_window, grouped_bytes_max);
        above_zero!("executions", self: keep_bytes_max, keys_max, claim_after, delay_max, delayed_bytes_max, record_timeout, blobs_bytes_max);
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
    }

    #[test]
    fn default_budgets_together_fit_in_etcd() {
        /// An idempotency key with its value and etcd's overhead.
        const KEY_BYTES: u64 = 400;
        let etcd = "store.etcd.endpoints = ['http://127.0.0.1:1']\ncluster.secret_file = '/secret'";
        for quota in ["2GiB", "4GiB", "8GiB", "16GiB"] {
            let text = format!("{etcd}\nqueue.storage_max = '{quota}'");
            let settings = Settings::parse(&text, Origin::Default).unwrap();
            let queue = &settings.queue;
            let jobs = &settings.executions;
            let workflows = settings.workflows.bytes_max_for(&settings.store, queue).0;
            let sum = queue.cluster_bytes_max.0
                + queue.dead_bytes_max.0
                + workflows
                + jobs.delayed_bytes_max.0
                + jobs.grouped_bytes_max.0
                + jobs.payloads_bytes_max.0
                + jobs.keep_bytes_max.0
                + jobs.keys_max as u64 * 5 / 4 * KEY_BYTES;
            assert!(sum <= queue.storage_max.0 / 4 * 3, "{quota}: {sum}");
            let overrun = workflows / 2 + jobs.keep_bytes_max.0 / 10;
            assert!(sum + overrun < queue.storage_max.0 / 10 * 9, "{quota}");
            // A batch of 100,000 keyed jobs with results of 500 bytes.
            assert!(jobs.keys_max.min(jobs.keep_len_max) > 100_000, "{quota}");
            assert!(jobs.keep_bytes_max.0 > 100_000 * 1_600, "{quota}");
        }
    }
}
