//! What the executor's decisions need to know of the other nodes.

use std::collections::BTreeSet;

use catalog::registry::RegisteredFunction;
use protocol::{Function, InstanceKey};

use crate::instances::PoolKind;
use crate::router::plan::Plan;

/// Where instances of a function should be kept, as the route table sees it.
pub(in crate::executor) trait InstancePlacement {
    /// Instances that peers have or start.
    fn instances(&self, key: InstanceKey) -> u32;
    /// What this node should do about a pool, for which it adopts so many instances.
    fn plan(&self, registered: &RegisteredFunction, pool: &PoolKind, adopting: u32) -> Plan;
    /// Whether this node has the function's volumes or, without any, the labels of its `placement`.
    fn allows(&self, _registered: &RegisteredFunction) -> bool {
        true
    }
    /// Why a function with volumes must stay stopped on this node.
    fn hold_reason(&self, _function: &Function) -> Option<&'static str> {
        None
    }
    /// Whether an admin has drained this node. Only calls that wait already get instances then.
    fn is_drained(&self) -> bool {
        false
    }
    /// Whether this node is about to drain.
    fn is_leaving(&self) -> bool {
        false
    }
    /// Whether a peer has an instance that passes its health check.
    fn has_healthy_peer(&self, _key: InstanceKey) -> bool {
        false
    }
    /// Whether a peer may have a copy of a worker, of any record, that starts, runs or stops.
    fn may_have_copy(&self, _worker: &Function) -> bool {
        false
    }
    /// The keys for which calls wait on a peer that has no instance of them, and starts none.
    fn keys_waiting_on_peers(&self) -> BTreeSet<InstanceKey> {
        BTreeSet::new()
    }
    /// The keys of peers that leave, or that lack processor time while this node has some.
    fn keys_of_peers_in_need(&self) -> BTreeSet<InstanceKey> {
        BTreeSet::new()
    }
}
