//! Replay protection: decides about each datagram, without any I/O.
//!
//! A datagram is delivered only if it names the receiver's current session and its counter is new. A session is random and
//! generated at start, so no datagram recorded earlier can name it; the window accepts each counter once. Together: **a datagram
//! is delivered at most once, and only by the process it was meant for**, independent of any clock.
//!
//! A sender that does not know the receiver's session yet (first contact, or the receiver restarted) names another one. The
//! receiver answers with a `Hello`, and the sender repeats the message. A Hello is hardly longer than the shortest datagram, so
//! it cannot be used for amplification.

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;

use strum::IntoStaticStr;

use super::parts::{self, PARTS_MAX, PAYLOAD_BYTES_MAX, Reassembly, ReassemblyOutcome};
use super::seal::{Kind, OpenError, OpenedDatagram, Seal, Session};
use super::window::Window;

/// Maximum senders with a replay window. Beyond this, the node starts a new session instead of evicting a window.
const SENDERS_MAX: usize = 1024;

/// Addresses whose sessions are remembered; forgetting one costs a Hello.
const ROUTES_MAX: usize = 4096;

/// How many sent counters are kept per address, to match a Hello to the address that was contacted.
const RECENT_MAX: usize = 32 + PARTS_MAX;

/// What to do about a received datagram.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Incoming {
    /// Deliver this gossip message.
    Deliver(Vec<u8>),
    /// Send these datagrams to this address.
    Send(SocketAddr, Vec<Vec<u8>>),
    /// Nothing: the datagram is part of a message, or a Hello without a pending message.
    Nothing,
    /// Count it as dropped, and send the Hello, if any, that tells the sender this end's session.
    Dropped(Dropped, Option<Vec<u8>>),
}

/// Why a datagram was dropped, which is the metric's label.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub(super) enum Dropped {
    /// Shorter than any valid datagram.
    Short,
    /// Another version of the layout.
    Version,
    /// Sealed with another secret or cluster id, or altered in transit.
    Key,
    /// Decrypted, but with unknown content.
    Malformed,
    /// Received before, or older than the window.
    Replay,
    /// Addressed to an earlier incarnation of this node, or to another node.
    Stale,
    /// Part of a message of which another part is missing.
    Incomplete,
    /// Sent by this process: one of the seeds is this node.
    Own,
    /// Received on the private loopback socket, but not from its other end.
    Stray,
}

impl Dropped {
    pub(super) fn as_str(self) -> &'static str {
        self.into()
    }
}

impl From<OpenError> for Dropped {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Short => Self::Short,
            OpenError::Version => Self::Version,
            OpenError::Key => Self::Key,
            OpenError::Malformed => Self::Malformed,
        }
    }
}

/// The known sessions of the other nodes.
#[derive(Debug)]
pub(super) struct Sessions {
    seal: Seal,
    senders: HashMap<Session, Sender>,
    routes: HashMap<SocketAddr, Route>,
    uses: u64,
}

#[derive(Debug)]
struct Sender {
    window: Window,
    parts: Reassembly,
}

/// The state for sending to one address.
#[derive(Debug, Default)]
struct Route {
    session: Option<Session>,
    /// The last message, while the session is not known; it is sent again once it is.
    held: Option<Vec<u8>>,
    recent: VecDeque<u64>,
    used: u64,
}

impl Sessions {
    pub(super) fn new(keys: &[[u8; 32]], cluster_id: &str) -> Self {
        Self {
            seal: Seal::new(keys, cluster_id),
            senders: HashMap::new(),
            routes: HashMap::new(),
            uses: 0,
        }
    }

    /// Replaces the keys, the first of which seals.
    pub(super) fn set_keys(&mut self, keys: &[[u8; 32]]) {
        self.seal.set_keys(keys);
    }

    /// Seals a message for an address: one datagram, or several when it is long.
    pub(super) fn outgoing(&mut self, address: SocketAddr, message: &[u8]) -> Vec<Vec<u8>> {
        let route = route(&mut self.routes, &mut self.uses, address);
        route.held = route.session.is_none().then(|| message.to_vec());
        seal_message(&mut self.seal, route, message)
    }

