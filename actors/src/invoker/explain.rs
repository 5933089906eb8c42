//! Explains what `pick` would choose now, for diagnostics.

use std::collections::BTreeMap;

use catalog::registry::RegisteredFunction;
use protocol::api;
use serde_json::json;

use super::choose::Detail;
use super::{Attempt, Invoker, Mode};
use crate::router::pick::{Choice, Local, Remote, ShedReason};
use crate::router::site::Site;

impl Invoker {
    /// What `pick` would choose now for a function, and why.
    pub(crate) fn explain(&self, registered: &RegisteredFunction) -> api::Route {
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
        if let Some(volume) = registered.placed_volume() {
            let is_here = volume.node_id == self.parts.node_id;
            return api::Route {
                choice: if is_here { "local" } else { "peer" }.into(),
                node: Some(volume.node_name.clone()),
                why: format!("that node has its volume {}", volume.name),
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
        let attempt = Attempt::new(Mode::Call);
        let (local, peers, request) = self.view(registered, pool, &attempt, Detail::All);
        let choice = self.pick_with_eviction(registered, &local, &peers, &request);
        let routes = self.parts.routes.load();
        let name =
            |id: &protocol::NodeId| routes.peers.get(id).map(|route| route.peer.name.clone());
        let (word, node, why) = match &choice {
            Choice::Local => ("local", Some(own_name), "a slot is free here"),
            Choice::Peer(id) if local.site.free_slots > 0 && local.site.is_outlier => (
                "peer",
                name(id),
                "calls fail here or are far slower, and that peer has a free slot",
            ),
            Choice::Peer(id) if local.site.free_slots > 0 => (
                "peer",
                name(id),
                "this node's CPUs are saturated, and that peer has fewer calls per CPU",
            ),
            Choice::Peer(id) => (
                "peer",
                name(id),
                "no slot is free here, but that peer has one",
            ),
            Choice::Wait => (
                "wait",
                Some(own_name),
                "no slot is free anywhere, and an instance starts here or scaling.max is reached",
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
            Choice::Shed(ShedReason::NoRoom) => {
                ("shed", None, "no node has capacity for an instance")
            }
            Choice::Shed(ShedReason::NoSite) => (
                "shed",
                None,
                "no node runs this type of function, or has the labels of its placement",
            ),
        };
        let mut inputs = BTreeMap::from([
            ("local".to_owned(), local_json(&local)),
            ("instancesMax".to_owned(), json!(request.needs.max)),
            ("packUntil".to_owned(), json!(request.needs.pack_until)),
        ]);
        for peer in &peers {
            let in_flight = routes
                .peers
                .get(&peer.id)
                .map_or(0, |route| route.health.in_flight());
            inputs.insert(
                format!("peer {}", name(&peer.id).unwrap_or_default()),
                remote_json(peer, in_flight),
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
        "freeSlots": local.site.free_slots,
        "instances": local.site.instances,
        "mayWait": local.may_wait,
        "site": site_json(&local.site),
    })
}

fn remote_json(peer: &Remote, in_flight: u32) -> serde_json::Value {
    json!({
        "freeSlots": peer.site.free_slots,
        "instances": peer.site.instances,
        "inFlight": in_flight,
        "site": site_json(&peer.site),
    })
}

fn site_json(site: &Site) -> serde_json::Value {
    json!({
        "canRun": site.can_run,
        "hasImage": site.has_image,
        "hasRoom": site.has_room,
        "load": site.memory_load,
        "rank": format!("{:016x}", site.rank),
        "calls": site.busy,
        "processors": site.processors,
        "processorsAsked": site.asked,
        "saturated": site.is_saturated,
        "avoided": site.is_outlier || site.has_problem || site.is_leaving,
    })
}
