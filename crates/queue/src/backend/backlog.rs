//! The deliveries in a queue, summed up for each function.

use std::collections::HashMap;
use std::time::SystemTime;

use protocol::{FunctionId, Space};

/// The deliveries of one function on this node that have not ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Backlog {
    /// The function's space.
    pub space: Space,
    /// The function.
    pub function_id: FunctionId,
    /// Deliveries that wait, including those that wait for a start time or another attempt.
    pub waiting: usize,
    /// Deliveries that are leased.
    pub leased: usize,
    /// When the oldest of them was accepted or redriven.
    pub oldest: SystemTime,
    /// Whether its last attempts failed, or its endpoint is ejected.
    pub is_failing: bool,
}

impl Backlog {
    /// Sums up deliveries, each given by its function, whether it is leased, and since when it is queued.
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
