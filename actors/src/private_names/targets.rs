//! Selects the versions of a function that may receive a new connection, and the order in which nodes are tried.

use std::net::SocketAddr;
use std::sync::Arc;

use catalog::Registry;
use catalog::registry::{RegisteredFunction, Role};
use protocol::{Function, FunctionId, Space, Workload};
use rand::seq::SliceRandom;

use crate::router::{PeerRoute, RouteTable};

/// How many peers are asked in one attempt although gossip shows no instance there.
const GUESSES_MAX: usize = 4;

/// The record of a server that `caller` reaches at this port; `None` if that is not a server with the port.
///
/// As with calls, this is the version in the caller's release. A server with volumes has only one version that can run.
pub(super) fn server<'a>(
    registry: &'a Registry,
    caller: &Function,
    id: &FunctionId,
    port: u16,
    is_running: impl Fn(&RegisteredFunction) -> bool,
) -> Option<&'a Arc<RegisteredFunction>> {
    let space = &caller.space;
    let own = registry.at(space, &caller.function_id, caller.version);
    let is_candidate = own.is_some_and(|own| registry.role(own) == Role::Candidate);
    // A release command is a candidate too, although no release lists its version.
    let release = if is_candidate {
        let application = registry.application_of(space, &caller.function_id);
        application.and_then(|application| Some(application.release_id(application.checking()?)))
    } else {
        registry.release_running(space, &caller.function_id, caller.version, None)
    };
    let version = release.and_then(|release| registry.version_in(&release, space, id));
    let of_release = version.and_then(|version| registry.version(space, id, version));
    let is_usable = |record: &&Arc<RegisteredFunction>| {
        // Otherwise, two old servers that reconnect to each other would wake each other forever.
        let may_wake = !caller.has_private_name() || registry.role(record) != Role::Superseded;
        record.function.has_private_port(port)
            && !Workload::of(&record.function).is_pinned()
            && (may_wake || is_running(record))
    };
    let record = of_release.filter(is_usable).or_else(|| {
        if is_candidate {
            registry.active_record(space, id)
        } else {
            registry.in_service(space, id)
        }
    })?;
    let function = &record.function;
    (Workload::of(function).takes_calls() && function.has_private_port(port)).then_some(record)
}

/// The records of a worker that have this port: the one that a release has started, the one in service, then the others,
/// newest first.
///
/// # Errors
/// When there is none.
pub(super) fn workers<'a>(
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
    let preferred = records.first().copied().unwrap_or(current);
    records.retain(|record| record.function.worker && record.function.has_private_port(port));
    if !records.is_empty() {
        return Ok(records);
    }
    let ports = preferred.function.private_ports();
    Err(
        match &Vec::from_iter(ports.map(|port| port.to_string()))[..] {
            [] => format!("{id} has no private ports"),
            [port] => format!("the port of {id} is {port}"),
            ports => format!("the ports of {id} are {}", ports.join(", ")),
        },
    )
}

/// Where this node reaches a private port of an instance whose own `port` is at `address`.
pub(super) fn port_address(
    function: &Function,
    address: SocketAddr,
    port: u16,
) -> Option<SocketAddr> {
    if function.private_port() == Some(port) {
        return Some(address);
    }
    // An engine has published only that one port on loopback. All other ports there belong to the host.
    let is_reachable = function.has_private_port(port) && !address.ip().is_loopback();
    is_reachable.then(|| SocketAddr::new(address.ip(), port))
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
