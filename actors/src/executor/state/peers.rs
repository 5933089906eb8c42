//! What the executor's decisions need to know of the other nodes.

use std::collections::BTreeSet;

use catalog::registry::RegisteredFunction;
use protocol::{Function, InstanceKey};

use crate::instances::PoolKind;
use crate::router::plan::Plan;

/// Where instances of a function should be kept, as the route table sees it.
pub(in crate::executor) trait InstancePlacement {
    /// Counts the instances that are running or starting on peers.
    fn instances(&self, key: InstanceKey) -> u32;
    /// Plans this node's instances of a pool, counting those that it is `adopting`.
    fn plan(&self, registered: &RegisteredFunction, pool: &PoolKind, adopting: u32) -> Plan;
    /// Whether this node has the function's volumes or, without any, the labels of its `placement`.
    fn allows(&self, _registered: &RegisteredFunction) -> bool {
        true
    }
    /// Why a function with volumes must stay stopped on this node.
    fn hold_reason(&self, _function: &Function) -> Option<&'static str> {
        None
    }
    /// Whether an admin has drained this node. Instances then start only for calls that are already waiting.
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
    /// Whether a peer has an instance that has not failed all its calls.
    fn has_working_peer(&self, _key: InstanceKey) -> bool {
        false
    }

    /// Whether a replica of any version of a worker may be starting, running or stopping on a peer.
    fn may_have_copy(&self, _worker: &Function) -> bool {
        false
    }
    /// The pools for which calls wait on a peer that has no running or starting instance.
    fn keys_waiting_on_peers(&self) -> BTreeSet<InstanceKey> {
        BTreeSet::new()
    }
    /// The pools of peers that are leaving, or that are CPU-saturated while this node is not.
    fn keys_of_peers_in_need(&self) -> BTreeSet<InstanceKey> {
        BTreeSet::new()
    }
}
