//! Decides when a volume's next backup is due, without I/O.

use protocol::api::BackupStatus;

use crate::records::{BackupState, FailureStreak};

/// The delay before a new volume's first backup and before the first retry, unless the schedule's interval is shorter.
const RETRY_AFTER_MS: u64 = 5 * 60_000;
/// The longest retry delay, unless the schedule's interval is longer. A failing snapshot can freeze a database for a minute,
/// so retries must become rare even on a short schedule.
const RETRY_AFTER_MS_MAX: u64 = 3_600_000;

/// A finished attempt to take a backup.
pub(crate) struct Attempt {
    pub(crate) is_manual: bool,
    pub(crate) began_at_ms: u64,
    pub(crate) finished_at_ms: u64,
    pub(crate) error: Option<String>,
}

impl Attempt {
    pub(crate) fn record(&self, status: &mut BackupState, schedule: &BackupStatus) {
        let earlier = match status.failures {
            Some(failures) if status.destination == schedule.destination => failures.count,
            _ => 0,
        };
        // Repeating a failing backup by hand must not postpone the scheduled retry.
        if !self.is_manual || self.error.is_none() || status.failures.is_none() {
            status.failures = self.error.is_some().then_some(FailureStreak {
                count: earlier.saturating_add(1),
                last_at_ms: self.finished_at_ms,
            });
        }
        status.error.clone_from(&self.error);
        if !self.is_manual {
            status.destination.clone_from(&schedule.destination);
            status.attempted_at_ms = self.began_at_ms;
            status.served = schedule.requested;
        }
    }
}

/// Whether the schedule asks for a backup of a volume. A new volume waits a little, since its function may still be filling it.
pub(crate) fn is_due(
    status: &BackupState,
    created_at_ms: u64,
    schedule: &BackupStatus,
    now_ms: u64,
) -> bool {
    let soon_ms = schedule.every_ms.min(RETRY_AFTER_MS);
    // A time in the future is from a wrong clock, and must not stop the backups.
    let has_passed = |since_ms: u64, interval_ms| since_ms.abs_diff(now_ms) >= interval_ms;
    let is_unserved = status.served != schedule.requested;
    if status.destination.is_empty() {
        // Ignore requests that were served before the volume was created.
        let is_requested =
            schedule.requested > schedule.served || schedule.last_attempt_at >= Some(created_at_ms);
        return is_requested || has_passed(created_at_ms, soon_ms);
    }
    if is_unserved || status.destination != schedule.destination {
        return true;
    }
    match (&status.error, status.failures) {
        (None, _) => has_passed(status.attempted_at_ms, schedule.every_ms),
        (Some(_), Some(failures)) if failures.last_at_ms >= status.attempted_at_ms => {
            let factor = 2_u64.saturating_pow(failures.count.saturating_sub(1));
            let delay_ms_max = schedule.every_ms.max(RETRY_AFTER_MS_MAX);
            has_passed(
                failures.last_at_ms,
                soon_ms.saturating_mul(factor).min(delay_ms_max),
            )
        }
        // The failure was recorded by an older version, which does not count failures.
        (Some(_), _) => has_passed(status.attempted_at_ms, soon_ms),
    }
}
