//! Decides whether a node that has just started knows enough of its peers to tell which instances the cluster lacks.
//!
//! Running nodes respond to a starting one with a heartbeat in the store. A node that appears there but not in gossip may
//! run instances that this node cannot see.

use std::collections::HashSet;
use std::time::Duration;

use protocol::NodeId;
use store::clock::Heartbeats;
use tokio::time::Instant;

/// How long after its start a node of a cluster may not know all its peers; gossip settles within 1.3 s.
pub(crate) const JOIN_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node waits for peers that write to the store. After that, a missing worker is worse than a second replica.
const LISTED_PEERS_TIMEOUT: Duration = Duration::from_secs(30);

/// The peers that a starting node still has to hear from.
#[derive(Debug, Clone)]
pub(crate) struct Joining {
    /// `None` once the wait is over, or if the store has no heartbeats.
    heartbeats: Option<Heartbeats>,
    deadline: Instant,
    /// When the store was first seen to respond. The peers' heartbeats follow shortly after.
    listed_at: Option<Instant>,
    heard: HashSet<String>,
}

impl Joining {
    pub(crate) fn new(heartbeats: Option<Heartbeats>) -> Self {
        Self {
            heartbeats,
            deadline: Instant::now() + LISTED_PEERS_TIMEOUT,
            listed_at: None,
            heard: HashSet::new(),
        }
    }

    /// Notes the peers that gossip reports as `alive`, and returns whether the store lists one that it has never reported.
    pub(super) fn awaits_peers<'a>(
        &mut self,
        alive: impl Iterator<Item = &'a NodeId>,
        now: Instant,
    ) -> bool {
        let Some(heartbeats) = &self.heartbeats else {
            return false;
        };
        self.heard.extend(alive.map(NodeId::to_string));
        let mut unheard = Vec::new();
        if let Some(listed) = &*heartbeats.borrow() {
            self.listed_at.get_or_insert(now);
            for (key, heartbeat) in listed {
                // A key ends with the ID of its node.
                let id = key.rsplit('/').next().unwrap_or(key);
                if !self.heard.contains(id) {
                    unheard.push(heartbeat.name.clone());
                }
            }
        }
        let is_list_complete = self.listed_at.is_some_and(|at| now >= at + JOIN_TIMEOUT);
        if now < self.deadline && !(is_list_complete && unheard.is_empty()) {
            return !unheard.is_empty();
        }
        if !unheard.is_empty() {
            tracing::warn!(
                peers = unheard.join(", "),
                "nodes that write to the store are missing from gossip; starting instances that they may run too"
            );
        }
        self.heartbeats = None;
        false
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::watch;

    use super::*;
    use crate::fixtures::{heartbeats_of, node_id};

    /// Runs steps of seconds, the nodes in the store, and those in gossip. Returns whether the node waits after each.
    fn waits<const N: usize>(steps: [(u64, Option<&str>, &str); N]) -> [bool; N] {
        let (store, heartbeats) = watch::channel(None);
        let began = Instant::now();
        let mut joining = Joining::new(Some(heartbeats));
        steps.map(|(seconds, listed, alive)| {
            store.send_replace(listed.map(heartbeats_of));
            let alive: Vec<_> = alive.split_whitespace().map(node_id).collect();
            joining.awaits_peers(alive.iter(), began + Duration::from_secs(seconds))
        })
    }

    #[tokio::test(start_paused = true)]
    async fn node_waits_until_it_has_heard_each_listed_peer_once() {
        let listed = Some("n2 n3");
        let steps = [(0, listed, ""), (9, listed, "n2"), (10, listed, "n3")];
        assert_eq!(waits(steps), [true, true, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn wait_is_bounded() {
        let steps = [0, 29, 30, 31].map(|seconds| (seconds, Some("n2"), ""));
        assert_eq!(waits(steps), [true, true, false, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn peers_in_a_store_that_responds_late_are_awaited() {
        let steps = [(5, None, ""), (9, Some(""), ""), (10, Some("n2"), "")];
        assert_eq!(waits(steps), [false, false, true]);
    }

    #[tokio::test(start_paused = true)]
    async fn node_that_has_joined_does_not_wait_for_later_peers() {
        let steps = [(0, Some(""), ""), (3, Some(""), ""), (4, Some("n2"), "")];
        assert_eq!(waits(steps), [false; 3]);
    }
}
