//! Limits how often a warning is logged by several tasks.

use std::time::Duration;

use parking_lot::Mutex;
use support::failure_log::FailureLog;
use tokio::time::Instant;

/// The minimum time between log lines.
const INTERVAL: Duration = Duration::from_secs(1);

/// Lets one log line through each second, and counts the lines that it suppressed in between.
#[derive(Debug)]
pub(crate) struct LogThrottle(Mutex<FailureLog>);

impl Default for LogThrottle {
    fn default() -> Self {
        Self(Mutex::new(FailureLog::every(INTERVAL)))
    }
}

impl LogThrottle {
    /// Calls `log` with the number of lines that were suppressed since the last one, or suppresses this one.
    pub(crate) fn warn(&self, log: impl FnOnce(u64)) {
        let mut failures = self.0.lock();
        let due = failures.record(Instant::now());
        drop(failures);
        if let Some(summary) = due {
            log(summary.times - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn suppressed_log_lines_are_counted() {
        let throttle = LogThrottle::default();
        let mut lines = Vec::new();
        for _ in 0..25 {
            throttle.warn(|more| lines.push(more));
            tokio::time::advance(Duration::from_millis(100)).await;
        }
        assert_eq!(lines, [0, 9, 9]);
    }
}
