//! `[executions]`: executions, which are asynchronous invocations, in the config store.

use std::time::Duration;

use bytesize::ByteSize;

use super::Error;
use super::error::{above_zero, require};
use super::field::{section, size};

/// A record must fit into an etcd request, which has at most 1.5 MiB by default.
const RESULT_MAX: ByteSize = ByteSize::mib(1);

/// The quota of etcd that has room for the default sizes of waiting work beside that of workflows.
const ETCD_QUOTA: ByteSize = ByteSize::gib(8);

section! {
    /// Executions, which are asynchronous invocations, in the config store.
    pub struct ExecutionsSettings {
        /// Maximum size of a stored result, at most 1 MiB. Longer results are truncated.
        #[serde(with = "size")]
        pub result_max: ByteSize = ByteSize::kib(16),
        /// Maximum number of finished executions that the cluster keeps. A tenth beyond it, the space that has most loses its oldest.
        pub keep_len_max: usize = 10_000,
        /// Time for which a finished execution is kept.
        #[serde(with = "humantime_serde")]
        pub keep_age_max: Duration = Duration::from_secs(7 * 24 * 3600),
        /// Maximum number of failed executions whose payloads the cluster keeps, for `hearth execution retry`. Beyond it, the space that has most loses its oldest payload. These executions do not count towards `keep_len_max`.
        pub payloads_len_max: usize = 10_000,
        /// Maximum size of these payloads together. With 0, none is kept.
        #[serde(with = "size")]
        pub payloads_bytes_max: ByteSize = ByteSize::mib(64),
        /// Interval at which one of the nodes removes old executions.
        #[serde(with = "humantime_serde")]
        pub sweep_interval: Duration = Duration::from_secs(60),
        /// Time for which an `Idempotency-Key` refers to its first execution or event.
        #[serde(with = "humantime_serde")]
        pub key_window: Duration = Duration::from_secs(24 * 3600),
        /// Maximum number of idempotency keys that the cluster keeps for executions, and again for events. A tenth beyond it, the space that has most loses its oldest before `key_window` ends.
        pub keys_max: usize = 50_000,
        /// Time that a request with a repeated idempotency key waits for the first request to queue the execution, before it queues the execution itself.
        #[serde(with = "humantime_serde")]
        pub claim_after: Duration = Duration::from_secs(2),
        /// Maximum delay that a request may set.
        #[serde(with = "humantime_serde")]
        pub delay_max: Duration = Duration::from_secs(30 * 24 * 3600),
        /// Maximum size of the delayed executions of all spaces in the config store. One space may use four fifths of what the others leave. An execution with a payload of 200 bytes counts for 1 to 1.5 KiB. With etcd, the default shrinks in proportion if `queue.storage_max` is below 8 GiB.
        #[serde(with = "size")]
        pub delayed_bytes_max: ByteSize = ByteSize::mib(384),
        /// Maximum size of the jobs and events of all spaces that wait or run in groups, in the config store. One space may use four fifths of what the others leave. They count like delayed executions, and the default shrinks likewise.
        #[serde(with = "size")]
        pub grouped_bytes_max: ByteSize = ByteSize::mib(256),
        /// Time for which a node tries to store the result of an execution while the config store is unreachable. Afterwards, the attempt counts as interrupted.
        #[serde(with = "humantime_serde")]
        pub record_timeout: Duration = Duration::from_secs(60),
    }
}

impl ExecutionsSettings {
    /// Shrinks the sizes that were not given to a smaller quota of etcd. A queue there refuses deliveries from half of the quota,
    /// also those that would free the room of waiting work.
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
            (String::new(), (384, 256)),
            (etcd.to_owned(), (96, 64)),
            (format!("{etcd}\nqueue.storage_max = '8GiB'"), (384, 256)),
            (
                format!("{etcd}\nexecutions.delayed_bytes_max = '384MiB'"),
                (384, 64),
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