    /// Decrypts a received datagram, checks it for replay, and returns the action to take.
    pub(super) fn incoming(&mut self, address: SocketAddr, datagram: &[u8]) -> Incoming {
        let opened = match self.seal.open(datagram) {
            Ok(opened) => opened,
            Err(error) => return Incoming::Dropped(error.into(), None),
        };
        if opened.from == self.seal.session() {
            return Incoming::Dropped(Dropped::Own, None);
        }
        if opened.to != self.seal.session() {
            return self.answer_wrong_session(address, &opened);
        }
        if !self.senders.contains_key(&opened.from) && self.senders.len() >= SENDERS_MAX {
            self.seal.renew();
            self.senders.clear();
            return self.answer_wrong_session(address, &opened);
        }
        let sender = self.senders.entry(opened.from).or_insert_with(|| Sender {
            window: Window::new(),
            parts: Reassembly::default(),
        });
        if !sender.window.accept(opened.counter) {
            return Incoming::Dropped(Dropped::Replay, None);
        }
        match opened.kind {
            Kind::Hello => return self.handle_hello(address, &opened),
            Kind::Part => match sender.parts.add(opened.counter, &opened.payload) {
                ReassemblyOutcome::Complete(message) => {
                    self.set_session(address, &opened);
                    return Incoming::Deliver(message);
                }
                ReassemblyOutcome::Pending => {}
                ReassemblyOutcome::Incomplete => {
                    return Incoming::Dropped(Dropped::Incomplete, None);
                }
                ReassemblyOutcome::Malformed => return Incoming::Dropped(Dropped::Malformed, None),
            },
            Kind::Whole => {
                self.set_session(address, &opened);
                return Incoming::Deliver(opened.payload);
            }
        }
        Incoming::Nothing
    }

    /// Answers with a Hello, except to a Hello: two nodes would otherwise exchange them forever.
    fn answer_wrong_session(&mut self, address: SocketAddr, opened: &OpenedDatagram) -> Incoming {
        if opened.kind == Kind::Hello {
            return Incoming::Dropped(Dropped::Stale, None);
        }
        let (_, hello) = self
            .seal
            .seal(Kind::Hello, opened.from, &opened.counter.to_be_bytes());
        if opened.to == Session::UNKNOWN {
            Incoming::Send(address, vec![hello])
        } else {
            Incoming::Dropped(Dropped::Stale, Some(hello))
        }
    }

    /// Stores the session for the address that the answered datagram was sent to: a node may answer from another address.
    fn handle_hello(&mut self, address: SocketAddr, opened: &OpenedDatagram) -> Incoming {
        let Ok(counter) = opened.payload.as_slice().try_into().map(u64::from_be_bytes) else {
            return Incoming::Dropped(Dropped::Malformed, None);
        };
        let answers = |route: &Route| route.recent.contains(&counter);
        let reached_at = match self.routes.get(&address) {
            Some(route) if answers(route) => Some(address),
            _ => self
                .routes
                .iter()
                .find(|(_, route)| answers(route))
                .map(|(address, _)| *address),
        };
        let Some(reached_at) = reached_at else {
            return Incoming::Nothing;
        };
        self.set_session(reached_at, opened);
        let route = route(&mut self.routes, &mut self.uses, reached_at);
        match route.held.take() {
            Some(message) => {
                Incoming::Send(reached_at, seal_message(&mut self.seal, route, &message))
            }
            None => Incoming::Nothing,
        }
    }

    fn set_session(&mut self, address: SocketAddr, received: &OpenedDatagram) {
        let route = route(&mut self.routes, &mut self.uses, address);
        route.session = Some(received.from);
    }
}

fn route<'a>(
    routes: &'a mut HashMap<SocketAddr, Route>,
    uses: &mut u64,
    address: SocketAddr,
) -> &'a mut Route {
    if routes.len() >= ROUTES_MAX && !routes.contains_key(&address) {
        let oldest = routes
            .iter()
            .min_by_key(|(_, route)| route.used)
            .map(|(address, _)| *address);
        oldest.and_then(|address| routes.remove(&address));
    }
    *uses += 1;
    let route = routes.entry(address).or_default();
    route.used = *uses;
    route
}

fn seal_message(seal: &mut Seal, route: &mut Route, message: &[u8]) -> Vec<Vec<u8>> {
    let to = route.session.unwrap_or(Session::UNKNOWN);
    let parts = payloads(route, message);
    let mut datagrams = Vec::with_capacity(parts.len());
    for (kind, payload) in parts {
        let (counter, datagram) = seal.seal(kind, to, &payload);
        if route.recent.len() == RECENT_MAX {
            route.recent.pop_front();
        }
        route.recent.push_back(counter);
        datagrams.push(datagram);
    }
    datagrams
}

/// Splits a message into the payloads of its datagrams.
fn payloads(route: &Route, message: &[u8]) -> Vec<(Kind, Vec<u8>)> {
    if message.len() <= PAYLOAD_BYTES_MAX {
        vec![(Kind::Whole, message.to_vec())]
    } else if route.session.is_none() {
        // Never delivered: it only asks for the Hello.
        vec![(Kind::Whole, Vec::new())]
    } else {
        let parts = parts::split(message);
        parts.map(|part| (Kind::Part, part)).collect()
    }
}

#[cfg(test)]
mod tests;
