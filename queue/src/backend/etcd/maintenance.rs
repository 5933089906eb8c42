//! Periodic work: every node checks how full etcd is, and the one with the oldest session drops old dead letters and compacts old
//! history.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use config::etcd::Member;
use config::failure_log::{FailureLog, FailureSummary};
use tokio::time::Instant;

use super::cluster_view::View;
use super::keys::SessionId;
use super::shared::Shared;
use super::trim::DeadSpaces;

/// The pause between two runs.
const EVERY: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Maintenance {
    last: Option<Instant>,
    last_compaction: Option<Instant>,
    /// The revisions of etcd and their times, oldest first.
    history: VecDeque<(Instant, i64)>,
    fullness: FailureLog,
    dead_spaces: DeadSpaces,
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
        self.history.push_back((now, view.revision));
        let is_old = |at: Instant| now >= at + shared.options.compact_after;
        let mut compactable = None;
        while let Some((_, revision)) = self.history.pop_front_if(|(at, _)| is_old(*at)) {
            compactable = Some(revision);
        }
        if !view.is_oldest(session) {
            return;
        }
        if let Err(error) = shared.trim_dead(view.dead, &mut self.dead_spaces).await {
            tracing::debug!(%error, "dropping old dead letters failed");
        }
        let pause = shared.options.compact_after / 2;
        let is_due = (self.last_compaction).is_none_or(|last| now >= last + pause);
        if let Some(revision) = compactable
            && is_due
            && !shared.options.compact_after.is_zero()
        {
            self.last_compaction = Some(now);
            shared.compact(revision).await;
        }
    }

    /// Accepts nothing while etcd is so full that it might soon refuse everything.
    async fn check_storage(&mut self, shared: &Shared) {
        let status = async |member: Arc<Member>| {
            let status = member.maintenance().await?.status().await?;
            Ok((status.raft_used_db_size(), status.db_size()))
        };
        let Ok((used, size)) = shared.members.read(status).await else {
            return;
        };
        let [used, size] = [used, size].map(|bytes| u64::try_from(bytes).unwrap_or_default());
        let max = shared.options.storage_max;
        shared.meters.bytes(used);
        let full = if used > max / 2 {
            Some(format!(
                "etcd uses {used} bytes, which is more than half of {max} (queue.storage_max)"
            ))
        } else if size > max - max / 10 {
            Some(format!(
                "the files of etcd take {size} bytes, which is more than nine tenths of {max} (queue.storage_max): run etcdctl defrag"
            ))
        } else {
            None
        };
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
        shared.state().cluster.storage = full;
    }
}

impl Shared {
    async fn compact(&self, revision: i64) {
        let compact = async |member: Arc<Member>| member.kv().await?.compact(revision, None).await;
        match self.members.read(compact).await {
            Ok(_) => tracing::debug!(revision, "the history of etcd was compacted"),
            // Another node may have compacted more.
            Err(error) => {
                tracing::debug!(%error, revision, "the history of etcd was not compacted");
            }
        }
    }
}
