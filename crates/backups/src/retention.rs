//! Decides which backups to keep, without I/O. The backups of the store and of volumes follow the same policy.

use std::collections::BTreeSet;

use protocol::api::BackupStatus;

const DAY_MS: u64 = 24 * 3_600_000;
/// 1 January 1970 was a Thursday, and weeks begin on Monday.
const EPOCH_WEEKDAY: u64 = 3;

/// Selects the backups to keep, when it is shown them from newest to oldest.
///
/// Days and weeks without a backup do not count, so an outage or a wrong clock cannot expire older backups.
#[derive(Debug, Clone)]
pub struct Retention {
    /// How many more backups are kept regardless of their time.
    recent: u32,
    days: Periods,
    weeks: Periods,
}

/// The days or weeks whose last backup is kept.
#[derive(Debug, Clone)]
struct Periods {
    max: u32,
    kept: BTreeSet<u64>,
}

impl Retention {
    /// Keeps the newest `recent` backups (at least one), and the last backup of the newest `days` days and `weeks` weeks.
    pub fn new(recent: u32, days: u32, weeks: u32) -> Self {
        let periods = |max| Periods {
            max,
            kept: BTreeSet::new(),
        };
        Self {
            recent: recent.max(1),
            days: periods(days),
            weeks: periods(weeks),
        }
    }

    /// Returns the policy of a schedule.
    pub fn of(schedule: &BackupStatus) -> Self {
        Self::new(schedule.keep, schedule.keep_daily, schedule.keep_weekly)
    }

    /// Returns whether to keep the next older backup, and counts it if so.
    pub fn keeps(&mut self, taken_at_ms: u64) -> bool {
        let day = taken_at_ms / DAY_MS;
        let is_daily = self.days.claim(day);
        let is_weekly = self.weeks.claim((day + EPOCH_WEEKDAY) / 7);
        let is_recent = self.wants_recent();
        self.recent = self.recent.saturating_sub(1);
        is_recent || is_daily || is_weekly
    }

    /// Whether the next backup is kept regardless of its time.
    pub fn wants_recent(&self) -> bool {
        self.recent > 0
    }

    /// Keeps at least the next `count` backups.
    pub(crate) fn with_recent_min(mut self, count: u32) -> Self {
        self.recent = self.recent.max(count);
        self
    }
}

impl Periods {
    fn claim(&mut self, period: u64) -> bool {
        self.kept.len() < self.max as usize && self.kept.insert(period)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = DAY_MS / 24;
    /// Monday, 4 January 2027, 00:00 UTC.
    const MONDAY_MS: u64 = 20_822 * DAY_MS;

    /// Takes a backup at each of these hours after [`MONDAY_MS`], and prunes after each. Returns the rest, newest first.
    fn survivors(policy: &Retention, hours: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let mut kept = Vec::new();
        for hour in hours {
            kept.insert(0, hour);
            let mut retention = policy.clone();
            kept.retain(|hour| retention.keeps(MONDAY_MS + hour * HOUR_MS));
        }
        kept
    }

    #[test]
    fn repeated_pruning_keeps_the_last_backup_of_each_day_and_week() {
        for (recent, days, weeks, expected) in [
            (0, 0, 0, vec![400]),
            (2, 0, 0, vec![400, 399]),
            (2, 3, 0, vec![400, 399, 383, 359]),
            (1, 0, 3, vec![400, 335, 167]),
            (1, 2, 9, vec![400, 383, 335, 167]),
        ] {
            let policy = Retention::new(recent, days, weeks);
            assert_eq!(survivors(&policy, 0..=400), expected, "{policy:?}");
        }
    }

    #[test]
    fn outage_or_wrong_clock_does_not_expire_older_backups() {
        let policy = Retention::new(1, 3, 0);
        assert_eq!(survivors(&policy, [0, 24, 9000]), [9000, 24, 0]);
        assert_eq!(survivors(&policy, [0, 24, 9000, 25]), [25, 9000, 0]);
    }
}
