//! Decides when a volume's next backup is due, without I/O.

use protocol::api::BackupStatus;

use crate::records::BackupState;

/// The delay before a new volume's first backup and before the first retry, unless the schedule's interval is shorter.
const RETRY_AFTER_MS: u64 = 5 * 60_000;

/// A finished attempt to take a backup.
pub(crate) struct Attempt {
    pub(crate) is_manual: bool,
    pub(crate) began_at_ms: u64,
    pub(crate) error: Option<String>,
}

impl Attempt {
    pub(crate) fn record(&self, status: &mut BackupState, schedule: &BackupStatus) {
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
        // Requests from before its creation do not concern it.
        let is_requested =
            schedule.requested > schedule.served || schedule.last_attempt_at >= Some(created_at_ms);
        return is_requested || has_passed(created_at_ms, soon_ms);
    }
    is_unserved
        || status.destination != schedule.destination
        || has_passed(
            status.attempted_at_ms,
            if status.error.is_some() {
                soon_ms
            } else {
                schedule.every_ms
            },
        )
}
