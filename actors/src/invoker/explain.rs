//! Explains what `pick` would choose now, for diagnostics.

use std::collections::BTreeMap;

use catalog::registry::Registered;
use protocol::api;
use serde_json::json;

use super::{Attempt, Invoker, Mode};
use crate::router::pick::{Choice, Local, Remote, ShedReason, StartCapacity, pick};

impl Invoker {
    /// What `pick` would choose now for a function, and why.
    pub(crate) fn explain(&self, registered: &Registered) -> api::Route {
        let own_name = self.parts.node_name.to_string();
        if registered.function.contract().is_none() {
            let why = "a remote function is called by the node that gets the request".to_owned();
            return api::Route {
                choice: "local".into(),
                node: Some(own_name),
                why,
                inputs: BTreeMap::new(),
            };
        }
        let pools = self.parts.pools.load();
        let Some(pool) = pools.get(registered.key) else {
            let why = "the function was just registered and has no pool yet".to_owned();
            return api::Route {
                choice: "wait".into(),
                node: Some(own_name),
                why,
                inputs: BTreeMap::new(),
            };
        };
        let (mut local, mut peers, request) =
            self.view(registered, pool, &Attempt::new(Mode::Call));
        self.add_ranks(registered, &mut local, &mut peers);
        let choice = pick(&local, &peers, &request);
        let routes = self.parts.routes.load();
        let name =
            |id: &protocol::NodeId| routes.peers.get(id).map(|route| route.peer.name.clone());
        let (word, node, why) = match &choice {
            Choice::Local => ("local", Some(own_name), "a slot is free here"),
            Choice::Peer(id) => (
                "peer",
                name(id),
                "no slot is free here, but that peer has one",
            ),
            Choice::Wait => (
                "wait",
                Some(own_name),
                "no slot is free anywhere and scaling.max is reached",
            ),
            Choice::Cold => (
                "cold",
                Some(own_name),
                "no slot is free anywhere, and this node is best for a new instance",
            ),
            Choice::ColdAt(id) => (
                "cold",
                name(id),
                "no slot is free anywhere, and that peer is best for a new instance or has a queue",
            ),
            Choice::Shed(ShedReason::FunctionBusy) => (
                "shed",
                None,
                "every instance is busy and no more invocations may wait",
            ),
            Choice::Shed(ShedReason::NoRoom) => ("shed", None, "no node has room for an instance"),
            Choice::Shed(ShedReason::NoSite) => {
                ("shed", None, "no node runs this type of function")
            }
        };
        let mut inputs = BTreeMap::from([
            ("local".to_owned(), local_json(&local)),
            ("instancesMax".to_owned(), json!(request.instances_max)),
            ("packUntil".to_owned(), json!(request.pack_until)),
        ]);
        for peer in &peers {
            inputs.insert(
                format!("peer {}", name(&peer.id).unwrap_or_default()),
                remote_json(peer),
            );
        }
        api::Route {
            choice: word.into(),
            node,
            why: why.into(),
            inputs,
        }
    }
}

fn local_json(local: &Local) -> serde_json::Value {
    json!({
        "freeSlots": local.free_slots,
        "instances": local.instances,
        "mayWait": local.may_wait,
        "site": site_json(&local.start_capacity),
    })
}

fn remote_json(peer: &Remote) -> serde_json::Value {
    json!({
        "freeSlots": peer.free_slots,
        "instances": peer.instances,
        "inFlight": peer.in_flight,
        "site": site_json(&peer.start_capacity),
    })
}

fn site_json(start_capacity: &StartCapacity) -> serde_json::Value {
    json!({
        "canRun": start_capacity.can_run,
        "hasImage": start_capacity.has_image,
        "hasRoom": start_capacity.has_room,
        "load": start_capacity.load,
        "rank": format!("{:016x}", start_capacity.rank),
    })
}
