//! Compacts etcd's history, in which overwritten and deleted records still use disk space.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{Member, Members};
use crate::Error;

/// Compaction visits every key. At this size it is slow enough to be postponed while usage is steady.
const LARGE_BYTES: u64 = 64 << 20;

/// The compaction interval of a large etcd whose size has not changed by 5% for this long.
const STEADY_INTERVAL: Duration = Duration::from_mins(10);

/// Tracks the age of etcd's revisions, and decides when to compact.
#[derive(Debug, Default)]
pub struct CompactionSchedule {
    /// Revisions and their times, oldest first.
    revisions: VecDeque<(Instant, i64)>,
    due_at: Option<Instant>,
    /// Bytes in use when usage last changed by more than 5%.
    used: Option<u64>,
    /// When usage last changed by more than 5%, or etcd was last full.
    changed_at: Option<Instant>,
    compacted_at: Option<Instant>,
}

/// The space that a member uses, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct StorageUsage {
    /// Size of the records and their history.
    pub used: u64,
    /// Size of the database files, which is what the quota limits.
    pub size: u64,
}

impl CompactionSchedule {
    /// Records how many bytes etcd uses, and whether it is full.
    pub fn record_size(&mut self, now: Instant, used: u64, is_full: bool) {
        let before = *self.used.get_or_insert(used);
        if is_full || used.abs_diff(before) > before / 20 {
            (self.used, self.changed_at) = (Some(used), Some(now));
        }
    }

    /// Records the current revision. If compaction is due, returns the newest revision that is at least `after` old.
    /// Compaction is due at most twice per `after`, and never if `after` is zero.
    pub fn advance(&mut self, now: Instant, revision: i64, after: Duration) -> Option<i64> {
        if after.is_zero() {
            return None;
        }
        // Higher revisions belong to a history that was replaced.
        self.revisions.retain(|(_, earlier)| *earlier <= revision);
        self.revisions.push_back((now, revision));
        let is_recent = |at: Instant| now - at < STEADY_INTERVAL;
        let is_steady = self.used >= Some(LARGE_BYTES) && !self.changed_at.is_some_and(is_recent);
        let compacted_at = *self.compacted_at.get_or_insert(now);
        if self.due_at.is_some_and(|at| now < at) || (is_steady && is_recent(compacted_at)) {
            return None;
        }
        let mut old = None;
        while let Some((_, revision)) = self.revisions.pop_front_if(|(at, _)| now - *at >= after) {
            (old, self.due_at) = (Some(revision), Some(now + after / 2));
            self.compacted_at = Some(now);
        }
        old
    }
}

impl Members {
    /// Removes the history before a revision, for all programs that use this etcd.
    pub async fn compact(&self, revision: i64) {
        let compact = async |member: Arc<Member>| member.kv().await?.compact(revision, None).await;
        match self.read(compact).await {
            Ok(_) => tracing::debug!(revision, "the history of etcd was compacted"),
            // Another node may have compacted more.
            Err(error) => {
                tracing::debug!(%error, revision, "the history of etcd was not compacted");
            }
        }
    }

    /// Asks a member how much disk space it uses.
    ///
    /// # Errors
    /// Fails if no member responds in time.
    pub async fn storage(&self) -> Result<StorageUsage, Error> {
        let status = async |member: Arc<Member>| member.maintenance().await?.status().await;
        let status = self.read(status).await?;
        Ok(StorageUsage {
            used: u64::try_from(status.raft_used_db_size()).unwrap_or_default(),
            size: u64::try_from(status.db_size()).unwrap_or_default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_etcd_is_compacted_rarely_while_its_size_is_steady() {
        let compactions_in_an_hour = |mebibytes: fn(u64) -> u64, is_full| {
            let start = Instant::now();
            let mut schedule = CompactionSchedule::default();
            let due = (0..=3_600).step_by(5).filter_map(|second| {
                let now = start + Duration::from_secs(second);
                schedule.record_size(now, mebibytes(second) << 20, is_full);
                schedule.advance(now, 1, Duration::from_mins(1))
            });
            due.count()
        };
        assert_eq!(compactions_in_an_hour(|_| 10, false), 119);
        assert_eq!(compactions_in_an_hour(|at| 700 + at % 30, false), 6);
        assert_eq!(compactions_in_an_hour(|at| 700 + at, false), 119);
        assert_eq!(compactions_in_an_hour(|_| 700, true), 119);
    }

    #[test]
    fn only_old_revisions_of_the_current_history_are_compacted() {
        let start = Instant::now();
        let mut schedule = CompactionSchedule::default();
        for (second, revision, expected) in [
            (0, 10, None),
            (10, 20, None),
            (60, 30, Some(10)),
            (70, 40, None),
            (90, 50, Some(20)),
            (150, 5, None),
            (210, 60, Some(5)),
        ] {
            let now = start + Duration::from_secs(second);
            let due = schedule.advance(now, revision, Duration::from_mins(1));
            assert_eq!(due, expected, "at {second} s");
        }
        let late = start + Duration::from_mins(15);
        assert_eq!(schedule.advance(late, 70, Duration::ZERO), None);
    }
}
