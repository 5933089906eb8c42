//! [`RouteTable`]: what this node knows of its peers, for `pick`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use catalog::registry::Registered;
use cluster::membership::{LocalState, Member};
use cluster::peer::Peer;
use foldhash::{HashMap, HashSet};
use parking_lot::{Mutex, RwLock};
use protocol::time::duration_ms;
use protocol::{Feature, Generation, InstanceKey, NodeId};
use support::failure_log::{FailureLog, FailureSummary};
use tokio::time::Instant;

use super::pick::rank;
use crate::executor::Kind;

/// How long a peer that refused a connection is avoided before it is tried again.
const REFUSED_PAUSE: Duration = Duration::from_millis(500);

/// How long a peer's reply overrides what gossip says of its free slots.
const REPLY_OVERRIDES_GOSSIP_FOR: Duration = Duration::from_secs(1);

/// The peers that gossip reports as alive, by node id.
#[derive(Debug, Default)]
pub struct RouteTable {
    /// Grows with each table published.
    pub version: u64,
    /// The peers.
    pub peers: BTreeMap<NodeId, Arc<PeerRoute>>,
    /// The members that are dead and not yet forgotten.
    dead: Vec<Arc<Member>>,
}

/// What happened to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    /// Gossip reports it for the first time.
    Joined,
    /// It restarted before gossip reported it as gone.
    Restarted,
    /// It drained and left.
    Left,
    /// It is gone without having drained.
    Lost,
}

/// One peer.
#[derive(Debug)]
pub struct PeerRoute {
    /// How to reach it.
    pub peer: Peer,
    /// Its incarnation.
    pub generation: Generation,
    /// The state that it gossips.
    pub state: LocalState,
    /// What this node learned by calling it; kept from table to table.
    pub health: Arc<Health>,
    images: HashSet<String>,
    /// The keys of which it gossips only frozen instances.
    frozen: HashSet<InstanceKey>,
    /// The slots of the keys that it gossips or has reported in a reply.
    slots: RwLock<HashMap<InstanceKey, Arc<Slots>>>,
}

/// What this node learned about a peer by calling it.
#[derive(Debug)]
pub struct Health {
    epoch: Instant,
    in_flight: AtomicU32,
    misses: AtomicU32,
    misses_max: u32,
    /// Milliseconds after `epoch` until which the peer counts as unreachable.
    refused_until_ms: AtomicU64,
    failed_calls: Mutex<FailureLog>,
}

/// Free slots of one instance key on one peer: as gossiped, and corrected by each call and reply.
#[derive(Debug)]
pub struct Slots {
    epoch: Instant,
    free: AtomicU32,
    instances: AtomicU32,
    gossiped: (u32, u32),
    corrected_at_ms: AtomicU64,
}

/// Counts one call to a peer as in flight until it is dropped.
#[derive(Debug)]
pub struct InFlight(Arc<Health>);

impl RouteTable {
    /// Builds the next table from the members that gossip reports; keeps what this node learned by calling them.
    pub(super) fn next(&self, members: &cluster::Members, misses_max: u32, now: Instant) -> Self {
        let peers = members
            .values()
            .filter(|member| member.is_alive)
            .map(|member| {
                let known = self
                    .peers
                    .get(&member.id)
                    .filter(|known| known.generation == member.generation);
                (
                    member.id.clone(),
                    Arc::new(PeerRoute::new(member, known, misses_max, now)),
                )
            });
        let dead = members.values().filter(|member| !member.is_alive);
        Self {
            version: self.version + 1,
            peers: peers.collect(),
            dead: dead.cloned().collect(),
        }
    }

    /// Names the other nodes that lack a feature. A dead one counts, since it may be restarting.
    pub(crate) fn nodes_without(&self, feature: Feature) -> Vec<String> {
        let alive = self.peers.values().map(|route| (&route.state, ""));
        let note = " (down; it counts until cluster.dead_node_grace has passed)";
        let dead = self.dead.iter().map(|member| (&member.state, note));
        let lacks = |state: &LocalState| state.features.iter().all(|name| name != feature.name());
        let nodes = alive.chain(dead).filter(|(state, _)| lacks(state));
        let mut names: Vec<_> = nodes
            .map(|(state, note)| format!("{}{note}", state.name))
            .collect();
        names.sort();
        names
    }

    /// The peers that changed since the previous table.
    pub(super) fn changes(&self, before: &Self) -> Vec<(Arc<PeerRoute>, Change)> {
        let removed = (before.peers.iter())
            .filter(|(id, _)| !self.peers.contains_key(*id))
            .map(|(_, route)| {
                let change = if route.state.is_draining {
                    Change::Left
                } else {
                    Change::Lost
                };
                (Arc::clone(route), change)
            });
        let joined = self.peers.iter().filter_map(|(id, route)| {
            let change = match before.peers.get(id) {
                None => Change::Joined,
                Some(known) if known.generation != route.generation => Change::Restarted,
                Some(_) => return None,
            };
            Some((Arc::clone(route), change))
        });
        removed.chain(joined).collect()
    }

