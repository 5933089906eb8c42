//! Lets an overloaded node decline forwarded calls. In a large cluster, gossip reports its load too late, and all nodes
//! would keep sending it calls in the meantime.

use catalog::registry::RegisteredFunction;
use protocol::{Component, ErrorCode, Failure, NodeId, Workload};

use super::{Attempt, Invoker, refusal};
use crate::router::pick::is_overloaded;

/// How many peers may decline one invocation. Declines do not count as retries, since each peer could have served the
/// call.
pub(super) const DECLINES_MAX: usize = 2;

impl Invoker {
    /// Whether the invocation might find a better node if this peer declines it.
    pub(super) fn may_decline(
        &self,
        peer: &NodeId,
        may_start: bool,
        registered: &RegisteredFunction,
        attempt: &Attempt,
    ) -> bool {
        let routes = self.parts.routes.load();
        let is_below_max = || {
            let pools = self.parts.pools.load();
            let here = pools.get(registered.key).map_or(0, |pool| pool.instances());
            routes.instances(registered.key).saturating_add(here)
                < registered.function.scaling().max
        };
        routes.is_gossip_slow()
            && registered.function.affinity.is_none()
            && !Workload::of(&registered.function).is_pinned()
            && attempt.declined_by.len() < DECLINES_MAX
            && !attempt.declined_by.contains(peer)
            && (routes.peers.values()).any(|route| !route.state.processors.is_saturated)
            && (!may_start || is_below_max())
    }

    /// Rejects a forwarded invocation if this node is overloaded with calls to its function.
    pub(super) fn decline(&self, registered: &RegisteredFunction) -> Option<Failure> {
        let site_reader = &self.parts.site_reader;
        let pools = self.parts.pools.load();
        let here = site_reader.slots_here(pools.get(registered.key)?);
        is_overloaded(&here, &site_reader.needs(&registered.function)).then(|| {
            let message = "the node has more calls to the function than its CPUs can serve";
            refusal(ErrorCode::Overloaded, Component::Peer, message).retry_after_ms(100)
        })
    }
}

/// Whether a peer's failure came from [`Invoker::decline`].
pub(super) fn is_declined(failure: &Failure) -> bool {
    failure.code == ErrorCode::Overloaded && failure.component == Component::Peer
}
