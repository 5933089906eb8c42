//! Removes old history from etcd, in which changed and deleted records use space.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{Member, Members};
use crate::store::Error;

/// Remembers when etcd had which revision, and tells when to compact.
#[derive(Debug, Default)]
pub struct CompactionSchedule {
    /// Revisions and their times, oldest first.
    revisions: VecDeque<(Instant, i64)>,
    due_at: Option<Instant>,
}

/// The space that a member uses, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct Storage {
    /// Of records and their history.
    pub used: u64,
    /// Of its files, which is what the quota limits.
    pub size: u64,
}

impl CompactionSchedule {
    /// Records the current revision. Returns the newest one that is as old as `after`, at most twice within that time, and never if
    /// it is zero.
    pub fn advance(&mut self, now: Instant, revision: i64, after: Duration) -> Option<i64> {
        if after.is_zero() {
            return None;
        }
        // Higher revisions are those of a history that was replaced.
        self.revisions.retain(|(_, earlier)| *earlier <= revision);
        self.revisions.push_back((now, revision));
        if self.due_at.is_some_and(|at| now < at) {
            return None;
        }
        let mut old = None;
        while let Some((_, revision)) = self.revisions.pop_front_if(|(at, _)| now - *at >= after) {
            (old, self.due_at) = (Some(revision), Some(now + after / 2));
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

    /// Asks a member how much space it uses.
    ///
    /// # Errors
    /// When none answers in time.
    pub async fn storage(&self) -> Result<Storage, Error> {
        let status = async |member: Arc<Member>| member.maintenance().await?.status().await;
        let status = self.read(status).await?;
        Ok(Storage {
            used: u64::try_from(status.raft_used_db_size()).unwrap_or_default(),
            size: u64::try_from(status.db_size()).unwrap_or_default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_revisions_of_the_current_history_are_compacted() {
        let (start, mut schedule) = (Instant::now(), CompactionSchedule::default());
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
            let due = schedule.advance(now, revision, Duration::from_secs(60));
            assert_eq!(due, expected, "at {second} s");
        }
        let late = start + Duration::from_secs(900);
        assert_eq!(schedule.advance(late, 70, Duration::ZERO), None);
    }
}
