//! Brings calls back to a peer with instances that was only paused. Calls avoid such a peer after about a second, and wait for a
//! start elsewhere, which may be slow or fail.

use std::time::Duration;

use catalog::registry::RegisteredFunction;
use protocol::invocation::RequestStream;
use protocol::{Effect, Failure, InstanceKey, Invocation, NodeId};
use tokio::time::{Instant, sleep_until};

use super::wait::wait_deadline;
use super::{Attempt, AttemptOutcome, Invoker};
use crate::router::PeerRoute;
use crate::router::slots::Counts;

/// How long after its arrival a call waits for such a peer: the 4 s that a cluster must tolerate, and the time to notice the return.
const PAUSED_PEER_WAIT: Duration = Duration::from_secs(6);

/// The results of probes publish no new route table, so the wait has to poll.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Invoker {
    /// Waits while all instances of the function are on peers that may be paused.
    pub(super) async fn wait_for_paused_peer(
        &self,
        registered: &RegisteredFunction,
        invocation: &Invocation,
        attempt: &Attempt,
    ) {
        let until = wait_deadline(&registered.function, invocation);
        let until = until.min(attempt.entered_at() + PAUSED_PEER_WAIT);
        while Instant::now() < until && self.is_only_on_paused_peers(registered.key) {
            sleep_until(until.min(Instant::now() + POLL_INTERVAL)).await;
        }
    }

    /// Sends a call whose start has failed to a peer that still has an instance, if one responds in time.
    pub(super) async fn return_to_warm_peer(
        &self,
        failure: Failure,
        registered: &RegisteredFunction,
        invocation: &Invocation,
        attempt: &mut Attempt,
    ) -> AttemptOutcome {
        let is_consumed = (invocation.request_stream()).is_some_and(RequestStream::is_taken);
        // Jobs have their own retries, and a release must learn of the failure.
        if failure.effect != Effect::Refused
            || is_consumed
            || attempt.job.is_some()
            || attempt.is_from_release
            || attempt.peer_refusals > self.parts.refusals_max
            || !registered.function.is_pooled()
        {
            return AttemptOutcome::Failed(failure);
        }
        let was_paused = self.is_only_on_paused_peers(registered.key);
        self.wait_for_paused_peer(registered, invocation, attempt)
            .await;
        let Some(peer) = self.warm_peer(registered.key, was_paused, attempt) else {
            return AttemptOutcome::Failed(failure);
        };
        self.forward(&peer, true, registered, invocation, attempt)
            .await
    }

    fn is_only_on_paused_peers(&self, key: InstanceKey) -> bool {
        let pools = self.parts.pools.load();
        if pools.get(key).is_some_and(|pool| pool.status().open > 0) {
            return false;
        }
        let routes = self.parts.routes.load();
        let mut dead = routes.possibly_paused(Instant::now());
        let mut is_paused = dead.any(|route| counts(route, key).instances > 0);
        for route in routes.peers.values() {
            if counts(route, key).instances > 0 {
                if takes_calls(route) {
                    return false;
                }
                is_paused |= route.health.is_silent() && !route.state.is_draining;
            }
        }
        is_paused
    }

    /// A peer with a free slot. If it `may_be_busy`, any instance is enough.
    fn warm_peer(&self, key: InstanceKey, may_be_busy: bool, attempt: &Attempt) -> Option<NodeId> {
        let routes = self.parts.routes.load();
        let warm = routes.peers.values().find(|route| {
            let slots = counts(route, key);
            slots.instances > 0
                && (may_be_busy || slots.free > 0)
                && takes_calls(route)
                && !attempt.refused_by.contains(&route.peer.id)
        });
        warm.map(|route| route.peer.id.clone())
    }
}

fn counts(route: &PeerRoute, key: InstanceKey) -> Counts {
    let slots = route.slots(key);
    slots.map(|slots| slots.counts()).unwrap_or_default()
}

fn takes_calls(route: &PeerRoute) -> bool {
    route.is_usable() && route.state.drain.is_none()
}
