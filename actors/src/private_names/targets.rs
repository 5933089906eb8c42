//! Selects the versions of a worker that may receive a new connection, and the order in which nodes are tried.

use std::sync::Arc;

use catalog::Registry;
use catalog::registry::RegisteredFunction;
use protocol::{FunctionId, Space};
use rand::seq::SliceRandom;

use crate::router::{PeerRoute, RouteTable};

/// How many peers are asked in one attempt although gossip shows no instance there.
const GUESSES_MAX: usize = 4;

/// The records that have this port: the one that a release has started, the one in service, then the others, newest first.
///
/// # Errors
/// When there is none.
pub(super) fn records<'a>(
    registry: &'a Registry,
    space: &Space,
    id: &FunctionId,
    port: u16,
) -> Result<Vec<&'a Arc<RegisteredFunction>>, String> {
    let current = registry
        .function(space, id)
        .ok_or_else(|| format!("the function {id} was deleted"))?;
    let active = registry
        .active_record(space, id)
        .map(|record| record.function.version);
    let in_service = registry
        .in_service(space, id)
        .map(|record| record.function.version);
    let mut records: Vec<_> = registry.records_of(&current.function).collect();
    records.sort_by_key(|record| {
        let version = record.function.version;
        (
            Some(version) == active,
            Some(version) == in_service,
            version,
        )
    });
    records.reverse();
    let expected = records
        .iter()
        .find_map(|record| record.function.private_port());
    records.retain(|record| record.function.private_port() == Some(port));
    match expected {
        None => Err(format!("{id} is no longer a worker with a port")),
        Some(expected) if records.is_empty() => Err(format!("the port of {id} is {expected}")),
        Some(_) => Ok(records),
    }
}

/// The nodes with instances of a record, in a random order in which each instance is equally likely to come first. `None` is this node.
pub(super) fn known_nodes<'a>(
    routes: &'a RouteTable,
    record: &RegisteredFunction,
    instances_here: usize,
) -> Vec<Option<&'a PeerRoute>> {
    let mut copies = vec![None; instances_here];
    for route in routes.peers.values().filter(|route| route.is_usable()) {
        copies.extend((0..instances(route, record)).map(|_| Some(&**route)));
    }
    copies.shuffle(&mut rand::rng());
    let mut seen = std::collections::HashSet::new();
    copies.retain(|node| seen.insert(node.map(|route| &route.peer.id)));
    copies
}

/// Peers that may have an instance which gossip does not show yet. Those that have reported the record come first.
pub(super) fn guessed_nodes<'a>(
    routes: &'a RouteTable,
    record: &RegisteredFunction,
) -> Vec<&'a PeerRoute> {
    let peers = routes.peers.values().map(|route| &**route);
    let mut able: Vec<_> = peers
        .filter(|route| {
            route.is_usable() && route.can_run(&record.function) && instances(route, record) == 0
        })
        .collect();
    able.shuffle(&mut rand::rng());
    able.sort_by_cached_key(|route| route.slots(record.key).is_none());
    able.truncate(GUESSES_MAX);
    able
}

/// The number comes from a peer, so it is bounded here.
fn instances(route: &PeerRoute, record: &RegisteredFunction) -> u8 {
    let count = route
        .slots(record.key)
        .map_or(0, |slots| slots.counts().instances);
    count.try_into().unwrap_or(u8::MAX)
}
