//! Keeps the cluster version and the list of members in the store, where they outlast gossip. `record` has the rules.
//! See docs/adr/0056.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use config::Settings;
use parking_lot::Mutex;
use protocol::api::ClusterVersionStatus;
use protocol::{ClusterVersion, Component, Effect, ErrorCode, Failure, Function, NodeId};
use protocol::{Record as _, stored};
use store::retry::{ContentionError, OUTAGE_BACKOFF};
use store::{Change, Entry, Follower, Precondition, Store, WatchEvent};
use store::{retry_on_conflict, unless_conflict};
use support::clock::now_ms;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::{Member, Members, Membership, discovery};
use crate::Identity;

mod record;
#[cfg(test)]
mod tests;

pub use record::ListedMember;
use record::{GossipedNode, Observation, Record};

const KEY: &str = "cluster/members";

/// How often a node compares the record with gossip.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How many gossip intervals the first node of this version waits to hear of running nodes.
const LISTEN_INTERVALS: u32 = 15;
/// How long a starting node waits for the store, in addition.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

/// The cluster version, and the members that it depends on.
pub struct MemberList {
    store: Arc<dyn Store>,
    node_id: NodeId,
    own: ListedMember,
    source: MemberSource,
    has_seeds: bool,
    listen_time: Duration,
    remembered_file: PathBuf,
    /// All peers in gossip, including those that are shut out.
    heard: watch::Receiver<Arc<Members>>,
    version: watch::Sender<Option<ClusterVersion>>,
    /// The last record that was read from the store.
    record: Mutex<Option<Record>>,
    refusal: watch::Sender<Option<VersionConflict>>,
}

/// What defines the members of a cluster.
pub enum MemberSource {
    /// Every node that has joined, until it is removed.
    Stored,
    /// The machines of a managed cluster, whose names this function returns.
    Machines(Box<dyn Fn() -> Vec<String> + Send + Sync>),
    /// Only the running nodes, because no other process uses the store.
    Running,
}

/// Why this node must not run in its cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VersionConflict {
    /// No node of this version has run yet, and a running node could not read what this one would store.
    #[error(
        "cannot join the cluster: node {name} runs Hearth {build}, which is too old to share a cluster with this version. \
         Upgrade all nodes to the release {} first, or stop all of them before you start this version",
        ClusterVersion::PREVIOUS
    )]
    PeerTooOld {
        /// The name of the old node.
        name: String,
        /// The version and commit of the old node.
        build: String,
    },
    /// The cluster has moved on to a later version.
    #[error(
        "cannot join the cluster: its version is {cluster}, but this node supports only {}. Install Hearth {cluster}",
        ClusterVersion::CURRENT
    )]
    NodeTooOld {
        /// The cluster version.
        cluster: ClusterVersion,
    },
}

/// Why a member was not removed.
#[derive(Debug, thiserror::Error)]
pub enum RemoveError {
    /// No member has this name.
    #[error("node {name:?} not found, expected one of: {expected}")]
    NotFound {
        /// The requested name.
        name: String,
        /// The names of all members.
        expected: String,
    },
    /// The node would list itself again at once.
    #[error("node {0} is running: stop it first")]
    Running(String),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] store::Error),
    /// Other nodes kept changing the list.
    #[error(transparent)]
    Contention(#[from] ContentionError),
}

impl MemberList {
    /// Creates the list, which is unknown until [`Self::run`] has read it.
    pub fn new(
        settings: &Settings,
        identity: &Identity,
        membership: &Membership,
        store: Arc<dyn Store>,
        source: MemberSource,
    ) -> Self {
        Self {
            store,
            node_id: identity.node_id().clone(),
            own: ListedMember {
                name: settings.node.name.clone(),
                address: membership.advertise,
                version: ClusterVersion::CURRENT,
                generation: identity.generation(),
                stopped_at_ms: None,
            },
            source,
            has_seeds: membership.has_seeds,
            listen_time: settings.cluster.gossip_interval * LISTEN_INTERVALS,
            remembered_file: settings.node.data_dir.join(discovery::FILE),
            heard: membership.heard.clone(),
            version: membership.version.clone(),
            record: Mutex::default(),
            refusal: watch::Sender::default(),
        }
    }

    /// Watches the cluster version, which only rises. It is `None` until the store has responded and this node has been
    /// admitted. Stored data must not be migrated before that.
    pub fn version(&self) -> watch::Receiver<Option<ClusterVersion>> {
        self.version.subscribe()
    }

    /// The cluster version and the nodes that are behind; `None` while the version is unknown.
    pub fn status(&self) -> Option<ClusterVersionStatus> {
        let record = self.record.lock().clone()?;
        let seen = self.observe();
        let shut_out = seen.live().filter(|node| node.version < record.version);
        Some(ClusterVersionStatus {
            current: record.version.to_string(),
            held_back_by: record.held_back_by(&seen),
            shut_out: shut_out.map(|node| node.name.clone()).collect(),
        })
    }

