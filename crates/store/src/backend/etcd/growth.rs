//! Limits the growth of an etcd that no queue compacts: compacts it if the operator allows that, and warns otherwise.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Cluster, EtcdStore};
use crate::etcd::CompactionSchedule;

/// Interval at which etcd's size is polled.
const INTERVAL: Duration = Duration::from_secs(5);

/// The quota is divided into this many steps, and a warning is logged at each.
const QUOTA_PARTS: u64 = 10;

impl EtcdStore {
    /// Compacts history older than `after`, until the store is dropped. Compaction is idempotent, so every node does
    /// this.
    pub fn start_compaction(&self, after: Duration) {
        let compact = compact(Arc::clone(&self.cluster), after);
        self.tasks
            .spawn(self.stop.clone().run_until_cancelled_owned(compact));
    }

    /// Warns as etcd fills its quota, until the store is dropped.
    pub fn start_growth_warnings(&self, quota_bytes: u64) {
        let warn = warn_of_growth(Arc::clone(&self.cluster), quota_bytes);
        self.tasks
            .spawn(self.stop.clone().run_until_cancelled_owned(warn));
    }
}

async fn compact(cluster: Arc<Cluster>, after: Duration) {
    let mut schedule = CompactionSchedule::default();
    loop {
        if let Ok(storage) = cluster.members.storage().await {
            schedule.record_size(Instant::now(), storage.used, false);
        }
        if let Ok(revision) = cluster.revision().await
            && let Ok(revision) = i64::try_from(revision.0)
            && let Some(old) = schedule.advance(Instant::now(), revision, after)
        {
            cluster.members.compact(old).await;
        }
        sleep(INTERVAL).await;
    }
}

async fn warn_of_growth(cluster: Arc<Cluster>, quota_bytes: u64) {
    let mut parts_max = 0;
    loop {
        if let Ok(storage) = cluster.members.storage().await {
            let parts = storage.used.saturating_mul(QUOTA_PARTS) / quota_bytes.max(1);
            if parts > parts_max {
                tracing::warn!(
                    used_bytes = storage.used,
                    quota_bytes,
                    "etcd grows towards its quota (queue.storage_max), and this node does not compact it: set queue.compact_after, or start etcd with --auto-compaction-retention"
                );
            }
            // A size that moves around a boundary is reported once.
            parts_max = parts_max.clamp(parts, parts + 1);
        }
        sleep(INTERVAL).await;
    }
}
