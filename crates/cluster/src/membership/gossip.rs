//! The task between chitchat and the rest of the node: gossips this node's state, and publishes the state of the others.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use chitchat::{Chitchat, ChitchatHandle, ChitchatId, Heartbeat, NodeState};
use config::Keyring;
use protocol::{Generation, NodeId};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};
use tokio_util::sync::CancellationToken;

use super::keys::{self, Bounds};
use super::{LocalState, Member, Members};
use crate::identity::Identity;
use crate::peer::Peer;

pub(super) struct Gossip {
    pub(super) handle: ChitchatHandle,
    /// Addresses to gossip with at once.
    pub(super) contacts: mpsc::Receiver<SocketAddr>,
    pub(super) identity: Identity,
    pub(super) bounds: Bounds,
    pub(super) interval: Duration,
    pub(super) phi_threshold: f64,
    /// The entries that chitchat has.
    pub(super) entries: BTreeMap<String, String>,
    pub(super) local: watch::Receiver<LocalState>,
    pub(super) keyring: watch::Receiver<Keyring>,
    pub(super) cluster_id: String,
    pub(super) members: watch::Sender<Arc<Members>>,
    pub(super) stop: CancellationToken,
    pub(super) failed: CancellationToken,
}

impl Gossip {
    pub(super) async fn run(mut self) {
        let mut live = self.handle.chitchat().lock().await.live_nodes_watcher();
        let terminated = self.handle.termination_watcher();
        tokio::pin!(terminated);
        let mut ticks = interval(self.interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut incarnations = KnownIncarnations {
            silent_ticks_max: self.phi_threshold / 2.0,
            ..KnownIncarnations::default()
        };
        let mut publish_from = Instant::now();
        loop {
            tokio::select! {
                () = self.stop.cancelled() => break,
                outcome = &mut terminated => {
                    tracing::error!(?outcome, "gossip stopped unexpectedly");
                    self.failed.cancel();
                    return;
                }
                // Fails only when gossip has stopped, which the arm above reports.
                Some(address) = self.contacts.recv() => drop(self.handle.gossip(address)),
                Ok(()) = live.changed() => self.publish_members(&mut incarnations).await,
                // chitchat reports that a node is alive or dead, but not that it was removed.
                _ = ticks.tick() => {
                    incarnations.incarnations.values_mut().for_each(|known| known.silent_ticks += 1);
                    self.publish_members(&mut incarnations).await;
                }
                Ok(()) = self.keyring.changed() => self.publish_local_state().await,
                () = next_change(&mut self.local, publish_from) => {
                    self.publish_local_state().await;
                    publish_from = Instant::now() + self.interval;
                }
            }
        }
        if let Err(error) = self.handle.shutdown().await {
            tracing::debug!(%error, "gossip shutdown failed");
        }
    }

    /// Passes the changed entries to chitchat.
    async fn publish_local_state(&mut self) {
        let local = LocalState {
            secrets: self.keyring.borrow_and_update().ids(&self.cluster_id),
            ..self.local.borrow_and_update().clone()
        };
        let entries = keys::write(&local, self.identity.fingerprint(), self.bounds);
        let chitchat = self.handle.chitchat();
        let mut chitchat = chitchat.lock().await;
        let node_state = chitchat.self_node_state();
        for (key, value) in &entries {
            if self.entries.get(key) != Some(value) {
                node_state.set(key, value);
            }
        }
        for key in self
            .entries
            .keys()
            .filter(|key| !entries.contains_key(*key))
        {
            node_state.delete(key);
        }
        drop(chitchat);
        self.entries = entries;
    }

    async fn publish_members(&self, incarnations: &mut KnownIncarnations) {
        let chitchat = self.handle.chitchat();
        let members = incarnations.update(&*chitchat.lock().await, &self.identity);
        self.members.send_if_modified(|published| {
            let is_changed = !is_same(published, &members);
            if is_changed {
                *published = Arc::new(members);
            }
            is_changed
        });
    }
}

/// Waits for a changed state, and until `from`. Cancel safe: the change stays marked.
async fn next_change(local: &mut watch::Receiver<LocalState>, from: Instant) {
    while !local.has_changed().unwrap_or(false) {
        // Marked again at once, so that dropping this future during the sleep below loses no change.
        if local.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
        local.mark_changed();
    }
    sleep_until(from).await;
}

fn is_same(left: &Members, right: &Members) -> bool {
    left.len() == right.len()
        && left
            .values()
            .zip(right.values())
            .all(|(left, right)| Arc::ptr_eq(left, right))
}

/// The parsed state of every incarnation that chitchat knows, so that only changed ones are parsed again.
#[derive(Default)]
struct KnownIncarnations {
    incarnations: HashMap<ChitchatId, Incarnation>,
    /// A member stays alive for this many ticks after a heartbeat, whatever chitchat says. Its failure detector is too quick
    /// after a burst of heartbeats, and after a pause of this node, which counts as one tick.
    silent_ticks_max: f64,
    has_warned_of_duplicate_id: bool,
}

#[derive(Default)]
struct Incarnation {
    version: u64,
    heartbeat: Heartbeat,
    silent_ticks: u32,
    member: Option<Arc<Member>>,
}

impl KnownIncarnations {
    fn update(&mut self, chitchat: &Chitchat, identity: &Identity) -> Members {
        let states = chitchat.node_states();
        self.incarnations.retain(|id, _| states.contains_key(id));
        let live: HashSet<&ChitchatId> = chitchat.live_nodes().collect();
        for (id, state) in states {
            if *id.node_id == *identity.node_id().as_str() {
                self.warn_of_duplicate_id(id, live.contains(id), identity);
            } else {
                self.read(id, state, live.contains(id));
            }
        }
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

    fn read(&mut self, id: &ChitchatId, state: &NodeState, is_alive: bool) {
        let known = self.incarnations.entry(id.clone()).or_default();
        if known.heartbeat != state.heartbeat() {
            (known.heartbeat, known.silent_ticks) = (state.heartbeat(), 0);
        }
        let was_alive = known.member.as_ref().is_some_and(|member| member.is_alive);
        let is_recent = f64::from(known.silent_ticks) <= self.silent_ticks_max;
        let is_alive = is_alive || (was_alive && is_recent);
        if known.version != state.max_version() {
            known.version = state.max_version();
            known.member = read_member(id, state, is_alive).map(Arc::new);
        } else if let Some(member) = &mut known.member
            && member.is_alive != is_alive
        {
            // Only debug: the router logs the change and its consequence.
            tracing::debug!(peer = member.peer.name, is_alive, "member liveness changed");
            Arc::make_mut(member).is_alive = is_alive;
        }
    }

    /// Warns of two nodes with one id, from a copied data directory: each would hide the other from its peers.
    fn warn_of_duplicate_id(&mut self, id: &ChitchatId, is_alive: bool, own: &Identity) {
        if is_alive && id.generation_id > own.generation().0 && !self.has_warned_of_duplicate_id {
            self.has_warned_of_duplicate_id = true;
            tracing::error!(
                node_id = %id.node_id, address = %id.gossip_advertise_addr,
                "another node gossips with this node's id: was a data directory copied?"
            );
        }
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
