//! Moves waiting invocations to peers that have free slots. One pass for each pool costs less than if every waiting call
//! watched the routes, and moves only as many as the peers can take.

use catalog::registry::RegisteredFunction;

use super::RouteTable;
use super::site::Needs;
use super::site_reader::slots_of;
use crate::instances::Pools;
use crate::instances::pool::SlotsElsewhere;

pub(super) fn move_to_free_slots(pools: &Pools, routes: &RouteTable) {
    for (_, kind, registered) in pools.active() {
        if let Some(pool) = kind.pool()
            && pool.waited_since().is_some()
        {
            // Slots that the queue kept for newer calls become available without an event.
            pool.grant_waiters();
            pool.move_waiters(slots_elsewhere(registered, routes));
        }
    }
}

/// Sums the slots of the peers to which `pick` would send a call at once.
fn slots_elsewhere(registered: &RegisteredFunction, routes: &RouteTable) -> SlotsElsewhere {
    // Memory and CPUs matter only for starts.
    let needs = Needs::of(&registered.function, 1.0);
    let mut slots = SlotsElsewhere::default();
    for route in routes.peers.values() {
        let site = slots_of(route, registered, &needs, 1.0);
        let takes_calls = route.is_usable() && route.state.drain.is_none() && !site.is_outlier;
        if site.free_slots > 0 && takes_calls {
            let total = site.instances.saturating_mul(needs.concurrency);
            slots.free = slots.free.saturating_add(site.free_slots);
            slots.total = slots.total.saturating_add(total);
        }
    }
    slots
}
