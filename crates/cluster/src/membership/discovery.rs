//! Finds peers without seeds: among the addresses that nodes announce in the store, and those that this node remembers.
//!
//! A node writes its record before it lists the others, so of two nodes that start together at least one finds the other.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use protocol::NodeId;
use rand::seq::SliceRandom;
use store::{self, History, Store};
use support::failure_log::FailureLog;
use support::{Backoff, with_jitter};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

use super::Members;
use super::seeds::{FIRST_WARNING_AFTER, WARNING_INTERVAL, diagnose};

mod records;
#[cfg(test)]
mod tests;

use records::AbsenceTracker;

/// The name of the file of remembered peers in the data directory.
pub(super) const FILE: &str = "peers.json";

/// The pause between two listings, and between two rounds of contacts, while no peer is alive.
const ALONE_INTERVAL: Duration = Duration::from_secs(1);
/// With live peers, discovery is only needed to heal a partition. The interval grows with the cluster to limit load on
/// the store.
const CHECK_INTERVAL_PER_PEER: Duration = Duration::from_secs(3);
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(30);
const CHECK_INTERVAL_MAX: Duration = Duration::from_mins(5);
/// Backoff after a store error, without and with live peers.
const ALONE_BACKOFF: Backoff =
    Backoff::capped(Duration::from_millis(50), Duration::from_millis(600));
const JOINED_BACKOFF: Backoff = Backoff::capped(Duration::from_millis(250), CHECK_INTERVAL_MIN);
/// The shortest time between two writes of the file.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum addresses contacted per round. One response is enough, because gossip then reports the other nodes.
const CONTACTS_PER_ROUND: usize = 16;
/// Maximum unreachable addresses that an isolated node warns about per round.
const WARNINGS_MAX: usize = 3;

/// The peer discovery task.
pub(super) struct Discovery {
    pub(super) store: Arc<dyn Store>,
    pub(super) history: History,
    pub(super) node_id: NodeId,
    pub(super) advertise: SocketAddr,
    pub(super) file: PathBuf,
    pub(super) members: watch::Receiver<Arc<Members>>,
    /// Queues addresses for a gossip exchange.
    pub(super) contact: mpsc::Sender<SocketAddr>,
    /// False for a node with seeds, so that a cluster that starts from the snapshot of another stays apart from it.
    pub(super) contacts_peers: bool,
    /// Whether to log why announced nodes are unreachable. A node with seeds reports on its seeds instead.
    pub(super) warns_when_alone: bool,
    pub(super) known: Mutex<KnownAddresses>,
}

/// Candidate peer addresses.
#[derive(Default)]
pub(super) struct KnownAddresses {
    /// Addresses from the last store listing.
    announced: BTreeSet<SocketAddr>,
    /// Addresses from the last time a peer was alive, possibly before this node started.
    remembered: BTreeSet<SocketAddr>,
}

impl Discovery {
    /// Runs until dropped. The loops are separate, so that a store that hangs delays no contact.
    pub(super) async fn run(self) {
        let remembered = read_remembered(&self.file).await;
        self.known.lock().remembered.clone_from(&remembered);
        tokio::join!(
            self.contact_regularly(),
            self.follow_store(),
            self.remember_peers(remembered),
            self.warn_while_alone(),
        );
    }

    async fn contact_regularly(&self) {
        loop {
            self.contact_missing();
            self.pause(ALONE_INTERVAL, self.check_interval()).await;
        }
    }

    /// Gossips with some of the known addresses at which no peer is alive.
    fn contact_missing(&self) {
        if !self.contacts_peers {
            return;
        }
        let mut missing: BTreeSet<_> = {
            let known = self.known.lock();
            known.announced.union(&known.remembered).copied().collect()
        };
        missing.remove(&self.advertise);
        for member in self.members().values().filter(|member| member.is_alive) {
            missing.remove(&member.peer.address);
        }
        let mut missing = Vec::from_iter(missing);
        missing.shuffle(&mut rand::rng());
        for address in missing.into_iter().take(CONTACTS_PER_ROUND) {
            // If the channel is full, a later round retries.
            let _ = self.contact.try_send(address);
        }
    }

    async fn follow_store(&self) {
        let mut absences = AbsenceTracker::default();
        let mut log = FailureLog::default();
        let mut failures = 0_u32;
        loop {
            let epoch = self.history.epoch();
            let (alone, joined) = match self.synchronize(&mut absences).await {
                Ok(()) => {
                    failures = 0;
                    (ALONE_INTERVAL, self.check_interval())
                }
                Err(error) => {
                    if log.record(Instant::now()).is_some() {
                        tracing::warn!(%error, "exchanging peer addresses through the config store failed; retrying");
                    }
                    let pauses = (
                        ALONE_BACKOFF.pause_at(failures),
                        JOINED_BACKOFF.pause_at(failures),
                    );
                    failures = failures.saturating_add(1);
                    pauses
                }
            };
            tokio::select! {
                () = self.pause(alone, joined) => {}
                // A restored or wiped store may lack this node's record.
                () = self.history.ended(epoch) => {}
            }
        }
    }

