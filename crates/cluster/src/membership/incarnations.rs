//! Tracks the liveness and parsed state of every node incarnation in chitchat.

use std::sync::Arc;

use chitchat::{Chitchat, ChitchatId, Heartbeat, NodeState};
use foldhash::{HashMap, HashSet};
use protocol::{Generation, NodeId};

use super::{Member, Members, keys};
use crate::peer::Peer;

/// The parsed state of every incarnation that chitchat knows, so that only changed ones are parsed again.
#[derive(Default)]
pub(super) struct KnownIncarnations {
    incarnations: HashMap<ChitchatId, Incarnation>,
    has_warned_of_duplicate_id: bool,
}

/// How [`KnownIncarnations::update`] reads chitchat.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReadOptions {
    /// A member stays alive for this many ticks after a heartbeat, whatever chitchat says. Its failure detector is too quick
    /// after a burst of heartbeats, after rounds became longer, and after a pause of this node, which counts as one tick.
    pub(super) silent_ticks_max: f64,
    /// Whether all changed states are parsed, or only those of nodes that join, die or return.
    pub(super) parses_all: bool,
}

#[derive(Default)]
struct Incarnation {
    version: u64,
    heartbeat: Heartbeat,
    silent_ticks: u32,
    is_alive: bool,
    member: Option<Arc<Member>>,
}

impl KnownIncarnations {
    /// Counts one gossip interval.
    pub(super) fn tick(&mut self) {
        for known in self.incarnations.values_mut() {
            known.silent_ticks = known.silent_ticks.saturating_add(1);
        }
    }

    /// Syncs with chitchat. Returns whether the members may have changed.
    pub(super) fn update(&mut self, chitchat: &Chitchat, reading: ReadOptions) -> bool {
        let own = chitchat.self_chitchat_id();
        let states = chitchat.node_states();
        let live: HashSet<&ChitchatId> = chitchat.live_nodes().collect();
        let mut is_changed = false;
        let mut peers = 0;
        for (id, state) in states {
            if id.node_id == own.node_id {
                self.warn_of_duplicate_id(id, live.contains(id), own);
            } else {
                peers += 1;
                let known = self.incarnations.entry(id.clone()).or_default();
                is_changed |= known.read(id, state, live.contains(id), reading);
            }
        }
        if self.incarnations.len() > peers {
            self.incarnations.retain(|id, _| states.contains_key(id));
            is_changed = true;
        }
        is_changed
    }

    /// The newest incarnation of each node whose state is known.
    pub(super) fn members(&self) -> Members {
        let mut members = Members::new();
        for member in self
            .incarnations
            .values()
            .filter_map(|incarnation| incarnation.member.as_ref())
        {
            let rank = |member: &Member| (member.generation, member.is_alive, member.peer.address);
            match members.get(&member.id) {
                Some(other) if rank(other) >= rank(member) => {}
                _ => drop(members.insert(member.id.clone(), Arc::clone(member))),
            }
        }
        members
    }

    /// Counts live peers, including those whose state has not arrived yet.
    pub(super) fn live_peers(&self) -> usize {
        let incarnations = self.incarnations.values();
        incarnations.filter(|known| known.is_alive).count()
    }

    /// Whether the state of every live peer has arrived.
    pub(super) fn knows_all_live_peers(&self) -> bool {
        let mut incarnations = self.incarnations.values();
        incarnations.all(|known| known.member.is_some() || !known.is_alive)
    }

    /// Warns of two nodes with one id, from a copied data directory: each would hide the other from its peers.
    fn warn_of_duplicate_id(&mut self, id: &ChitchatId, is_alive: bool, own: &ChitchatId) {
        if is_alive && id.generation_id > own.generation_id && !self.has_warned_of_duplicate_id {
            self.has_warned_of_duplicate_id = true;
            tracing::error!(
                node_id = %id.node_id, address = %id.gossip_advertise_addr,
                "another node gossips with this node's id: was a data directory copied?"
            );
        }
    }
}

impl Incarnation {
    /// Updates this incarnation from chitchat's state. Returns whether the member may have changed.
    fn read(
        &mut self,
        id: &ChitchatId,
        state: &NodeState,
        is_live: bool,
        reading: ReadOptions,
    ) -> bool {
        if self.heartbeat != state.heartbeat() {
            (self.heartbeat, self.silent_ticks) = (state.heartbeat(), 0);
        }
        let is_recent = f64::from(self.silent_ticks) <= reading.silent_ticks_max;
        let is_alive = is_live || (self.is_alive && is_recent);
        let is_liveness_changed = std::mem::replace(&mut self.is_alive, is_alive) != is_alive;
        let is_due = reading.parses_all || is_liveness_changed || self.member.is_none();
        if is_due && self.version != state.max_version() {
            self.version = state.max_version();
            self.member = read_member(id, state, is_alive).map(Arc::new);
            return true;
        }
        if is_liveness_changed && let Some(member) = &mut self.member {
            // Only debug: the router logs the change and its consequence.
            tracing::debug!(peer = member.peer.name, is_alive, "member liveness changed");
            Arc::make_mut(member).is_alive = is_alive;
        }
        is_liveness_changed
    }
}

fn read_member(id: &ChitchatId, state: &NodeState, is_alive: bool) -> Option<Member> {
    let node_id: NodeId = id.node_id.parse().ok()?;
    let (state, fingerprint) = keys::read(state.key_values())?;
    let peer = Peer {
        id: node_id.clone(),
        name: state.name.clone(),
        address: id.gossip_advertise_addr,
        fingerprint,
    };
    Some(Member {
        id: node_id,
        generation: Generation(id.generation_id),
        is_alive,
        state,
        peer,
    })
}
