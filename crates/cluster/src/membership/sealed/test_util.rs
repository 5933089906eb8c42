//! Gossip without sockets, for the fuzzer.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::sessions::{Incoming, Sessions};
use crate::LocalState;
use crate::membership::keys::{self, Bounds};

/// One incarnation of a node's sealed transport.
#[derive(Debug)]
pub struct Endpoint(Sessions);

impl Endpoint {
    /// Starts a session.
    pub fn new(key: [u8; 32], cluster_id: &str) -> Self {
        Self(Sessions::new(&[key], cluster_id))
    }

    /// Returns the datagrams of a message.
    pub fn send(&mut self, to: SocketAddr, message: &[u8]) -> Vec<Vec<u8>> {
        self.0.outgoing(to, message)
    }

    /// Returns the message that a datagram completes, and the datagrams that answer it.
    pub fn receive(&mut self, from: SocketAddr, bytes: &[u8]) -> (Option<Vec<u8>>, Vec<Vec<u8>>) {
        match self.0.incoming(from, bytes) {
            Incoming::Deliver(message) => (Some(message), Vec::new()),
            Incoming::Send(_, datagrams) => (None, datagrams),
            Incoming::Dropped(_, hello) => (None, Vec::from_iter(hello)),
            Incoming::Nothing => (None, Vec::new()),
        }
    }
}

/// Reads a peer's keys and values. Returns its state, and the entries that this node would gossip for the same state.
pub fn read_state(
    entries: &BTreeMap<String, String>,
) -> Option<(LocalState, BTreeMap<String, String>)> {
    let pairs = entries.iter().map(|(key, value)| (&**key, &**value));
    let (state, fingerprint) = keys::read(pairs)?;
    let bounds = Bounds {
        hints_max: usize::MAX,
        images_max: usize::MAX,
    };
    let written = keys::write(&state, fingerprint, bounds);
    Some((state, written))
}
