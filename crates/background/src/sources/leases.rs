//! Decides which node polls a mapping.
//!
//! A lease names a node, and is valid while that node has a heartbeat in the store. Another node deletes a heartbeat when it has not
//! changed for the lease timeout and gossip reports its node as dead. So neither an outage of the store nor a split of gossip alone
//! moves a mapping. No clocks are compared.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::Members;
use protocol::{Generation, NodeId};
use sha2::{Digest, Sha256};
use store::claim::ClaimTimer;
use store::{Entry, Error, Precondition, Revision, Store, Transaction, Write, unless_conflict};
use support::failure_log::FailureLog;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Keys;

const PREFIX: &str = "pollers/";

/// `pollers/nodes/<node>` stores the node's generation.
const HEARTBEATS: &str = "pollers/nodes/";

/// `pollers/leases/<space>/<uuid>` stores the ID of the polling node.
const LEASES: &str = "pollers/leases/";

/// How long a node tries to delete its own heartbeat.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// This node's view of the leases.
pub(super) struct Leases {
    store: Arc<dyn Store>,
    node: NodeId,
    generation: Generation,
    members: watch::Receiver<Arc<Members>>,
    timeout: Duration,
    /// The heartbeats of the other nodes.
    peers: BTreeMap<NodeId, Heartbeat>,
    /// Whether the store had any lease at the last renewal.
    has_leases: bool,
}

#[derive(Clone, Copy)]
struct Heartbeat {
    generation: Option<Generation>,
    timer: ClaimTimer,
}

impl Leases {
    pub(super) fn new(
        store: Arc<dyn Store>,
        (node, generation): (NodeId, Generation),
        members: watch::Receiver<Arc<Members>>,
        timeout: Duration,
    ) -> Self {
        Self {
            store,
            node,
            generation,
            members,
            timeout,
            peers: BTreeMap::new(),
            has_leases: false,
        }
    }

    /// Publishes which of the enabled mappings this node holds, until it is stopped. While it is paused, it holds none.
    pub(super) async fn run(
        mut self,
        mut enabled: watch::Receiver<Keys>,
        held: watch::Sender<Keys>,
        mut paused: watch::Receiver<bool>,
        stop: CancellationToken,
    ) {
        loop {
            let has_mappings = async { enabled.wait_for(|keys| !keys.is_empty()).await.is_ok() };
            if stop.run_until_cancelled(has_mappings).await != Some(true) {
                return;
            }
            let is_paused = *paused.borrow_and_update();
            let pause = self.timeout;
            tokio::select! {
                () = stop.cancelled() => {}
                Ok(()) = paused.changed() => {
                    held.send_replace(Keys::new());
                }
                () = self.renew_while_needed(&mut enabled, &held), if !is_paused => {}
                // Repeats the deletion: peers never remove the heartbeat of a node that gossips.
                () = tokio::time::sleep(pause), if is_paused => {}
            }
            let key = heartbeat_key(&self.node);
            let deleted = tokio::time::timeout(LEAVE_TIMEOUT, self.store.delete(&key, None)).await;
            if !matches!(deleted, Ok(Ok(_))) {
                tracing::debug!("deleting this node's poller heartbeat failed");
            }
        }
    }

    async fn renew_while_needed(
        &mut self,
        enabled: &mut watch::Receiver<Keys>,
        held: &watch::Sender<Keys>,
    ) {
        let mut failures = FailureLog::default();
        loop {
            let keys = enabled.borrow_and_update().clone();
            let renewed = tokio::time::timeout(self.timeout / 2, self.renew(&keys)).await;
            let renewed = renewed.map_err(|elapsed| elapsed.to_string());
            match renewed.and_then(|outcome| outcome.map_err(|error| error.to_string())) {
                Ok(own) => {
                    failures.reset(Instant::now());
                    held.send_if_modified(|known| std::mem::replace(known, own) != *known);
                    if keys.is_empty() && !self.has_leases {
                        return;
                    }
                }
                Err(error) => {
                    let keeps_polling = self.sees_majority();
                    if !keeps_polling {
                        held.send_replace(Keys::new());
                    }
                    if failures.record(Instant::now()).is_some() {
                        tracing::warn!(%error, keeps_polling, "renewing the leases of event source mappings failed");
                    }
                }
            }
            tokio::select! {
                Ok(()) = enabled.changed() => {}
                () = tokio::time::sleep(self.timeout / 4) => {}
            }
        }
    }