    /// Instances of a key that peers report.
    pub fn instances(&self, key: InstanceKey) -> u32 {
        self.peers
            .values()
            .filter_map(|peer| peer.slots(key))
            .map(|slots| slots.instances())
            .sum()
    }

    /// Whether this node, and not a peer, keeps instances of a function up. All nodes that see the same members agree.
    pub fn is_home(&self, own_id: &NodeId, own_can_run: bool, registered: &Registered) -> bool {
        let own_rank = rank(registered.key, own_id);
        let others = self
            .peers
            .values()
            .filter(|peer| peer.is_usable() && peer.can_run(&registered.function));
        own_can_run
            && others
                .map(|peer| rank(registered.key, &peer.peer.id))
                .all(|other| other < own_rank)
    }
}

impl PeerRoute {
    fn new(member: &Arc<Member>, known: Option<&Arc<Self>>, misses_max: u32, now: Instant) -> Self {
        let mut known_slots = known
            .map(|known| known.slots.read().clone())
            .unwrap_or_default();
        let gossiped = member.state.hints.iter().map(|hint| {
            let known = known_slots.remove(&hint.key);
            (
                hint.key,
                Slots::merge(known, (hint.free_slots, hint.instances), now),
            )
        });
        let mut slots: HashMap<_, _> = gossiped.collect();
        // Keys from recent replies that gossip does not have yet, or has no longer.
        let not_gossiped = known_slots
            .into_iter()
            .filter(|(_, known)| known.is_corrected_lately());
        slots
            .extend(not_gossiped.map(|(key, known)| (key, Slots::merge(Some(known), (0, 0), now))));
        Self {
            peer: member.peer.clone(),
            generation: member.generation,
            health: known.map_or_else(
                || Arc::new(Health::new(misses_max, now)),
                |known| Arc::clone(&known.health),
            ),
            images: member.state.images.iter().cloned().collect(),
            frozen: (member.state.hints.iter())
                .filter(|hint| hint.frozen >= hint.instances)
                .map(|hint| hint.key)
                .collect(),
            slots: RwLock::new(slots),
            state: member.state.clone(),
        }
    }

    /// Free slots of a key; `None` when the peer has not reported it.
    pub fn slots(&self, key: InstanceKey) -> Option<Arc<Slots>> {
        self.slots.read().get(&key).cloned()
    }

    /// Whether all its instances of a key are frozen. A recent call has thawed one, though gossip may not say so yet.
    pub fn is_frozen(&self, key: InstanceKey) -> bool {
        self.frozen.contains(&key)
            && self
                .slots(key)
                .is_some_and(|slots| !slots.is_corrected_lately())
    }

    /// Notes that a call was sent to one of its slots.
    pub fn note_sent(&self, key: InstanceKey) {
        if let Some(slots) = self.slots(key) {
            slots.note_sent();
        }
    }

    /// Takes over the counts in a peer's reply, even for a key that it has not gossiped yet.
    pub fn note_reply(&self, key: InstanceKey, free: u32, instances: u32) {
        let slots = self.slots(key).or_else(|| {
            let mut slots = self.slots.write();
            (instances > 0).then(|| {
                Arc::clone(
                    slots
                        .entry(key)
                        .or_insert_with(|| Slots::merge(None, (0, 0), Instant::now())),
                )
            })
        });
        if let Some(slots) = slots {
            slots.note_reply(free, instances);
        }
    }

    /// Whether invocations may go there: it is reachable, answers probes and does not drain.
    pub fn is_usable(&self) -> bool {
        !self.state.is_draining && !self.health.is_silent() && !self.health.is_refusing()
    }

    /// Whether it can run a function's type at all.
    pub fn can_run(&self, function: &protocol::Function) -> bool {
        match Kind::of(function) {
            Kind::Container => self.state.has_engine,
            Kind::Process => self.state.allows_processes,
        }
    }

    /// Whether its engine holds the function's image; true where no image is needed.
    pub fn has_image(&self, function: &protocol::Function) -> bool {
        function
            .image_digest()
            .is_none_or(|digest| self.images.contains(digest))
    }
}

impl Health {
    fn new(misses_max: u32, now: Instant) -> Self {
        Self {
            epoch: now,
            in_flight: AtomicU32::new(0),
            misses: AtomicU32::new(0),
            misses_max,
            refused_until_ms: AtomicU64::new(0),
            failed_calls: Mutex::default(),
        }
    }