    /// The members, including this node; `None` if they are unknown, or their source is not [`MemberSource::Stored`].
    pub fn members(&self) -> Option<Vec<ListedMember>> {
        let record = self.record.lock().clone()?;
        let is_stored = matches!(self.source, MemberSource::Stored);
        is_stored.then(|| record.members.into_values().collect())
    }

    /// Removes a member that is not running. It is listed again if it returns.
    ///
    /// # Errors
    /// Fails if the node is running or unknown, or the store is unavailable.
    pub async fn remove(&self, name: &str) -> Result<(), RemoveError> {
        if self.observe().live().any(|node| node.name == name) {
            return Err(RemoveError::Running(name.to_owned()));
        }
        retry_on_conflict!("the list of members", {
            let entry = self.store.get(KEY).await?;
            let mut record: Record = match &entry {
                Some(entry) => entry.decode()?,
                None => Record::first(BTreeMap::new()),
            };
            let members = record.members.values();
            let names: Vec<_> = members.map(|member| member.name.as_str()).collect();
            if !names.contains(&name) {
                return Err(RemoveError::NotFound {
                    name: name.to_owned(),
                    expected: names.join(", "),
                });
            }
            record.members.retain(|_, member| member.name != name);
            if self.replace(entry.as_ref(), &record).await? {
                return Ok(());
            }
        })
    }

    /// Waits until this node is admitted or refused. If the store is slow, this returns earlier and the check continues.
    pub async fn wait_at_start(&self) -> Option<VersionConflict> {
        let mut version = self.version();
        tokio::select! {
            conflict = self.refused() => Some(conflict),
            _ = version.wait_for(Option::is_some) => None,
            () = sleep(self.listen_time + STORE_TIMEOUT) => None,
        }
    }

    /// Resolves when this node must stop.
    pub async fn refused(&self) -> VersionConflict {
        let mut changes = self.refusal.subscribe();
        loop {
            if let Some(conflict) = self.refusal() {
                return conflict;
            }
            // This cannot fail, because `self` has the sender.
            let _ = changes.changed().await;
        }
    }

    /// Why this node must stop, if it must.
    pub fn refusal(&self) -> Option<VersionConflict> {
        self.refusal.borrow().clone()
    }

    /// Maintains the record until the future is dropped, or this node is refused.
    pub async fn run(self: Arc<Self>) {
        let Err(conflict) = Box::pin(self.follow()).await;
        self.refusal.send_replace(Some(conflict));
    }

    async fn follow(&self) -> Result<!, VersionConflict> {
        // Read this first, because discovery replaces the file once gossip reports a peer.
        let remembered = discovery::read_remembered(&self.remembered_file).await;
        let (listing, mut follower) = Follower::start(&self.store, KEY).await;
        let mut entry = listing.entries.into_iter().next();
        let first = match entry {
            Some(_) => Record::first(BTreeMap::new()),
            None => self.check_first_start(Vec::from_iter(remembered)).await?,
        };
        let mut outdated_since = None;
        // Nodes that cannot hear each other may undo each other's writes, so each node pauses between its own.
        let mut may_write_at = Instant::now();
        loop {
            let next = self.next_record(entry.as_ref(), &first)?;
            outdated_since = next
                .is_some()
                .then(|| outdated_since.unwrap_or_else(Instant::now));
            if let Some((next, since)) = next.zip(outdated_since)
                && (entry.is_none() || since.elapsed() >= self.write_delay())
                && Instant::now() >= may_write_at
            {
                may_write_at = Instant::now() + CHECK_INTERVAL;
                if let Err(error) = self.replace(entry.as_ref(), &next).await {
                    tracing::debug!(%error, "writing the list of members failed; retrying");
                }
            }
            if let Ok(events) = timeout(CHECK_INTERVAL, follower.next()).await {
                entry = events.into_iter().fold(entry, apply);
                outdated_since = None;
            }
        }
    }

    /// Listens for nodes that are too old, and returns the cluster's first record if there are none.
    async fn check_first_start(
        &self,
        remembered: Vec<SocketAddr>,
    ) -> Result<Record, VersionConflict> {
        let mut backoff = OUTAGE_BACKOFF;
        let (mut others, functions) = loop {
            let announced = discovery::list_announced(&*self.store);
            match tokio::try_join!(announced, self.store.count(Function::PREFIX)) {
                Ok(read) => break read,
                Err(_) => backoff.sleep().await,
            }
        };
        others.remove(self.node_id.as_str());
        // A node that was alone for an hour has deleted the announcements of its peers. Otherwise they are more recent.
        if others.is_empty() {
            let by_address = |address: SocketAddr| (address.to_string(), address);
            others.extend(remembered.into_iter().map(by_address));
        }
        let is_too_old =
            |peer: &Member| peer.is_alive && peer.state.cluster_version < ClusterVersion::PREVIOUS;
        // The earliest releases did not announce themselves, and needed seeds.
        if !others.is_empty() || (self.has_seeds && functions > 0) {
            let is_decided = |peers: &Arc<Members>| {
                let has_heard_all = !peers.is_empty()
                    && peers.values().all(|peer| peer.is_alive)
                    && others.keys().all(|id| peers.contains_key(id.as_str()));
                has_heard_all || peers.values().any(|peer| is_too_old(peer))
            };
            let mut heard = self.heard.clone();
            let _ = timeout(self.listen_time, heard.wait_for(is_decided)).await;
        }
        match self.heard.borrow().values().find(|peer| is_too_old(peer)) {
            Some(peer) => Err(VersionConflict::peer_too_old(peer)),
            None => Ok(Record::first(others)),
        }
    }

