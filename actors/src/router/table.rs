//! [`RouteTable`]: what this node knows of its peers, for `pick`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use cluster::membership::{LocalState, Member};
use cluster::peer::Peer;
use foldhash::{HashMap, HashSet};
use parking_lot::{Mutex, RwLock};
use protocol::time::duration_ms;
use protocol::{Generation, InstanceKey, NodeId};
use support::failure_log::{FailureLog, FailureSummary};
use tokio::time::Instant;

use super::latency::Latency;
use super::slots::Slots;
use crate::instances::Kind;
use crate::outlier::Symptom;

/// How long a peer that refused a connection is avoided before it is tried again.
const REFUSED_PAUSE: Duration = Duration::from_millis(500);

/// How long a peer is avoided after it rejects a call as draining. Its gossip can arrive after it has closed its idle
/// connections, and a call that races with such a close cannot be retried.
const DRAINING_PAUSE: Duration = Duration::from_secs(2);

/// Calls in flight are aborted once their peer has missed this many consecutive probes over this much time. Both must
/// hold, since this node may itself have been paused.
const UNREACHABLE_AFTER: (u32, Duration) = (8, Duration::from_secs(5));

/// How long a dead peer may only be paused. Gossip declares it dead well within the 4 s that a cluster must tolerate.
const MAY_BE_PAUSED_FOR: Duration = Duration::from_secs(10);

/// The peers that gossip reports as alive, by node id.
#[derive(Debug, Default)]
pub struct RouteTable {
    /// Incremented for each published table.
    pub version: u64,
    pub peers: BTreeMap<NodeId, Arc<PeerRoute>>,
    /// The members that are dead and not yet forgotten.
    dead: Vec<Arc<Member>>,
    /// The last routes of dead peers that missed probes. A late heartbeat can revive a lost peer, so calls avoid it until it answers.
    silent: BTreeMap<NodeId, Arc<PeerRoute>>,
    /// The last routes of peers that have just died, with the time of their death.
    just_died: Vec<(Arc<PeerRoute>, Instant)>,
}

/// What happened to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    /// Gossip reports the peer for the first time.
    Joined,
    /// The peer restarted before gossip reported it as dead.
    Restarted,
    /// The peer drained and left.
    Left,
    /// The peer disappeared without draining.
    Lost,
}

/// The routing state for one peer.
#[derive(Debug)]
pub struct PeerRoute {
    /// The peer's identity and address.
    pub peer: Peer,
    /// Changes each time the peer restarts.
    pub generation: Generation,
    /// The peer's gossiped state.
    pub state: LocalState,
    /// The results of calls and probes, shared between successive route tables.
    pub health: Arc<Health>,
    images: HashSet<String>,
    /// The gossip entry from which this route was built.
    member: Arc<Member>,
    /// The slots for each key that the peer has gossiped or reported in a reply.
    slots: RwLock<HashMap<InstanceKey, Slots>>,
}

/// What this node learned about a peer by calling it.
#[derive(Debug)]
pub struct Health {
    epoch: Instant,
    in_flight: AtomicU32,
    misses: AtomicU32,
    misses_max: u32,
    /// Milliseconds after `epoch` at which the first of the probes was missed.
    first_miss_ms: AtomicU64,
    /// Milliseconds after `epoch` until which the peer counts as unreachable.
    refused_until_ms: AtomicU64,
    /// Milliseconds after `epoch` until which the peer counts as draining, regardless of its gossip.
    draining_until_ms: AtomicU64,
    failed_calls: Mutex<FailureLog>,
    /// The round-trip time of probes.
    pub(super) latency: Latency,
}

/// Counts one call to a peer as in flight until it is dropped.
#[derive(Debug)]
pub struct InFlight(Arc<Health>);

