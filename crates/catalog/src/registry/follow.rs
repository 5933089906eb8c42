//! Keeps a node's registry up to date by applying the store's listings and watch events to a replica.
//!
//! The registry keeps its records during a store outage, even across a restart: a node that cannot reach the store at
//! startup loads its disk snapshot.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use store::{Follower, Listing, Store, WatchEvent};
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use super::Registry;
use super::disk::{self, Snapshot};
use super::replica::Replica;
use crate::snapshot::Publisher;

/// How long to wait for the store at startup before loading the disk snapshot.
const STORE_TIMEOUT: Duration = Duration::from_millis(250);

/// The sources of a registry.
#[derive(Debug, Clone)]
pub struct Source {
    /// The cluster's store.
    pub store: Arc<dyn Store>,
    /// The snapshot on this node's disk.
    pub snapshot_path: PathBuf,
    /// The cluster that the snapshot must belong to.
    pub cluster_id: String,
}

/// An update of the records.
#[derive(Debug)]
pub enum Update {
    /// All records whose keys begin with a prefix.
    Listed(&'static str, Listing),
    /// Changes of records under a prefix, and when they arrived.
    Changed(&'static str, Vec<WatchEvent>, Instant),
    /// The disk snapshot, loaded because the store is unavailable.
    Restored(Snapshot),
}

/// Applies updates, publishes the registry after each, and writes the snapshot on disk.
#[derive(Debug)]
pub struct Updater {
    replica: Replica,
    publisher: Publisher<Registry>,
    disk: disk::Writer,
}

impl Updater {
    /// Creates an empty updater. When it is dropped, its task writes the last snapshot to disk and exits.
    pub fn start(source: &Source, publisher: Publisher<Registry>, tracker: &TaskTracker) -> Self {
        let path = source.snapshot_path.clone();
        let cluster = source.cluster_id.clone();
        Self {
            replica: Replica::default(),
            publisher,
            disk: disk::Writer::start(path, cluster, tracker),
        }
    }

    /// Applies an update and publishes the result.
    pub fn apply(&mut self, update: Update) {
        let mut arrived = None;
        match update {
            Update::Listed(prefix, listing) => self.replica.on_listing(prefix, listing),
            Update::Changed(prefix, events, at) => {
                self.replica.on_events(prefix, events);
                arrived = Some((prefix, at));
            }
            // Records from the store are newer than any snapshot.
            Update::Restored(_) if self.replica.is_loaded() => return,
            Update::Restored(snapshot) => {
                tracing::warn!(
                    revision = snapshot.revision.0,
                    "store unreachable: starting with the records of the snapshot on disk"
                );
                for prefix in Replica::prefixes() {
                    self.replica.on_listing(prefix, snapshot.listing(prefix));
                }
            }
        }
        self.publish(arrived);
    }

    fn publish(&self, arrived: Option<(&'static str, Instant)>) {
        // A partially loaded replica must be neither published nor written to disk.
        if !self.replica.is_loaded() {
            return;
        }
        self.publisher.store(self.replica.registry());
        if let Some((prefix, at)) = arrived {
            let name = prefix.trim_end_matches('/');
            metrics::histogram!("hearth_registry_swap_seconds", "records" => name)
                .record(at.elapsed());
        }
        self.disk.write(self.replica.snapshot());
    }
}

/// Lists the store and follows its changes; reads the snapshot on disk when the store takes too long. `send` passes each update
/// to an [`Updater`]. Once it returns false, the updater is gone and this returns.
pub async fn follow<F>(source: Source, send: impl Fn(Update) -> F)
where
    F: Future<Output = bool>,
{
    let prefixes = Replica::prefixes();
    let started = {
        let prefixes = prefixes.iter();
        let list = join_all(prefixes.map(|prefix| Follower::start(&source.store, prefix)));
        tokio::pin!(list);
        match tokio::time::timeout(STORE_TIMEOUT, &mut list).await {
            Ok(started) => started,
            Err(_) => {
                let path = source.snapshot_path.clone();
                let cluster = source.cluster_id.clone();
                if let Some(snapshot) = disk::read(path, cluster).await
                    && !send(Update::Restored(snapshot)).await
                {
                    return;
                }
                list.await
            }
        }
    };
    let send = &send;
    let kinds = prefixes.into_iter().zip(started);
    join_all(kinds.map(|(prefix, (listing, mut follower))| async move {
        let mut update = Update::Listed(prefix, listing);
        while send(update).await {
            update = Update::Changed(prefix, follower.next().await, Instant::now());
        }
    }))
    .await;
}
