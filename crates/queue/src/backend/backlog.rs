//! Per-function summaries of a queue.

use std::collections::HashMap;
use std::time::SystemTime;

use protocol::{FunctionId, Space};

/// The unfinished deliveries of one function on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backlog {
    pub space: Space,
    pub function_id: FunctionId,
    /// Waiting deliveries, including delayed ones and pending retries.
    pub waiting: usize,
    pub leased: usize,
    /// When the oldest delivery was accepted or redriven.
    pub oldest: SystemTime,
    /// Whether the function's recent attempts failed, or its endpoint is ejected.
    pub is_failing: bool,
}

impl Backlog {
    /// Aggregates `(space, function, is_leased, queued_at)` tuples by function.
    pub(super) fn sum<'a>(
        deliveries: impl Iterator<Item = (&'a Space, &'a FunctionId, bool, SystemTime)>,
    ) -> Vec<Self> {
        let mut backlogs = HashMap::new();
        for (space, function_id, is_leased, since) in deliveries {
            let backlog = backlogs
                .entry((space, function_id))
                .or_insert_with(|| Self {
                    space: space.clone(),
                    function_id: function_id.clone(),
                    waiting: 0,
                    leased: 0,
                    oldest: since,
                    is_failing: false,
                });
            backlog.waiting += usize::from(!is_leased);
            backlog.leased += usize::from(is_leased);
            backlog.oldest = backlog.oldest.min(since);
        }
        backlogs.into_values().collect()
    }
}