    /// Counts a call as in flight until the guard is dropped.
    pub fn begin(self: &Arc<Self>) -> InFlight {
        self.in_flight.fetch_add(1, Ordering::AcqRel);
        InFlight(Arc::clone(self))
    }

    /// Calls from this node in flight there.
    pub fn in_flight(&self) -> u32 {
        self.in_flight.load(Ordering::Acquire)
    }

    /// Notes a refused connection: the peer is avoided for a while.
    pub fn note_refused(&self) {
        let until = self.epoch.elapsed() + REFUSED_PAUSE;
        self.refused_until_ms
            .store(duration_ms(until), Ordering::Release);
    }

    /// Notes a call that failed in transport; returns a summary when it should be logged.
    pub fn note_failed_call(&self) -> Option<FailureSummary> {
        let mut failed_calls = self.failed_calls.lock();
        failed_calls.record(Instant::now())
    }

    /// Notes an answer of any kind.
    pub fn note_answered(&self) {
        self.misses.store(0, Ordering::Release);
        self.refused_until_ms.store(0, Ordering::Release);
    }

    /// Notes a probe that was not answered.
    pub fn note_missed(&self) {
        self.misses.fetch_add(1, Ordering::AcqRel);
    }

    /// Whether it missed so many probes in a row that it is routed around.
    pub fn is_silent(&self) -> bool {
        self.misses.load(Ordering::Acquire) >= self.misses_max
    }

    /// Whether it missed a probe or refused a connection lately.
    pub fn is_suspect(&self) -> bool {
        self.misses.load(Ordering::Acquire) > 0 || self.refused_until_ms.load(Ordering::Acquire) > 0
    }

    fn is_refusing(&self) -> bool {
        let until = self.refused_until_ms.load(Ordering::Acquire);
        until > 0 && duration_ms(self.epoch.elapsed()) < until
    }
}

impl Slots {
    fn merge(known: Option<Arc<Self>>, gossiped: (u32, u32), now: Instant) -> Arc<Self> {
        match known {
            Some(known) if known.gossiped == gossiped => known,
            // Gossip is delayed, so the peer's recent reply is newer.
            Some(known) if known.is_corrected_lately() => Arc::new(Self {
                epoch: known.epoch,
                free: AtomicU32::new(known.free.load(Ordering::Acquire)),
                instances: AtomicU32::new(known.instances.load(Ordering::Acquire)),
                gossiped,
                corrected_at_ms: AtomicU64::new(known.corrected_at_ms.load(Ordering::Acquire)),
            }),
            _ => Arc::new(Self {
                epoch: now,
                free: AtomicU32::new(gossiped.0),
                instances: AtomicU32::new(gossiped.1),
                gossiped,
                corrected_at_ms: AtomicU64::new(0),
            }),
        }
    }

    /// The estimated free slots and instances: by recent calls and replies, else by gossip.
    pub fn counts(&self) -> (u32, u32) {
        match self.is_corrected_lately() {
            true => (
                self.free.load(Ordering::Acquire),
                self.instances.load(Ordering::Acquire),
            ),
            false => self.gossiped,
        }
    }

    /// The estimated free slots.
    pub fn free(&self) -> u32 {
        self.counts().0
    }

    /// The estimated number of instances.
    pub fn instances(&self) -> u32 {
        self.counts().1
    }

    fn begin_correction(&self) {
        let now_ms = duration_ms(self.epoch.elapsed());
        if !self.is_corrected_at(now_ms) {
            // The last correction has expired, so begin with what gossip says.
            self.free.store(self.gossiped.0, Ordering::Release);
            self.instances.store(self.gossiped.1, Ordering::Release);
        }
        self.corrected_at_ms.store(now_ms.max(1), Ordering::Release);
    }

    /// Notes that a call was sent to one of the slots.
    pub fn note_sent(&self) {
        self.begin_correction();
        let decrement = |free: u32| free.checked_sub(1);
        // A count of zero stays zero.
        let _ = self
            .free
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, decrement);
    }

    /// Takes over the counts in a peer's reply.
    pub fn note_reply(&self, free: u32, instances: u32) {
        self.begin_correction();
        self.free.store(free, Ordering::Release);
        self.instances.store(instances, Ordering::Release);
    }

    fn is_corrected_lately(&self) -> bool {
        self.is_corrected_at(duration_ms(self.epoch.elapsed()))
    }

    fn is_corrected_at(&self, now_ms: u64) -> bool {
        let at = self.corrected_at_ms.load(Ordering::Acquire);
        at > 0 && now_ms < at + duration_ms(REPLY_OVERRIDES_GOSSIP_FOR)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests;