impl RouteTable {
    /// Builds the next table from the members that gossip reports; keeps what this node learned by calling them.
    pub(super) fn next(&self, members: &cluster::Members, misses_max: u32, now: Instant) -> Self {
        let known = |member: &Member| {
            let route = self.peers.get(&member.id);
            let route = route.or_else(|| self.silent.get(&member.id));
            route.filter(|route| route.generation == member.generation)
        };
        let peers = members
            .values()
            .filter(|member| member.is_alive)
            .map(|member| {
                let known = known(member);
                let route = match known {
                    Some(known) if Arc::ptr_eq(&known.member, member) => Arc::clone(known),
                    _ => Arc::new(PeerRoute::new(member, known, misses_max, now)),
                };
                (member.id.clone(), route)
            });
        let dead = members.values().filter(|member| !member.is_alive);
        let silent = dead.clone().filter_map(|member| {
            let route = known(member).filter(|route| route.health.is_silent())?;
            Some((member.id.clone(), Arc::clone(route)))
        });
        let were_alive = self.peers.values().map(|route| (Arc::clone(route), now));
        let mut just_died: Vec<_> = were_alive.chain(self.just_died.iter().cloned()).collect();
        just_died.retain(|(route, died_at)| {
            let member = members.get(&route.peer.id);
            member.is_some_and(|member| !member.is_alive) && now < *died_at + MAY_BE_PAUSED_FOR
        });
        Self {
            version: self.version + 1,
            just_died,
            peers: peers.collect(),
            silent: silent.collect(),
            dead: dead.cloned().collect(),
        }
    }

    /// The last routes of the peers that died so recently that their instances may still run.
    pub(crate) fn possibly_paused(&self, now: Instant) -> impl Iterator<Item = &PeerRoute> {
        let recent = self.just_died.iter().filter(move |(route, died_at)| {
            !route.state.is_draining && now < *died_at + MAY_BE_PAUSED_FOR
        });
        recent.map(|(route, _)| &**route)
    }

    /// The names of the nodes that are down and not yet forgotten, unless a peer has the name now.
    pub(crate) fn dead_names(&self) -> Vec<String> {
        let mut names: Vec<_> = self
            .dead
            .iter()
            .map(|member| member.state.name.clone())
            .collect();
        names.retain(|name| self.peers.values().all(|route| route.peer.name != *name));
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

    /// Whether the cluster is so large that its gossip has slowed down.
    pub(crate) fn is_gossip_slow(&self) -> bool {
        self.peers.len() >= cluster::membership::SMALL_CLUSTER_NODES
    }

    /// Counts the running and starting instances of a key on peers that are not leaving.
    pub fn instances(&self, key: InstanceKey) -> u32 {
        let staying = self.peers.values().filter(|route| !route.is_leaving());
        staying
            .filter_map(|route| route.slots(key))
            .fold(0, |sum, slots| {
                let instances = slots.counts().instances;
                (sum.saturating_add(instances)).saturating_add(slots.starting(instances))
            })
    }
}

impl PeerRoute {
    fn new(member: &Arc<Member>, known: Option<&Arc<Self>>, misses_max: u32, now: Instant) -> Self {
        let mut known_slots = known
            .map(|known| known.slots.read().clone())
            .unwrap_or_default();
        let gossiped = member.state.hints.iter().map(|hint| {
            let known = known_slots.remove(&hint.key);
            (hint.key, Slots::new(known, Some(hint)))
        });
        let mut slots: HashMap<_, _> = gossiped.collect();
        // Keep recently called keys even if gossip does not list them.
        let not_gossiped = known_slots
            .into_iter()
            .filter(|(_, known)| known.is_corrected_lately() || known.unanswered() > 0);
        slots.extend(not_gossiped.map(|(key, known)| (key, Slots::new(Some(known), None))));
        Self {
            peer: member.peer.clone(),
            generation: member.generation,
            health: known.map_or_else(
                || Arc::new(Health::new(misses_max, now)),
                |known| Arc::clone(&known.health),
            ),
            images: member.state.images.iter().cloned().collect(),
            member: Arc::clone(member),
            slots: RwLock::new(slots),
            state: member.state.clone(),
        }
    }

    /// Free slots of a key; `None` when the peer has not reported it.
    pub fn slots(&self, key: InstanceKey) -> Option<Slots> {
        self.slots.read().get(&key).cloned()
    }

    /// Returns the slots of a key, creating them if the peer has not gossiped the key yet.
    pub(crate) fn slots_or_new(&self, key: InstanceKey) -> Slots {
        self.slots(key).unwrap_or_else(|| {
            let mut slots = self.slots.write();
            let entry = slots.entry(key);
            entry.or_insert_with(|| Slots::new(None, None)).clone()
        })
    }

    /// Whether the peer is draining or about to drain.
    pub fn is_leaving(&self) -> bool {
        self.state.is_leaving || self.state.is_draining
    }

