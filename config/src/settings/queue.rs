//! `[queue]`: the queue of events and asynchronous invocations.

use std::time::Duration;

use bytesize::ByteSize;
use serde::{Deserialize, Serialize};

use super::error::{above_zero, require};
use super::field::{Kind, Setting, section, size};
use super::{Error, JetStreamSettings, StoreSettings};

/// The shortest lease that etcd grants with its default settings.
const SESSION_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// The default of `compact_after` for the queue in etcd.
const COMPACT_AFTER: Duration = Duration::from_mins(1);
/// The allowed sizes of a journal file.
const SEGMENT_BYTES: std::ops::RangeInclusive<u64> = (64 << 10)..=(1 << 30);

section! {
    /// The queue of events and asynchronous invocations.
    pub struct QueueSettings {
        /// Storage of queued custom events: `embedded` (this node's disk, at-least-once delivery), `etcd` (the etcd of the config store, at-least-once delivery even if this node is lost), `jetstream` (NATS, like `etcd` but for higher rates) or `memory` (at-most-once delivery). The default is `etcd` if the config store is etcd, otherwise `embedded`.
        pub backend: Option<QueueBackend> = None,
        /// Maximum number of queued deliveries on this node, one per subscriber of an event. Further events get 503.
        pub len_max: usize = 100_000,
        /// Maximum total size of queued deliveries on this node. Each counts as the size of its event plus 256 bytes.
        /// Further events get 503.
        #[serde(with = "size")]
        pub bytes_max: ByteSize = ByteSize::mib(128),
        /// Maximum share of `len_max` and `bytes_max` for deliveries to one function, so that a function that hangs cannot fill the queue.
        pub function_share: f64 = 0.5,
        /// Maximum share of `len_max` and `bytes_max` for deliveries to all functions of one space. If `function_share` is greater, that applies.
        pub space_share: f64 = 0.9,
        /// Concurrent deliveries that the functions on this node share. One function's share is up to 25% of them, and the last 5% are
        /// reserved for spaces with no running delivery. Beyond its share, a function with instances fills its slots without permits,
        /// up to 40 times this number for all functions together. A webhook or cloud function borrows idle permits up to its
        /// `limits.concurrent`, while 25% stay free.
        pub permits: usize = 100,
        /// Time after which a delivery counts as lost if its task sends no heartbeat.
        #[serde(with = "super::duration_text")]
        pub lease_timeout: Duration = Duration::from_secs(10),
        /// Delay before the first retry of a delivery. Retries use exponential backoff with up to 50% jitter.
        #[serde(with = "super::duration_text")]
        pub retry_backoff: Duration = Duration::from_secs(1),
        /// Maximum delay between retries, unless a function requests a longer one with `Retry-After`.
        #[serde(with = "super::duration_text")]
        pub retry_backoff_max: Duration = Duration::from_mins(5),
        /// `memory`, and system events with any backend: how long rejected deliveries are retried after the event was
        /// accepted. They are safe to retry, because nothing ran.
        #[serde(with = "super::duration_text")]
        pub retry_for: Duration = Duration::from_mins(1),
        /// `embedded`, `etcd`, `jetstream`: maximum attempts before a delivery becomes a dead letter. Attempts that the
        /// cluster rejected for lack of capacity do not count.
        pub attempts_max: u32 = 10,
        /// `embedded`, `etcd`, `jetstream`: maximum age of an event. Afterwards, its delivery becomes a dead letter without further attempts.
        #[serde(with = "super::duration_text")]
        pub max_age: Duration = Duration::from_hours(24),
        /// `embedded`: maximum size of the queue on this node's disk. Further events get 503. Finishing the queued deliveries may need a few more files.
        #[serde(with = "size")]
        pub disk_max: ByteSize = ByteSize::gib(1),
        /// `embedded`: size of one journal file, from 64 KiB to 1 GiB.
        #[serde(with = "size")]
        pub segment_size: ByteSize = ByteSize::mib(16),
        /// `embedded`: maximum size of queued events that are also kept in memory, to avoid reads from disk.
        #[serde(with = "size")]
        pub cache_max: ByteSize = ByteSize::mib(8),
        /// `embedded`, `etcd`, `jetstream`: capacity for dead letters on this node, in etcd or in NATS. `function_share`
        /// and `space_share` apply. Further dead letters are kept too, but count toward their function's backlog, so its
        /// new events and jobs eventually get 503.
        pub dead_len_max: usize = 100_000,
        /// `embedded`, `etcd`, `jetstream`: like `dead_len_max`, for the total size of dead letters.
        #[serde(with = "size")]
        pub dead_bytes_max: ByteSize = ByteSize::mib(256),
        /// `embedded`, `etcd`, `jetstream`: retention period of dead letters.
        #[serde(with = "super::duration_text")]
        pub dead_age_max: Duration = Duration::from_hours(7 * 24),
        /// `etcd`: time without contact between a node and etcd after which other nodes take over its deliveries. Whole seconds, at least 2.
        #[serde(with = "super::duration_text")]
        pub session_timeout: Duration = Duration::from_secs(10),
        /// `etcd`: maximum size of the queued deliveries of all nodes together, counted as for `bytes_max`. Each node learns the sum within a second. Further events get 503.
        #[serde(with = "size")]
        pub cluster_bytes_max: ByteSize = ByteSize::mib(256),
        /// Storage quota of etcd, as in its `--quota-backend-bytes`. With the backend `etcd`, events get 503 when three quarters of it are in use.
        #[serde(with = "size")]
        pub storage_max: ByteSize = ByteSize::gib(2),
        /// Age after which the nodes compact etcd's history, to reclaim the storage of finished deliveries and
        /// overwritten records. Compaction affects all keys in etcd. A large etcd of steady size is compacted only
        /// every 10 minutes. `0s` disables compaction. Defaults to `1m` with the `etcd` backend. With other backends it
        /// defaults to `0s`, and nodes warn as etcd grows.
        #[serde(with = "super::duration_text")]
        pub compact_after: Option<Duration> = None,
        /// NATS, for the backend `jetstream`.
        pub jetstream: JetStreamSettings = JetStreamSettings::default(),
        /// Interval and time limit of audits, which compare the node's delivery counts with the contents of the queue.
        /// The `hearth_queue_drift` metric reports the result. Slow audits run less often, so that they take at most a
        /// fifth of the time.
        #[serde(with = "super::duration_text")]
        pub audit_interval: Duration = Duration::from_mins(1),
        /// Maximum number of queued deliveries of system events on this node. Further ones are dropped and counted.
        pub system_len_max: usize = 1_000,
        /// Maximum concurrent deliveries of system events on this node.
        pub system_permits: usize = 10,
    }
}

