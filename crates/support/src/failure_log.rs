//! Throttles the logs of repeated failures: the first one is logged at once, and then one line a minute with their number, so that
//! they do not hide other lines.

use std::time::Duration;

use tokio::time::Instant;

/// The time between two lines while a failure persists, unless set otherwise.
const INTERVAL: Duration = Duration::from_mins(1);

/// The throttled log of one kind of failure.
#[derive(Debug)]
pub struct FailureLog {
    interval: Duration,
    since: Option<Instant>,
    logged_at: Option<Instant>,
    times: u64,
}

/// The content of a line that is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FailureSummary {
    /// The number of failures since the last line, this one included.
    pub times: u64,
    /// Whole seconds since the first failure.
    pub seconds: u64,
}

impl Default for FailureLog {
    fn default() -> Self {
        Self::every(INTERVAL)
    }
}

impl FailureLog {
    /// A log with at most one line in each interval.
    pub fn every(interval: Duration) -> Self {
        Self {
            interval,
            since: None,
            logged_at: None,
            times: 0,
        }
    }

    /// Records a failure. A line is due for the first one, and then at most once in each interval.
    pub fn record(&mut self, now: Instant) -> Option<FailureSummary> {
        let since = *self.since.get_or_insert(now);
        self.times += 1;
        let is_due = (self.logged_at).is_none_or(|at| now.duration_since(at) >= self.interval);
        is_due.then(|| {
            self.logged_at = Some(now);
            FailureSummary {
                times: std::mem::take(&mut self.times),
                seconds: now.duration_since(since).as_secs(),
            }
        })
    }

    /// Records a failure, or ends the series after a success. Returns the error if a line is due.
    pub fn observe<T, E>(&mut self, result: Result<T, E>) -> Option<(E, FailureSummary)> {
        let Err(error) = result else {
            self.reset(Instant::now());
            return None;
        };
        Some((error, self.record(Instant::now())?))
    }

    /// Ends a series of failures. Returns how many whole seconds it lasted, if there was one.
    pub fn reset(&mut self, now: Instant) -> Option<u64> {
        let since = std::mem::replace(self, Self::every(self.interval)).since?;
        Some(now.duration_since(since).as_secs())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_failure_is_logged_once_a_minute() {
        let mut log = FailureLog::default();
        let begun = Instant::now();
        let at = |seconds| begun + Duration::from_secs(seconds);
        assert_eq!(log.reset(at(0)), None);
        let due = |times, seconds| Some(FailureSummary { times, seconds });
        assert_eq!(log.record(at(0)), due(1, 0));
        for seconds in 1..60 {
            assert_eq!(log.record(at(seconds)), None);
        }
        assert_eq!(log.record(at(60)), due(60, 60));
        assert_eq!(log.record(at(61)), None);
        assert_eq!(log.reset(at(62)), Some(62));
        assert_eq!(log.record(at(63)), due(1, 0));
    }
}
