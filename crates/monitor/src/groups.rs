//! Counts the work that waits in groups. It is in the store, not in a node's queue, so one node reports all of it.

use std::time::Duration;

use background::backlog::GroupBacklog;
use protocol::Feature;
use tokio::time::{Instant, sleep};

use crate::Monitor;

/// The shortest time between two counts.
const INTERVAL: Duration = Duration::from_secs(5);

/// Each record that a count has read delays the next count by this much, which keeps the load on the store constant.
const PAUSE_PER_RECORD: Duration = Duration::from_millis(1);

impl Monitor {
    /// Keeps the counts current while this node is the one that reports them. Never returns.
    pub(crate) async fn sample_groups(&self) {
        let mut due = Instant::now();
        loop {
            if !self.doctor.is_first_node_with(Feature::GroupBacklog) {
                self.sampled.lock().groups.clear();
                due = Instant::now();
            } else if due <= Instant::now() {
                match Box::pin(self.emitter.group_backlogs()).await {
                    Ok(counted) => {
                        let cost = u32::try_from(counted.cost).unwrap_or(u32::MAX);
                        due = Instant::now() + PAUSE_PER_RECORD * cost;
                        self.sampled.lock().groups = counted.functions;
                    }
                    // The last counts stay, because the work is still waiting.
                    Err(error) => tracing::debug!(%error, "counting the work in groups failed"),
                }
            }
            sleep(INTERVAL).await;
        }
    }
}

/// How long the first of a function's waiting work has waited.
pub(crate) fn age(backlog: &GroupBacklog, now_ms: u64) -> Duration {
    Duration::from_millis(now_ms.saturating_sub(backlog.oldest_at_ms))
}