/// The storage of queued custom events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum QueueBackend {
    /// On the disk of the node.
    Embedded,
    /// In the etcd of the cluster.
    Etcd,
    /// In streams of NATS.
    JetStream,
    /// In the memory of the node.
    Memory,
}

impl Setting for QueueBackend {
    const KIND: Kind = Kind::Choice(&["embedded", "etcd", "jetstream", "memory"]);
}

impl QueueBackend {
    /// The name in the settings.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Embedded => "embedded",
            Self::Etcd => "etcd",
            Self::JetStream => "jetstream",
            Self::Memory => "memory",
        }
    }
}

impl QueueSettings {
    /// The configured backend, or the default for the config store.
    pub fn backend_for(&self, store: &StoreSettings) -> QueueBackend {
        let default = if store.etcd.is_used() {
            QueueBackend::Etcd
        } else {
            QueueBackend::Embedded
        };
        self.backend.unwrap_or(default)
    }

    /// The age after which etcd's history is compacted; zero for never. Other programs may need it, so only the queue in etcd has a default.
    pub fn compact_after_for(&self, store: &StoreSettings) -> Duration {
        let default = match self.backend_for(store) {
            QueueBackend::Etcd => COMPACT_AFTER,
            _ => Duration::ZERO,
        };
        self.compact_after.unwrap_or(default)
    }

    pub(super) fn check(&self, store: &StoreSettings) -> Result<(), Error> {
        require(
            self.backend != Some(QueueBackend::Etcd) || store.etcd.is_used(),
            "queue.backend",
            "\"etcd\"",
            "embedded, jetstream or memory, because store.etcd.endpoints is not set",
        )?;
        require(
            self.session_timeout >= SESSION_TIMEOUT_MIN && self.session_timeout.subsec_nanos() == 0,
            "queue.session_timeout",
            protocol::time::format_duration(self.session_timeout),
            "whole seconds, at least 2",
        )?;
        above_zero!("queue", self: len_max, bytes_max, permits, lease_timeout, retry_backoff, system_len_max, system_permits);
        above_zero!("queue", self: attempts_max, max_age, disk_max, cluster_bytes_max, storage_max, dead_len_max, dead_bytes_max, dead_age_max, audit_interval);
        for (name, share) in [
            ("queue.function_share", self.function_share),
            ("queue.space_share", self.space_share),
        ] {
            require(
                share > 0.0 && share <= 1.0,
                name,
                share,
                "a number above 0 and at most 1",
            )?;
        }
        require(
            self.retry_backoff_max >= self.retry_backoff,
            "queue.retry_backoff_max",
            protocol::time::format_duration(self.retry_backoff_max),
            "at least queue.retry_backoff",
        )?;
        require(
            SEGMENT_BYTES.contains(&self.segment_size.as_u64()),
            "queue.segment_size",
            size::text(self.segment_size),
            "a size from 64KiB to 1GiB",
        )?;
        require(
            self.disk_max >= self.segment_size,
            "queue.disk_max",
            size::text(self.disk_max),
            "at least queue.segment_size",
        )?;
        self.jetstream
            .check(self.backend == Some(QueueBackend::JetStream))
    }
}