    /// Writes the heartbeat, claims free mappings, deletes unneeded leases, and returns the mappings of this node.
    async fn renew(&mut self, enabled: &Keys) -> Result<Keys, Error> {
        self.store
            .put(
                &heartbeat_key(&self.node),
                self.generation.to_string().into(),
                None,
            )
            .await?;
        let entries = self.store.list(PREFIX).await?.entries;
        self.read_heartbeats(&entries).await?;
        let leases: BTreeMap<&str, &Entry> = entries
            .iter()
            .filter_map(|entry| Some((entry.key.strip_prefix(LEASES)?, entry)))
            .collect();
        self.has_leases = !leases.is_empty();
        for (key, lease) in &leases {
            if !enabled.contains(*key) && !self.is_held_by_peer(lease) {
                let unchanged = Some(Precondition::At(lease.revision));
                was_applied(self.store.delete(&lease.key, unchanged).await)?;
            }
        }
        let mut held = Keys::new();
        for key in enabled {
            let is_held = match leases.get(key.as_str()).copied() {
                Some(lease) if holder(lease).as_ref() == Some(&self.node) => true,
                Some(lease) if self.is_held_by_peer(lease) => false,
                expired => self.ranks_first(key) && self.claim(key, expired).await?,
            };
            if is_held {
                held.insert(key.clone());
            }
        }
        Ok(held)
    }

    /// Notes the heartbeats of peers, and deletes those of dead ones.
    async fn read_heartbeats(&mut self, entries: &[Entry]) -> Result<(), Error> {
        let mut peers = BTreeMap::new();
        for entry in entries {
            let node = entry
                .key
                .strip_prefix(HEARTBEATS)
                .and_then(|id| id.parse::<NodeId>().ok());
            let Some(node) = node.filter(|node| *node != self.node) else {
                continue;
            };
            let known = self.peers.get(&node).map(|known| known.timer);
            let heartbeat = Heartbeat {
                generation: entry.decode().ok(),
                timer: ClaimTimer::observe(known, entry.revision),
            };
            let is_dead = self.is_stale(&heartbeat) && !self.is_gossiping(&node, &heartbeat);
            let unchanged = Some(Precondition::At(entry.revision));
            if !is_dead || !was_applied(self.store.delete(&entry.key, unchanged).await)? {
                peers.insert(node, heartbeat);
            }
        }
        self.peers = peers;
        Ok(())
    }

    async fn claim(&self, mapping: &str, expired: Option<&Entry>) -> Result<bool, Error> {
        let key = format!("{LEASES}{mapping}");
        let unchanged = expired.map_or(Precondition::Absent, |lease| {
            Precondition::At(lease.revision)
        });
        let mut preconditions = vec![(key.clone(), unchanged)];
        // The previous holder may have returned since the listing.
        preconditions.extend(
            expired
                .and_then(holder)
                .map(|node| (heartbeat_key(&node), Precondition::Absent)),
        );
        let value = serde_json::to_vec(&self.node).expect("an id is a string");
        let writes = vec![Write::Put(key, value.into())];
        was_applied(
            self.store
                .commit(Transaction {
                    preconditions,
                    writes,
                })
                .await,
        )
    }

    /// Whether this node should claim a free mapping. Rendezvous hashing spreads mappings over the nodes with a fresh
    /// heartbeat.
    fn ranks_first(&self, mapping: &str) -> bool {
        let rank = |node: &NodeId| <[u8; 32]>::from(Sha256::digest(format!("{node}/{mapping}")));
        let own = rank(&self.node);
        self.peers
            .iter()
            .all(|(node, heartbeat)| self.is_stale(heartbeat) || rank(node) < own)
    }

    fn is_held_by_peer(&self, lease: &Entry) -> bool {
        holder(lease).is_some_and(|node| self.peers.contains_key(&node))
    }

    fn is_stale(&self, heartbeat: &Heartbeat) -> bool {
        heartbeat.timer.has_expired(self.timeout)
    }

    fn is_gossiping(&self, node: &NodeId, heartbeat: &Heartbeat) -> bool {
        let members = self.members.borrow();
        members.get(node).is_some_and(|member| {
            member.is_alive && Some(member.generation) == heartbeat.generation
        })
    }

    /// Whether gossip reaches a majority of nodes. If so, this node is not partitioned, and peers will not take its
    /// leases.
    fn sees_majority(&self) -> bool {
        let members = self.members.borrow();
        let alive = self
            .peers
            .keys()
            .filter(|node| members.get(*node).is_some_and(|member| member.is_alive));
        2 * (alive.count() + 1) > self.peers.len() + 1
    }
}

fn heartbeat_key(node: &NodeId) -> String {
    format!("{HEARTBEATS}{node}")
}

fn holder(lease: &Entry) -> Option<NodeId> {
    lease.decode().ok()
}

/// Whether a conditional write was made; false when another node came first.
fn was_applied(outcome: Result<Revision, Error>) -> Result<bool, Error> {
    Ok(unless_conflict(outcome)?.is_some())
}

#[cfg(test)]
mod tests;