    /// Adopts the stored record, and returns its replacement if it is outdated.
    fn next_record(
        &self,
        entry: Option<&Entry>,
        first: &Record,
    ) -> Result<Option<Record>, VersionConflict> {
        let Some(entry) = entry else {
            // A store that was wiped gets the record back.
            let known = self.record.lock().clone();
            return Ok(Some(known.as_ref().unwrap_or(first).next(&self.observe())));
        };
        let Ok(stored) = entry.decode::<Record>() else {
            return Ok(None);
        };
        if stored.version > ClusterVersion::CURRENT {
            let cluster = stored.version;
            return Err(VersionConflict::NodeTooOld { cluster });
        }
        // A store that was restored may have an earlier version.
        let known = *self.version.borrow();
        let mut record = stored.clone();
        record.version = known.unwrap_or(stored.version).max(stored.version);
        let next = record.next(&self.observe());
        let version = record.version;
        *self.record.lock() = Some(record);
        if known != Some(version) {
            self.version.send_replace(Some(version));
            if known.is_some() {
                tracing::info!(%version, "cluster version raised");
            }
        }
        Ok((next != stored).then_some(next))
    }

    /// Nodes take turns in the order of their IDs, so that usually only one of them writes.
    fn write_delay(&self) -> Duration {
        let heard = self.heard.borrow();
        let writers = heard.values().filter(|peer| {
            peer.is_alive
                && peer.state.cluster_version >= ClusterVersion::CURRENT
                && peer.id < self.node_id
        });
        writers.map(|_| CHECK_INTERVAL).sum()
    }

    fn observe(&self) -> Observation {
        let now_ms = now_ms();
        let own = GossipedNode {
            member: self.own.clone(),
            is_alive: true,
        };
        let mut nodes = BTreeMap::from([(self.node_id.to_string(), own)]);
        for (id, peer) in self.heard.borrow().iter() {
            nodes.insert(id.to_string(), GossipedNode::new(peer, now_ms));
        }
        let machines = match &self.source {
            MemberSource::Stored => None,
            MemberSource::Machines(names) => Some(names()),
            MemberSource::Running => Some(Vec::new()),
        };
        Observation {
            nodes,
            machines,
            now_ms,
        }
    }

    /// Returns false if the record has changed since it was read.
    async fn replace(&self, read: Option<&Entry>, next: &Record) -> Result<bool, store::Error> {
        let (previous, unchanged) = match read {
            Some(entry) => (&entry.value[..], Precondition::At(entry.revision)),
            None => (&[][..], Precondition::Absent),
        };
        let value = stored::rewrite(previous, next);
        let written = self.store.put(KEY, value.into(), Some(unchanged)).await;
        Ok(unless_conflict(written)?.is_some())
    }
}

impl fmt::Debug for MemberList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberList").finish_non_exhaustive()
    }
}

impl fmt::Debug for MemberSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemberSource").finish_non_exhaustive()
    }
}

impl VersionConflict {
    fn peer_too_old(peer: &Member) -> Self {
        let state = &peer.state;
        Self::PeerTooOld {
            name: state.name.clone(),
            build: match &state.commit {
                Some(commit) => format!("{} (commit {commit})", state.version),
                None => state.version.clone(),
            },
        }
    }
}

impl From<RemoveError> for Failure {
    fn from(error: RemoveError) -> Self {
        let code = match &error {
            RemoveError::Store(error) => return error.into(),
            RemoveError::NotFound { .. } => ErrorCode::NotFound,
            RemoveError::Running(_) | RemoveError::Contention(_) => ErrorCode::Conflict,
        };
        Self::new(code, Component::Store, Effect::Refused, error.to_string())
    }
}

/// Returns the entry after an event of its watch.
fn apply(entry: Option<Entry>, event: WatchEvent) -> Option<Entry> {
    match event {
        WatchEvent::Reset(listing) => listing.entries.into_iter().next(),
        WatchEvent::Changes { mut changes, .. } => match changes.pop() {
            Some(Change::Put(entry)) => Some(entry),
            Some(Change::Deleted(_)) => None,
            None => entry,
        },
    }
}
