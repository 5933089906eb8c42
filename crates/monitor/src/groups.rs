//! Counts the work that waits in groups. It is in the store, not in a node's queue, so one node reports all of it.

use std::time::Duration;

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
            if !self.is_first_node() {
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

    /// Whether no live node has a lower ID.
    fn is_first_node(&self) -> bool {
        let members = self.members.borrow();
        !members
            .values()
            .any(|member| member.is_alive && member.id < self.node_id)
    }
}
