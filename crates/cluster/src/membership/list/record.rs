//! The stored record with the cluster version and the members, and the rules by which it changes.
//!
//! Nodes disagree about who is alive, so a member's entry changes only with facts that cannot be undone: a later
//! generation, or the beginning of a shutdown.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use protocol::time::duration_ms;
use protocol::{ClusterVersion, Generation};
use serde::{Deserialize, Serialize};

use crate::Member;

/// How long a member that shut down gracefully stays listed. Autoscaling replaces nodes without anybody removing them.
const STOPPED_RETENTION: Duration = Duration::from_hours(24);
/// Keeps the record far below etcd's size limit. Gossip supports fewer nodes than this.
const MEMBERS_MAX: usize = 2000;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) version: ClusterVersion,
    /// By node ID, or by address if the ID is unknown.
    #[serde(default)]
    pub(super) members: BTreeMap<String, ListedMember>,
}

/// A node that belongs to the cluster, whether it is running or not.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ListedMember {
    /// The node's name, or its address if gossip has never reported it.
    pub name: String,
    /// The address at which peers reach it.
    pub address: SocketAddr,
    /// The latest cluster version that it supports.
    pub version: ClusterVersion,
    /// The generation that this entry describes.
    pub generation: Generation,
    /// When it began to shut down gracefully, unless an admin had drained it for maintenance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped_at_ms: Option<u64>,
}

/// What one node knows apart from the record.
#[derive(Debug)]
pub(super) struct Observation {
    /// The nodes that gossip knows, including this one, by node ID.
    pub(super) nodes: BTreeMap<String, GossipedNode>,
    /// The names of all members, if something other than the record defines them.
    pub(super) machines: Option<Vec<String>>,
    pub(super) now_ms: u64,
}

#[derive(Debug)]
pub(super) struct GossipedNode {
    pub(super) member: ListedMember,
    pub(super) is_alive: bool,
}

impl Record {
    /// The first record of a cluster. The nodes at these addresses count as not upgraded until gossip reports them.
    pub(super) fn first(addresses: BTreeMap<String, SocketAddr>) -> Self {
        let unheard = |address: SocketAddr| ListedMember {
            name: address.to_string(),
            address,
            version: ClusterVersion::PREVIOUS,
            generation: Generation(0),
            stopped_at_ms: None,
        };
        let members = addresses.into_iter();
        Self {
            version: ClusterVersion::PREVIOUS,
            members: members
                .map(|(id, address)| (id, unheard(address)))
                .collect(),
        }
    }

    /// Applies an observation to the members, and raises the version if none of them holds it back.
    pub(super) fn next(&self, seen: &Observation) -> Self {
        let mut next = self.clone();
        next.members.retain(|id, member| !seen.has_left(id, member));
        for (id, node) in &seen.nodes {
            let is_news = match next.members.get(id) {
                Some(listed) => node.member.progress() > listed.progress(),
                // A dead node may have been removed by an admin.
                None => node.is_alive && next.members.len() < MEMBERS_MAX,
            };
            if is_news {
                next.members.insert(id.clone(), node.member.clone());
            }
        }
        if next.held_back_by(seen).is_empty() {
            next.version = next.version.max(ClusterVersion::CURRENT);
        }
        next
    }

    /// Names the members that keep the cluster from reaching this build's version.
    pub(super) fn held_back_by(&self, seen: &Observation) -> Vec<String> {
        if self.version >= ClusterVersion::CURRENT {
            return Vec::new();
        }
        let is_upgraded = |member: &&ListedMember| member.version >= ClusterVersion::CURRENT;
        let (upgraded, behind): (Vec<_>, Vec<_>) = self.members.values().partition(is_upgraded);
        let mut names: BTreeSet<&String> = match &seen.machines {
            Some(machines) => machines
                .iter()
                .filter(|name| upgraded.iter().all(|member| member.name != **name))
                .collect(),
            None => behind.iter().map(|member| &member.name).collect(),
        };
        let running = seen.live().filter(|member| !is_upgraded(member));
        names.extend(running.map(|member| &member.name));
        names.into_iter().cloned().collect()
    }
}

impl ListedMember {
    /// Orders the entries of one node in time.
    fn progress(&self) -> (Generation, bool) {
        (self.generation, self.stopped_at_ms.is_some())
    }
}

impl Observation {
    /// The running nodes, including this one.
    pub(super) fn live(&self) -> impl Iterator<Item = &ListedMember> {
        let live = self.nodes.values().filter(|node| node.is_alive);
        live.map(|node| &node.member)
    }

    /// Whether a listed member no longer belongs to the cluster.
    fn has_left(&self, id: &str, member: &ListedMember) -> bool {
        let heard = self.nodes.get(id);
        if heard.is_some_and(|node| node.is_alive) {
            return false;
        }
        let is_replaced = self
            .live()
            .any(|live| live.name == member.name || live.address == member.address);
        let is_expired = member.stopped_at_ms.is_some_and(|stopped_ms| {
            self.now_ms.saturating_sub(stopped_ms) >= duration_ms(STOPPED_RETENTION)
        });
        let machines = self.machines.as_ref();
        let is_unlisted = machines.is_some_and(|names| !names.contains(&member.name));
        is_replaced || is_expired || (is_unlisted && heard.is_none())
    }
}

impl GossipedNode {
    pub(super) fn new(peer: &Member, now_ms: u64) -> Self {
        let state = &peer.state;
        Self {
            member: ListedMember {
                name: state.name.clone(),
                address: peer.peer.address,
                version: state.cluster_version,
                generation: peer.generation,
                stopped_at_ms: (state.is_draining && state.drain.is_none()).then_some(now_ms),
            },
            is_alive: peer.is_alive,
        }
    }
}

#[cfg(test)]
mod tests;