    /// Explains why this node sends the peer less work, if it does.
    pub fn problem(&self) -> Option<String> {
        if self.health.is_silent() {
            return Some("it does not answer this node, although its gossip arrives".into());
        }
        if self.health.latency.is_slow() {
            let millis = self.health.latency.mean().as_millis();
            return Some(format!(
                "it answers probes in {millis} ms, far slower than other nodes"
            ));
        }
        let slots = self.slots.read();
        let count = |symptom| {
            let symptoms = slots.values().map(|slots| slots.stats().symptom());
            symptoms.filter(|other| *other == Some(symptom)).count()
        };
        let outlier = match (count(Symptom::Failing), count(Symptom::Slow)) {
            (0, 0) => None,
            (0, functions) => Some((functions, "are far slower there than on")),
            (functions, _) => Some((functions, "fail there, and not on")),
        };
        self.state.problem.clone().or_else(|| {
            let (functions, what) = outlier?;
            let plural = if functions == 1 { "" } else { "s" };
            Some(format!(
                "calls of {functions} function{plural} {what} other nodes"
            ))
        })
    }

    /// Whether the peer is reachable, responds to probes and is not draining.
    pub fn is_usable(&self) -> bool {
        !self.state.is_draining && !self.health.is_silent() && !self.health.is_refusing()
    }

    /// Whether the peer supports the function's type, has the labels of its `placement`, and is not drained.
    pub fn can_run(&self, function: &protocol::Function) -> bool {
        let runs_type = match Kind::of(function) {
            Kind::Container => self.state.has_engine,
            Kind::Process => self.state.allows_processes,
        };
        runs_type && function.may_run_on(&self.state.labels) && self.state.drain.is_none()
    }

    /// Whether the peer has the function's image, or none is needed.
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
            first_miss_ms: AtomicU64::new(0),
            refused_until_ms: AtomicU64::new(0),
            draining_until_ms: AtomicU64::new(0),
            failed_calls: Mutex::default(),
            latency: Latency::default(),
        }
    }

    /// Counts a call as in flight until the guard is dropped.
    pub fn begin(self: &Arc<Self>) -> InFlight {
        self.in_flight.fetch_add(1, Ordering::AcqRel);
        InFlight(Arc::clone(self))
    }

    /// Counts this node's calls in flight to the peer.
    pub fn in_flight(&self) -> u32 {
        self.in_flight.load(Ordering::Acquire)
    }

    /// Notes a refused connection: the peer is avoided for a while.
    pub fn note_refused(&self) {
        let until = self.epoch.elapsed() + REFUSED_PAUSE;
        self.refused_until_ms
            .store(duration_ms(until), Ordering::Release);
    }

    /// Records that the peer rejected a call because it is draining.
    pub fn note_draining(&self) {
        let until = self.epoch.elapsed() + DRAINING_PAUSE;
        self.draining_until_ms
            .store(duration_ms(until), Ordering::Release);
    }

    /// Notes a call that failed in transport; returns a summary when it should be logged.
    pub fn note_failed_call(&self) -> Option<FailureSummary> {
        let mut failed_calls = self.failed_calls.lock();
        failed_calls.record(Instant::now())
    }

    /// Records a response of any kind.
    pub fn note_answered(&self) {
        self.misses.store(0, Ordering::Release);
        self.refused_until_ms.store(0, Ordering::Release);
    }

    /// Records a missed probe.
    pub fn note_missed(&self) {
        if self.misses.fetch_add(1, Ordering::AcqRel) == 0 {
            let now_ms = duration_ms(self.epoch.elapsed());
            self.first_miss_ms.store(now_ms, Ordering::Release);
        }
    }

    /// Whether the peer has been silent for so long that calls in flight should be aborted.
    pub fn is_unreachable(&self) -> bool {
        let (misses_min, time_min) = UNREACHABLE_AFTER;
        let first_miss = Duration::from_millis(self.first_miss_ms.load(Ordering::Acquire));
        self.misses.load(Ordering::Acquire) >= misses_min.max(self.misses_max)
            && self.epoch.elapsed() >= first_miss + time_min
    }

    /// Whether the peer has missed enough consecutive probes to be avoided.
    pub fn is_silent(&self) -> bool {
        self.misses.load(Ordering::Acquire) >= self.misses_max
    }

    /// Whether the peer recently missed a probe or refused a connection.
    pub fn is_suspect(&self) -> bool {
        self.misses.load(Ordering::Acquire) > 0 || self.refused_until_ms.load(Ordering::Acquire) > 0
    }

    fn is_refusing(&self) -> bool {
        let is_ahead = |until: &AtomicU64| {
            let until = until.load(Ordering::Acquire);
            until > 0 && duration_ms(self.epoch.elapsed()) < until
        };
        is_ahead(&self.refused_until_ms) || is_ahead(&self.draining_until_ms)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests;
