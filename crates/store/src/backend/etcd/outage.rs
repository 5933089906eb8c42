//! Deduplicates outage logs across the watches of a store, because losing a member interrupts all of them.

use std::time::Duration;

use support::failure_log::{FailureLog, FailureSummary};
use tokio::time::Instant;

/// How long after one watch recovers other watches may still report the same outage.
const QUIET_TIME: Duration = Duration::from_secs(10);

/// Decides which watch failures and recoveries are logged.
#[derive(Debug, Default)]
pub(super) struct OutageLog {
    failures: FailureLog,
    ended_at: Option<Instant>,
}

impl OutageLog {
    /// Records that a watch has failed. Returns the content of a warning, if one is due.
    pub(super) fn record(&mut self, now: Instant) -> Option<FailureSummary> {
        if self.ended_at.is_some_and(|at| now - at < QUIET_TIME) {
            return None;
        }
        self.failures.record(now)
    }

    /// Records that a watch has recovered. Returns the length in seconds of an outage that was logged.
    pub(super) fn reset(&mut self, now: Instant) -> Option<u64> {
        let seconds = self.failures.reset(now)?;
        self.ended_at = Some(now);
        Some(seconds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watches_that_lose_a_member_one_after_another_log_it_once() {
        let mut log = OutageLog::default();
        let begun = Instant::now();
        for watch in 0..20 {
            let now = begun + Duration::from_millis(100) * watch;
            assert_eq!(log.record(now).is_some(), watch == 0);
            assert_eq!(log.reset(now).is_some(), watch == 0);
        }
        assert!(log.record(begun + QUIET_TIME).is_some());
    }
}