    /// Reads the announced addresses, announces this node if the store lacks its address, and removes nodes that are long gone.
    async fn synchronize(&self, absences: &mut AbsenceTracker) -> Result<(), store::Error> {
        let store = &*self.store;
        let mut listed = self.list().await?;
        let own = listed.get(self.node_id.as_str());
        if own.and_then(|record| record.address) != Some(self.advertise) {
            records::announce(store, &self.node_id, self.advertise).await?;
            listed = self.list().await?;
        }
        listed.remove(self.node_id.as_str());
        let gone = absences.update(&listed, &self.members(), Instant::now());
        records::remove(store, gone).await
    }

    /// Lists the records, and contacts new addresses at once.
    async fn list(&self) -> Result<records::Records, store::Error> {
        let listed = records::list(&*self.store).await?;
        let mut announced: BTreeSet<_> = listed
            .values()
            .filter_map(|record| record.address)
            .collect();
        announced.remove(&self.advertise);
        let has_new = !announced.is_subset(&self.known.lock().announced);
        self.known.lock().announced = announced;
        if has_new {
            self.contact_missing();
        }
        Ok(listed)
    }

    /// Keeps the addresses of the members in the file. A node that has lost all its peers keeps the last ones.
    async fn remember_peers(&self, mut saved: BTreeSet<SocketAddr>) {
        let mut changes = self.members.clone();
        let mut log = FailureLog::default();
        loop {
            let members = Arc::clone(&changes.borrow_and_update());
            if !is_alone(&members) {
                let addresses = addresses_of(&members);
                if addresses != saved {
                    self.known.lock().remembered.clone_from(&addresses);
                    match self.write_file(&addresses).await {
                        Ok(()) => saved = addresses,
                        Err(error) => {
                            if log.record(Instant::now()).is_some() {
                                tracing::warn!(%error, file = FILE, "writing the known peers failed; after a restart, this node needs the config store or a seed to join");
                            }
                        }
                    }
                }
                sleep(SAVE_INTERVAL).await;
            }
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    async fn write_file(&self, addresses: &BTreeSet<SocketAddr>) -> io::Result<()> {
        let file = self.file.clone();
        let json = serde_json::to_vec(addresses)?;
        let write = move || support::files::replace(&file, json);
        tokio::task::spawn_blocking(write)
            .await
            .map_err(io::Error::other)?
    }

    async fn warn_while_alone(&self) {
        if !self.warns_when_alone {
            return;
        }
        loop {
            self.until_alone().await;
            sleep(FIRST_WARNING_AFTER).await;
            while is_alone(&self.members()) {
                let announced = self.known.lock().announced.clone();
                let mut probes = Vec::new();
                for address in announced.into_iter().take(WARNINGS_MAX) {
                    probes.push(diagnose(Ok(vec![address])));
                }
                for reason in join_all(probes).await {
                    if let Some(reason) = reason
                        && is_alone(&self.members())
                    {
                        tracing::warn!(%reason, "announced node unreachable, this node has no peer");
                    }
                }
                sleep(WARNING_INTERVAL).await;
            }
        }
    }

    /// Sleeps for `alone` without live peers, or else for `joined`. Losing the last peer interrupts the `joined` sleep.
    async fn pause(&self, alone: Duration, joined: Duration) {
        if is_alone(&self.members()) {
            sleep(alone).await;
        } else {
            let _ = tokio::time::timeout(joined, self.until_alone()).await;
        }
    }

    async fn until_alone(&self) {
        let mut members = self.members.clone();
        let has_gossip_ended = members.wait_for(|members| is_alone(members)).await.is_err();
        if has_gossip_ended {
            std::future::pending::<()>().await;
        }
    }

    fn check_interval(&self) -> Duration {
        let live = self
            .members()
            .values()
            .filter(|member| member.is_alive)
            .count();
        let interval =
            CHECK_INTERVAL_PER_PEER.saturating_mul(u32::try_from(live).unwrap_or(u32::MAX));
        with_jitter(interval.clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX))
    }

    fn members(&self) -> Arc<Members> {
        Arc::clone(&self.members.borrow())
    }
}

/// Reads the addresses that nodes have announced in the store, by node ID.
pub(super) async fn list_announced(
    store: &dyn Store,
) -> Result<BTreeMap<String, SocketAddr>, store::Error> {
    let records = records::list(store).await?.into_iter();
    let readable = records.filter_map(|(id, record)| Some((id, record.address?)));
    Ok(readable.collect())
}

/// Reads the addresses of the last known peers from the data directory.
pub(super) async fn read_remembered(file: &Path) -> BTreeSet<SocketAddr> {
    let content = tokio::fs::read(file).await;
    let parsed = content.and_then(|json| serde_json::from_slice(&json).map_err(io::Error::other));
    parsed.unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(%error, file = FILE, "the known peers cannot be read; this node needs the config store or a seed to join");
        }
        BTreeSet::new()
    })
}

fn is_alone(members: &Members) -> bool {
    members.values().all(|member| !member.is_alive)
}

fn addresses_of(members: &Members) -> BTreeSet<SocketAddr> {
    members.values().map(|member| member.peer.address).collect()
}
