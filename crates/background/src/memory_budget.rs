//! Bounds the memory that a node's running deliveries hold in payloads and results. See docs/adr/0012.

use std::collections::HashMap;
use std::sync::Arc;

use limits::{FairBudget, Holder, Share};
use parking_lot::Mutex;
use protocol::{Component, Effect, ErrorCode, Failure, FunctionId, Space};
use queue::{Delivery, Origin};

/// Deliveries of up to this size are not counted, because the queue bounds their number.
const SMALL_BYTES_MAX: usize = 64 << 10;

/// With each smaller result, the expected size shrinks by this part. A few small results between large ones thus change little.
const DECAY_DIVISOR: usize = 16;

/// The memory that functions share for their running deliveries.
#[derive(Debug)]
pub(crate) struct MemoryBudget {
    budget: Arc<FairBudget>,
    /// The expected size of each function's results, if they are large.
    result_bytes: Mutex<HashMap<(Space, FunctionId), usize>>,
}

impl MemoryBudget {
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self {
            budget: FairBudget::new(bytes_max),
            result_bytes: Mutex::default(),
        }
    }

    /// Reserves memory for a delivery's payload and its expected result. Returns `None` if they are small.
    ///
    /// # Errors
    /// Returns a rejection that puts the delivery back at its position in the queue.
    pub(crate) fn reserve(
        &self,
        delivery: &Delivery,
        payload_bytes: usize,
    ) -> Result<Option<Share>, Failure> {
        let bytes = payload_bytes + self.expected_result_bytes(delivery);
        if bytes <= SMALL_BYTES_MAX {
            return Ok(None);
        }
        // However large a delivery is, it must be able to run on an idle node.
        let bytes = (bytes as u64).min(self.budget.capacity() / 2);
        let holder = Holder::new(&delivery.space, &delivery.function_id);
        let share = self.budget.take(Some(holder), bytes).map_err(|_| {
            let why = "waiting for memory that other running jobs hold (limits.bodies_max)";
            Failure::new(
                ErrorCode::FunctionBusy,
                Component::Queue,
                Effect::Refused,
                why,
            )
        })?;
        Ok(Some(share))
    }

    /// Records the size of a result, which the function's next jobs then reserve.
    pub(crate) fn record_result(&self, delivery: &Delivery, bytes: usize) {
        let function = function_of(delivery);
        let mut result_bytes = self.result_bytes.lock();
        let earlier = result_bytes.get(&function).copied().unwrap_or(0);
        let expected = bytes.max(earlier - earlier / DECAY_DIVISOR);
        if expected > SMALL_BYTES_MAX {
            result_bytes.insert(function, expected);
        } else {
            result_bytes.remove(&function);
        }
    }

    /// Only a job's result is kept until it is stored. Notifications in particular must not wait for their function's jobs.
    fn expected_result_bytes(&self, delivery: &Delivery) -> usize {
        if !matches!(delivery.origin, Origin::Execution(_)) {
            return 0;
        }
        let function = function_of(delivery);
        self.result_bytes
            .lock()
            .get(&function)
            .copied()
            .unwrap_or(0)
    }
}

fn function_of(delivery: &Delivery) -> (Space, FunctionId) {
    (delivery.space.clone(), delivery.function_id.clone())
}

#[cfg(test)]
mod tests {
    use queue::delivery::is_capacity_rejection;

    use super::*;

    const MIB: usize = 1 << 20;

    fn job(function: &str) -> Delivery {
        Delivery {
            id: queue::DeliveryId::random(),
            event: bytes::Bytes::new(),
            space: Space::default_space(),
            function_id: function.parse().unwrap(),
            alias: None,
            origin: Origin::Execution(protocol::ExecutionId::at(std::time::UNIX_EPOCH)),
            ordinal: 0,
            accepted_at: std::time::UNIX_EPOCH,
            not_before: None,
            priority: queue::Priority::Normal,
            group_ticket: None,
            may_overflow: false,
            is_redriven: false,
        }
    }

    /// Reserves memory for up to 600 jobs, until one is rejected.
    fn fill(memory: &MemoryBudget, function: &str, payload_bytes: usize) -> Vec<Option<Share>> {
        let job = job(function);
        let reserved = (0..600).map_while(|_| memory.reserve(&job, payload_bytes).ok());
        reserved.collect()
    }

    #[test]
    fn large_jobs_wait_and_leave_memory_for_a_neighbour() {
        let memory = MemoryBudget::new(512 << 20);
        let mut running = fill(&memory, "large", 5 * MIB);
        assert!((85..=90).contains(&running.len()), "{}", running.len());
        let rejection = memory.reserve(&job("large"), 5 * MIB).unwrap_err();
        assert!(is_capacity_rejection(&rejection), "{rejection:?}");
        assert!(fill(&memory, "neighbour", 5 * MIB).len() >= 5);
        assert_eq!(fill(&memory, "small", SMALL_BYTES_MAX).len(), 600);
        running.pop();
        assert_eq!(fill(&memory, "large", 5 * MIB).len(), 1);
    }

    #[test]
    fn jobs_reserve_the_size_of_recent_results() {
        let memory = MemoryBudget::new(512 << 20);
        memory.record_result(&job("f"), 5 * MIB);
        assert!(fill(&memory, "f", 100).len() <= 90);
        assert_eq!(fill(&memory, "other", 100).len(), 600);
        let notification = Delivery {
            origin: Origin::End(queue::DeliveryId::random()),
            ..job("f")
        };
        assert!(memory.reserve(&notification, 100).unwrap().is_none());
        memory.record_result(&job("f"), 100);
        assert!(fill(&memory, "f", 100).len() <= 100);
        for _ in 0..100 {
            memory.record_result(&job("f"), 100);
        }
        assert_eq!(fill(&memory, "f", 100).len(), 600);
    }

    #[test]
    fn job_that_exceeds_the_whole_budget_runs_alone() {
        let memory = MemoryBudget::new(6 << 20);
        assert_eq!(fill(&memory, "f", 12 * MIB).len(), 1);
    }
}
