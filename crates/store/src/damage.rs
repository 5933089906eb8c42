//! Reports records that cannot be decoded. A record in the format of a later version looks the same as a damaged one.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use parking_lot::Mutex;
use protocol::text::truncate_middle;
use tokio::time::Instant;

/// Within this interval, each key is logged once, and at most [`LOGGED_KEYS_MAX`] keys are logged.
const LOG_INTERVAL: Duration = Duration::from_mins(10);
const LOGGED_KEYS_MAX: usize = 1_000;

/// The cause is truncated, because a parser's message may quote a large value.
const CAUSE_CHARS_MAX: usize = 200;

/// When each key was last logged.
static LOGGED_AT: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());

/// Counts and logs a record that cannot be decoded. [`Entry::decode`](crate::Entry::decode) calls this for JSON.
pub fn report_damage(key: &str, cause: impl Display) {
    metrics::counter!("hearth_damaged_records_total").increment(1);
    if is_log_due(&mut LOGGED_AT.lock(), key, Instant::now()) {
        let error = truncate_middle(&cause.to_string(), CAUSE_CHARS_MAX);
        tracing::error!(key, error, "a record in the store cannot be read");
    }
}

/// Lists the keys that were logged as damaged in the last ten minutes.
pub fn damaged_keys() -> Vec<String> {
    let logged_at = LOGGED_AT.lock();
    let recent = logged_at
        .iter()
        .filter(|(_, at)| at.elapsed() < LOG_INTERVAL);
    recent.map(|(key, _)| key.clone()).collect()
}

fn is_log_due(logged_at: &mut BTreeMap<String, Instant>, key: &str, now: Instant) -> bool {
    logged_at.retain(|_, at| now.duration_since(*at) < LOG_INTERVAL);
    let is_due = logged_at.len() < LOGGED_KEYS_MAX && !logged_at.contains_key(key);
    if is_due {
        logged_at.insert(key.to_owned(), now);
    }
    is_due
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use metrics::{
        Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit,
    };

    use super::*;
    use crate::{Entry, Revision};

    /// Records the one counter of this module.
    #[derive(Default)]
    struct DamageCount(Arc<AtomicU64>);

    impl Recorder for DamageCount {
        fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

        fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

        fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

        fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
            assert_eq!(key.name(), "hearth_damaged_records_total");
            Counter::from_arc(Arc::<AtomicU64>::clone(&self.0))
        }

        fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
            Gauge::noop()
        }

        fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
            Histogram::noop()
        }
    }

    #[test]
    fn every_failed_decode_is_counted() {
        let entry = Entry {
            key: "counted/1".into(),
            value: "7".into(),
            revision: Revision(1),
        };
        let count = DamageCount::default();
        metrics::with_local_recorder(&count, || {
            entry.decode::<u32>().unwrap();
            entry.decode::<bool>().unwrap_err();
            entry.decode::<bool>().unwrap_err();
        });
        assert_eq!(count.0.load(Ordering::Relaxed), 2);
        assert!(LOGGED_AT.lock().contains_key("counted/1"));
    }

    #[test]
    fn each_key_is_logged_once_per_interval_up_to_the_limit() {
        let mut logged_at = BTreeMap::new();
        let mut count_due = |len: usize, now| {
            let keys = (0..len).map(|number| number.to_string());
            keys.filter(|key| is_log_due(&mut logged_at, key, now))
                .count()
        };
        let start = Instant::now();
        assert_eq!(count_due(2, start), 2);
        assert_eq!(count_due(3, start), 1);
        assert_eq!(count_due(LOGGED_KEYS_MAX + 1, start), LOGGED_KEYS_MAX - 3);
        assert_eq!(count_due(2, start + LOG_INTERVAL), 2);
    }
}
