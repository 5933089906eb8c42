//! Abandons the wait for a node's first instance once another node has a free slot. When a burst is spread, short calls
//! must not wait for a start or an image pull that takes longer than queueing at the running instances.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use catalog::registry::RegisteredFunction;
use protocol::{Component, ErrorCode, Failure, InstanceKey, NodeId, Reason};
use tokio::time::{Instant, sleep_until};

use super::{Attempt, AttemptOutcome, Invoker, refusal};
use crate::instances::pool::PoolStatus;
use crate::instances::{Checkout, Pool, WaitError};
use crate::router::slots::Counts;

/// A start that has not begun by then probably lacks memory.
const START_BEGINS_WITHIN: Duration = Duration::from_secs(1);

/// A burst needs several rounds, because all waiting calls leave together and overflow the queue of the node with instances.
const RETURNS_MAX: u8 = 8;

/// Nodes that know no reasons compare this text, so keep it until they cannot be neighbours.
const RETURNED: &str =
    "the node's first instance is still starting, and another node has a free slot";

/// How often a call has abandoned a wait, and the nodes that may accept it after the next time.
#[derive(Debug, Default)]
pub(super) struct Returns {
    count: u8,
    /// The peers that rejected the call only because their queue was full.
    pub(super) full_peers: Vec<NodeId>,
    pub(super) is_full_here: bool,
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

    /// Whether to treat the `function_busy` of a peer without instances as a return. Its queue may be full instead, and
    /// repeating that would add to the overload.
    pub(super) fn accepts(&self, failure: &Failure) -> bool {
        !self.has_returned() || failure.has_reason(Reason::InstanceStarting)
    }
}

impl Invoker {
    /// Whether the invocation could go to a node with instances instead of waiting for a start.
    pub(super) fn may_return(&self, registered: &RegisteredFunction, attempt: &Attempt) -> bool {
        let pools = self.parts.pools.load();
        let runs_here = (pools.get(registered.key)).is_some_and(|pool| pool.instances() > 0);
        let has_instances = |counts: Counts| counts.instances > 0;
        attempt.returns.has_more()
            && (runs_here || self.any_peer(registered.key, attempt, has_instances))
    }

    /// Waits for a slot of the pool; `None` if the invocation should go to another node instead.
    pub(super) async fn wait_for_slot(
        &self,
        pool: &Arc<Pool>,
        until: Instant,
        attempt: &Attempt,
    ) -> Option<Result<Checkout, WaitError>> {
        let has_instance = |status: &PoolStatus| status.open > status.throttled;
        if !attempt.may_return || has_instance(&pool.status()) {
            return Some(attempt.checkout(pool, until).await);
        }
        let free_elsewhere = async {
            let begins_by = Instant::now() + START_BEGINS_WITHIN;
            let mut changes = self.parts.routes.changes();
            loop {
                tokio::select! {
                    Ok(()) = changes.changed() => {}
                    () = sleep_until(begins_by), if Instant::now() < begins_by => {}
                    else => pending().await,
                }
                let status = pool.status();
                let has_free_slot = |counts: Counts| counts.free > 0;
                // Stay until the start has begun. It continues, and serves later calls.
                let may_leave = status.starting > 0 || Instant::now() >= begins_by;
                if may_leave
                    && !has_instance(&status)
                    && self.any_peer(pool.key(), attempt, has_free_slot)
                {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            waited = attempt.checkout(pool, until) => Some(waited),
            () = free_elsewhere => None,
        }
    }

    fn any_peer(&self, key: InstanceKey, attempt: &Attempt, test: impl Fn(Counts) -> bool) -> bool {
        let routes = self.parts.routes.load();
        routes.peers.values().any(|route| {
            let slots = route.slots(key);
            slots.is_some_and(|slots| test(slots.counts()) && slots.stats().symptom().is_none())
                && route.is_usable()
                && (!attempt.refused_by.contains(&route.peer.id)
                    || attempt.returns.full_peers.contains(&route.peer.id))
        })
    }
}

impl Attempt {
    /// Reroutes a call that abandoned its wait, also to nodes that were full before. This does not count as a retry.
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
        let failure = refusal(ErrorCode::FunctionBusy, Component::Function, RETURNED)
            .with_reason(Reason::InstanceStarting);

        AttemptOutcome::Retry(failure.retry_after_ms(100))
    }
}
