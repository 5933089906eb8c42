//! Counts the deliveries that the queues of all nodes hold for the functions of a space.

use std::collections::BTreeMap;

use protocol::{FunctionId, Space};
use queue::Queue;

use crate::Monitor;
use crate::requests::CountQueued;

/// The waiting and running deliveries of each function that has any.
pub type QueuedCounts = BTreeMap<FunctionId, usize>;

impl Monitor {
    /// Counts the current deliveries of a space. Also returns the names of the nodes whose deliveries are unknown.
    pub async fn count_queued(&self, space: &Space) -> (QueuedCounts, Vec<String>) {
        let own = async { count_queued_in(self.emitter.queue(), space) };
        let responses = self.gather(CountQueued(space.clone()), own).await;
        let mut counts = QueuedCounts::new();
        for (id, count) in responses.answers.into_iter().flat_map(|(_, counts)| counts) {
            *counts.entry(id).or_default() += count;
        }
        let mut unknown = responses.unheard;
        // With a shared queue, the other nodes take over the deliveries of a dead one.
        if !self.shares_dead_letters {
            unknown.extend(responses.down);
        }
        (
            counts,
            unknown.into_iter().map(|missing| missing.node).collect(),
        )
    }
}

/// Counts the deliveries of a space in one node's queue.
pub fn count_queued_in(queue: &dyn Queue, space: &Space) -> QueuedCounts {
    let backlogs = queue.backlogs().into_iter();
    backlogs
        .filter(|backlog| backlog.space == *space)
        .map(|backlog| (backlog.function_id, backlog.waiting + backlog.leased))
        .collect()
}
