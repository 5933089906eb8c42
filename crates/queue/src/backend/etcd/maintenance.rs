//! Periodic work: every node checks how full etcd is, and the one with the oldest session drops old dead letters and compacts old
//! history.

use std::time::Duration;

use store::etcd::{CompactionSchedule, StorageUsage};
use support::failure_log::{FailureLog, FailureSummary};
use support::maintenance::{Task, TaskStatus};
use tokio::time::Instant;

use super::cluster_view::View;
use super::keys::SessionId;
use super::shared::Shared;
use super::storage_limit;

/// The pause between two runs.
const EVERY: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Maintenance {
    last: Option<Instant>,
    compaction: CompactionSchedule,
    fullness: FailureLog,
    /// Present while this node is the one that drops old dead letters.
    trim_status: Option<TaskStatus>,
}

impl Maintenance {
    /// Does the work that is due.
    pub(super) async fn run_once(&mut self, shared: &Shared, view: &View, session: SessionId) {
        let now = Instant::now();
        if self.last.is_some_and(|last| now < last + EVERY) {
            return;
        }
        self.last = Some(now);
        self.check_storage(shared).await;
        let after = shared.options.compact_after;
        let compactable = self.compaction.advance(now, view.revision, after);
        if !view.is_oldest(session) {
            self.trim_status = None;
            return;
        }
        let trimmed = shared.trim_dead(view.dead).await;
        let status = self
            .trim_status
            .get_or_insert_with(|| TaskStatus::new(Task::DeadLetterSweep));
        status.observe(&trimmed);
        if let Err(error) = trimmed {
            tracing::debug!(%error, "dropping old dead letters failed");
        }
        if let Some(revision) = compactable {
            shared.members.compact(revision).await;
        }
    }

    /// Rejects events while etcd is close to its quota, at which it would reject all writes.
    async fn check_storage(&mut self, shared: &Shared) {
        let Ok(StorageUsage { used, size }) = shared.members.storage().await else {
            return;
        };
        let max = shared.options.storage_max;
        shared.meters.bytes(used);
        let is_near_quota = size > max - max / 10;
        let full = if used > storage_limit(max) {
            Some(format!(
                "etcd uses {used} bytes, which is more than three quarters of {max} (queue.storage_max)"
            ))
        } else if is_near_quota {
            Some(format!(
                "the files of etcd take {size} bytes, which is more than nine tenths of {max} (queue.storage_max): run etcdctl defrag"
            ))
        } else {
            None
        };
        self.compaction
            .record_size(Instant::now(), used, full.is_some());
        match &full {
            Some(why) => {
                if let Some(FailureSummary { seconds, .. }) = self.fullness.record(Instant::now()) {
                    tracing::error!(why, seconds, "the queue in etcd refuses events");
                }
            }
            None => {
                if let Some(seconds) = self.fullness.reset(Instant::now()) {
                    tracing::info!(seconds, "the queue in etcd accepts events again");
                }
            }
        }
        let cluster = &mut shared.state.lock().cluster;
        cluster.storage = full;
        cluster.is_near_quota = is_near_quota;
    }
}
