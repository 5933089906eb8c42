//! Members for tests, as gossip would report them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use protocol::{Generation, InstanceKey};

use super::{Load, LocalState, Member, Members, Processors};
use crate::hint::CapacityHint;
use crate::peer::{Fingerprint, Peer};

/// The state of a node that runs processes and has ample free capacity.
pub fn local_state(name: &str) -> LocalState {
    let address = SocketAddr::from(([127, 0, 0, 1], 1));
    LocalState {
        name: name.into(),
        version: "0".into(),
        commit: None,
        protocol_version: 1,
        cluster_version: protocol::ClusterVersion::CURRENT,
        functions_address: address,
        config_address: address,
        urls: None,
        is_draining: false,
        is_leaving: false,
        drain: None,
        problem: None,
        zone: None,
        labels: BTreeMap::new(),
        processors: Processors {
            total_millis: 64_000,
            ..Processors::default()
        },
        has_engine: false,
        allows_processes: true,
        delivery_problem: None,
        secrets: Vec::new(),
        load: Load {
            instances_max: 100,
            memory_max_mb: 100_000,
            ..Load::default()
        },
        hints: Vec::new(),
        images: Vec::new(),
    }
}

/// A member with this name and id, and hints of (key, free slots, instances).
///
/// # Panics
/// When the name is not a valid id.
pub fn member(name: &str, hints: &[(InstanceKey, u32, u32)]) -> Member {
    let hint = |(key, free_slots, instances): &(InstanceKey, u32, u32)| CapacityHint {
        key: *key,
        free_slots: *free_slots,
        instances: *instances,
        frozen: 0,
        failing: 0,
        unproven: 0,
        starting: 0,
        busy: 0,
        handoff_target: 0,
    };
    let peer = Peer {
        id: name.parse().expect("the name is a valid id"),
        name: name.into(),
        address: SocketAddr::from(([127, 0, 0, 1], 1)),
        fingerprint: Fingerprint([0; 32]),
    };
    let state = LocalState {
        hints: hints.iter().map(hint).collect(),
        ..local_state(name)
    };
    Member {
        id: peer.id.clone(),
        generation: Generation(1),
        is_alive: true,
        state,
        peer,
    }
}

/// Collects members into a map by node ID.
pub fn members(members: impl IntoIterator<Item = Member>) -> Arc<Members> {
    let members = members.into_iter();
    Arc::new(
        members
            .map(|member| (member.id.clone(), Arc::new(member)))
            .collect(),
    )
}
