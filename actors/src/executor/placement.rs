//! Tells the executor what the route table means for this node's instances.

use std::collections::BTreeSet;

use catalog::Reader;
use catalog::registry::RegisteredFunction;
use cluster::CapacityHint;
use protocol::{Function, InstanceKey, Workload};

use super::Message;
use super::state::InstancePlacement;
use crate::instances::PoolKind;
use crate::router::RouteTable;
use crate::router::plan::{Plan, plan};
use crate::router::site_reader::SiteReader;
use crate::tasks::Mailbox;
use crate::volumes::LocalVolumes;

/// Implements [`InstancePlacement`] on the route table.
pub(super) struct Routes<'a> {
    pub(super) routes: &'a RouteTable,
    pub(super) site_reader: &'a SiteReader,
    pub(super) volumes: &'a LocalVolumes,
    /// Whether gossip may not have reported all peers yet.
    pub(super) is_joining: bool,
    /// Whether the store lists a live peer that gossip has not reported yet.
    pub(super) awaits_peers: bool,
}

impl Routes<'_> {
    /// The hints of the peers that accept calls.
    fn hints(&self) -> impl Iterator<Item = &CapacityHint> {
        let usable = self.routes.peers.values().filter(|route| route.is_usable());
        usable.flat_map(|route| &route.state.hints)
    }
}

impl InstancePlacement for Routes<'_> {
    fn instances(&self, key: InstanceKey) -> u32 {
        self.routes.instances(key)
    }

    fn plan(&self, registered: &RegisteredFunction, pool: &PoolKind, adopting: u32) -> Plan {
        let site_reader = self.site_reader;
        let function = &registered.function;
        if Workload::of(function).is_pinned() {
            let min = function.scaling().min.min(1);
            let status = pool.status();
            return Plan {
                for_min: min.saturating_sub(status.open + status.starting + adopting),
                kept: min,
                quota: 1,
                ..Plan::default()
            };
        }
        let mut sites = site_reader.sites(registered, pool, self.routes);
        let here = &mut sites[0];
        here.starting = here.starting.saturating_add(adopting);
        // Use the value that the peers see, so that all nodes compute the same shares.
        here.has_room = (site_reader.budget)
            .has_room_without_sleeping(registered.key, function.limits().memory_mb);
        let mut plan = plan(&sites, &site_reader.needs(function));
        // The instances of a peer that this node cannot reach still count.
        plan.on_peers = self.instances(registered.key);
        // The store's list of peers can arrive after the first sweep, and a worker too many takes real work.
        let is_worker = !Workload::of(function).takes_calls();
        if self.awaits_peers || (self.is_joining && is_worker) {
            plan.for_min = 0;
            plan.below_min = None;
        }
        plan
    }

    fn allows(&self, registered: &RegisteredFunction) -> bool {
        if Workload::of(&registered.function).is_pinned() {
            return registered
                .placed_volume()
                .is_some_and(|volume| volume.node_id == self.site_reader.node_id);
        }
        registered.function.may_run_on(&self.site_reader.labels)
    }

    fn hold_reason(&self, function: &Function) -> Option<&'static str> {
        self.volumes.hold_reason(function)
    }

    fn is_drained(&self) -> bool {
        self.site_reader.condition.is_drained()
    }

    fn is_leaving(&self) -> bool {
        self.site_reader.condition.is_leaving()
    }

    fn has_healthy_peer(&self, key: InstanceKey) -> bool {
        self.hints()
            .any(|hint| hint.key == key && hint.instances > hint.failing)
    }

    fn has_working_peer(&self, key: InstanceKey) -> bool {
        let usable = self.routes.peers.values().filter(|route| route.is_usable());
        usable
            .filter_map(|route| route.slots(key))
            .any(|slots| slots.has_working_instance())
    }

    fn may_have_copy(&self, worker: &Function) -> bool {
        let key = worker.copies_key();
        let peers = &self.routes.peers;
        // No other node can run a worker whose volumes are here.
        let may_be_unseen = self.awaits_peers && !Workload::of(worker).is_pinned();
        self.is_joining || may_be_unseen || peers.values().any(|route| route.slots(key).is_some())
    }

    fn keys_waiting_on_peers(&self) -> BTreeSet<InstanceKey> {
        let waiting = self
            .hints()
            .filter(|hint| hint.busy > 0 && hint.instances + hint.starting == 0);
        waiting.map(|hint| hint.key).collect()
    }

    fn keys_of_peers_in_need(&self) -> BTreeSet<InstanceKey> {
        let condition = &self.site_reader.condition;
        let routes = self
            .routes
            .peers
            .values()
            .filter(|_| !condition.is_leaving());
        let keys = routes.flat_map(|route| {
            let state = &route.state;
            let needs_relief = state.processors.is_saturated && !condition.is_saturated();
            let hints = state
                .hints
                .iter()
                .filter(move |_| needs_relief || state.is_leaving);
            hints
                .filter(|hint| state.is_leaving || hint.busy > 0)
                .map(|hint| hint.key)
        });
        keys.collect()
    }
}

/// Notifies the executor of route changes while a peer waits for replacements, so that they start before the next
/// sweep.
pub(super) async fn report_leaving_peers(routes: Reader<RouteTable>, executor: Mailbox<Message>) {
    let mut changes = routes.changes();
    while changes.changed().await.is_ok() {
        let table = routes.get();
        let mut states = table.peers.values().map(|route| &route.state);
        let is_awaited =
            states.any(|state| state.is_leaving && !state.is_draining && state.drain.is_none());
        if is_awaited && !executor.send(Message::PeerLeaves).await {
            return;
        }
    }
}
