//! Turns the end of a wait without a slot into another attempt, or into a rejection that names the limit.

use catalog::registry::RegisteredFunction;
use protocol::{Component, ErrorCode, Failure, Function, Invocation, NodeId, Reason};
use tokio::time::Instant;

use super::{Attempt, AttemptOutcome, Invoker, refusal, transient_failure};
use crate::instances::WaitError;
use crate::instances::wait_queue::WaitLimit;

/// How often a call may leave a queue for another node. Gossip can be stale, and each move sends the payload again.
const RETURNS_MAX: u8 = 8;

/// How often a call has left a queue, and the nodes that may accept it after the next time.
#[derive(Debug, Default)]
pub(super) struct Returns {
    count: u8,
    /// The peers that rejected the call only because their queue was full.
    pub(super) full_peers: Vec<NodeId>,
    is_full_here: bool,
}

impl Returns {
    /// Such a call is routed to nodes with instances, as long as one accepts it.
    pub(super) fn has_returned(&self) -> bool {
        self.count > 0
    }

    pub(super) fn has_more(&self) -> bool {
        self.count < RETURNS_MAX
    }

    pub(super) fn forbid(&mut self) {
        self.count = RETURNS_MAX;
    }
}

impl Invoker {
    pub(super) fn on_wait_error(
        &self,
        error: WaitError,
        registered: &RegisteredFunction,
        attempt: &mut Attempt,
        waited_us: u64,
    ) -> AttemptOutcome {
        attempt.phases.queue = Some(waited_us);
        // A call that moved between nodes has waited longer than in its last attempt.
        let waited_ms = attempt.entered_at().elapsed().as_millis();
        let function = &registered.function;
        let id = &function.function_id;
        let space = &function.space;
        match self.explain_timeout(error, registered) {
            WaitError::Moved => attempt.on_returned(),
            WaitError::Closed => AttemptOutcome::Retry(transient_failure(
                "the function was replaced or deleted while the invocation waited",
            )),
            WaitError::Full(limit) => {
                attempt.returns.is_full_here = true;
                attempt.is_refused_here = true;
                attempt.local_failures += 1;
                AttemptOutcome::Retry(queue_full(limit, function))
            }
            WaitError::TimedOut => {
                let message = format!(
                    "no slot of function {id} in space {space} became free within {waited_ms} ms, its start timeout: {}",
                    self.why_no_more_slots(registered)
                );
                AttemptOutcome::Failed(busy(message))
            }
            WaitError::NotStarted => {
                let message = format!(
                    "no instance of function {id} in space {space} was ready within {waited_ms} ms: it is still starting, or waits for other starts to end (executor.starts_max)"
                );
                AttemptOutcome::Failed(
                    refusal(ErrorCode::Overloaded, Component::Provider, message)
                        .retry_after_ms(1000),
                )
            }
            WaitError::Failed(failure) => attempt.on_start_error(failure),
        }
    }
}

impl Attempt {
    /// Reroutes a call that has left a queue, also to nodes that were full before. This does not count as a retry.
    pub(super) fn on_returned(&mut self) -> AttemptOutcome {
        self.returns.count += 1;
        let full_peers = std::mem::take(&mut self.returns.full_peers);
        self.refused_by.retain(|id| !full_peers.contains(id));
        self.without_slot.clear();
        self.peer_refusals = 0;
        if std::mem::take(&mut self.returns.is_full_here) {
            self.is_refused_here = false;
            self.local_failures = self.local_failures.saturating_sub(1);
        }
        self.is_forwarded = false;
        let message = "the call left its queue, because another node has a free slot";
        AttemptOutcome::Retry(busy(message).with_reason(Reason::SlotFreeElsewhere))
    }
}

/// When a wait must end to leave the function its whole time limit.
pub(super) fn wait_deadline(function: &Function, invocation: &Invocation) -> Instant {
    let deadline = Instant::from_std(invocation.deadline.instant());
    (deadline.checked_sub(function.limits().timeout)).unwrap_or_else(Instant::now)
}

/// Whether a node handed a waiting call back, because another one has a free slot.
pub(super) fn is_returned(failure: &Failure) -> bool {
    failure.has_reason(Reason::SlotFreeElsewhere) || failure.has_reason(Reason::InstanceStarting)
}

pub(super) fn queue_full(limit: WaitLimit, function: &Function) -> Failure {
    let limit = match limit {
        WaitLimit::Calls(calls_max) => format!("{calls_max} calls (executor.waiters_max)"),
        WaitLimit::Bytes(bytes_max) => {
            format!("{} MiB (half of limits.bodies_max)", bytes_max >> 20)
        }
    };
    busy(format!(
        "too many calls wait for a slot of function {} in space {}: a node holds at most {limit}",
        function.function_id, function.space
    ))
}

pub(super) fn busy(message: impl Into<String>) -> Failure {
    refusal(ErrorCode::FunctionBusy, Component::Function, message).retry_after_ms(1000)
}
