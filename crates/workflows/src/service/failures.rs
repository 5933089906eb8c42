//! Counts the workflows that this node has ended as failed or timed out in the last hour.

use std::collections::BTreeMap;

use actors::calls::FunctionKey;
use parking_lot::Mutex;

const MINUTE_MS: u64 = 60_000;
const MINUTES_KEPT: u64 = 60;

/// The counts of each function, by the minute since 1970.
#[derive(Debug, Default)]
pub(super) struct Failures(Mutex<BTreeMap<u64, BTreeMap<FunctionKey, u64>>>);

impl Failures {
    pub(super) fn add(&self, function: FunctionKey, now_ms: u64) {
        let mut minutes = self.0.lock();
        let first = first_minute(now_ms);
        minutes.retain(|&minute, _| minute >= first);
        let counts = minutes.entry(now_ms / MINUTE_MS).or_default();
        *counts.entry(function).or_default() += 1;
    }

    pub(super) fn last_hour(&self, now_ms: u64) -> BTreeMap<FunctionKey, u64> {
        let mut sums = BTreeMap::<_, u64>::new();
        for (_, counts) in self.0.lock().range(first_minute(now_ms)..) {
            for (function, count) in counts {
                *sums.entry(function.clone()).or_default() += count;
            }
        }
        sums
    }
}

fn first_minute(now_ms: u64) -> u64 {
    (now_ms / MINUTE_MS + 1).saturating_sub(MINUTES_KEPT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_count_for_an_hour() {
        let key: FunctionKey = ("default".parse().unwrap(), "order".parse().unwrap());
        let failures = Failures::default();
        for minute in 0..200 {
            failures.add(key.clone(), minute * MINUTE_MS);
        }
        assert_eq!(failures.0.lock().len(), 60);
        assert_eq!(failures.last_hour(199 * MINUTE_MS)[&key], 60);
        assert_eq!(failures.last_hour(258 * MINUTE_MS)[&key], 1);
        assert!(failures.last_hour(259 * MINUTE_MS).is_empty());
    }
}
