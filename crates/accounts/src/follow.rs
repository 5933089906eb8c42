//! Keeps the replica in sync with the store. Falls back to the snapshot on disk if the store does not respond at
//! startup.

use std::path::PathBuf;
use std::time::Duration;

use store::{Follower, Listing, Revision, WatchEvent};
use support::clock::now_ms;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::Accounts;
use crate::disk;
use crate::replica::Kind;

/// How long to wait for the store at startup before reading the snapshot.
const STORE_TIMEOUT: Duration = Duration::from_millis(250);

/// How often the staleness metric is set.
const STALENESS_INTERVAL: Duration = Duration::from_millis(500);

/// The revision up to which the node has the records of each kind.
#[derive(Debug, Clone, Default)]
pub(crate) struct SyncProgress {
    revisions: [Revision; Kind::ALL.len()],
    /// The kinds that were listed from the store.
    listed: [bool; Kind::ALL.len()],
    /// Whether the records were read from the disk.
    is_from_disk: bool,
    /// How many listings were applied.
    pub(crate) listings: u64,
}

impl SyncProgress {
    /// The revision of a kind.
    pub(crate) fn of(&self, kind: Kind) -> Revision {
        self.revisions[kind as usize]
    }

    /// Whether the replica is loaded, from the store or the disk.
    pub(crate) fn is_loaded(&self) -> bool {
        self.is_from_disk || self.is_listed()
    }

    /// Whether all kinds were listed from the store.
    pub(crate) fn is_listed(&self) -> bool {
        self.listed.iter().all(|listed| *listed)
    }
}

/// Starts to follow the store. Returns when the replica is loaded, or when the store took too long and there is no snapshot on
/// disk.
pub(crate) async fn start(
    accounts: &Accounts,
    data_dir: PathBuf,
    tracker: &TaskTracker,
    stop: &CancellationToken,
) {
    for &kind in Kind::ALL {
        let follow = follow(accounts.clone(), kind);
        tracker.spawn(stop.clone().run_until_cancelled_owned(follow));
    }
    let export = export_staleness(accounts.clone());
    tracker.spawn(stop.clone().run_until_cancelled_owned(export));
    let mut progress = accounts.inner.sync_progress.subscribe();
    let listed = progress.wait_for(SyncProgress::is_listed);
    if tokio::time::timeout(STORE_TIMEOUT, listed).await.is_err() {
        let cluster_id = accounts.inner.cluster_id.to_string();
        if let Some(snapshot) = disk::read(data_dir.clone(), cluster_id).await {
            apply_snapshot(accounts, snapshot);
        }
    }
    let write = disk::write_snapshots(accounts.clone(), data_dir);
    tracker.spawn(stop.clone().run_until_cancelled_owned(write));
}

/// Exports [`Accounts::staleness`] as a metric.
async fn export_staleness(accounts: Accounts) {
    let staleness = metrics::gauge!("hearth_accounts_staleness_seconds");
    loop {
        staleness.set(accounts.staleness().as_secs_f64());
        tokio::time::sleep(STALENESS_INTERVAL).await;
    }
}

/// Loads the snapshot, unless the store has listed any kind already. Its records are newer, and a part of the snapshot without
/// the rest would validate no credential.
fn apply_snapshot(accounts: &Accounts, snapshot: disk::Snapshot) {
    accounts.inner.sync_progress.send_if_modified(|progress| {
        if progress.listed.iter().any(|listed| *listed) {
            return false;
        }
        tracing::warn!(
            age_seconds = now_ms().saturating_sub(snapshot.written_at_ms) / 1000,
            "store unreachable: starting with the accounts of the snapshot on disk"
        );
        accounts.update_replica(|replica| replica.on_snapshot(snapshot.known));
        progress.is_from_disk = true;
        true
    });
}

async fn follow(accounts: Accounts, kind: Kind) {
    let (listing, mut follower) = Follower::start(&accounts.inner.store, kind.prefix()).await;
    on_event(&accounts, kind, WatchEvent::Reset(listing));
    loop {
        for event in follower.next().await {
            on_event(&accounts, kind, event);
        }
    }
}

fn on_listing(accounts: &Accounts, kind: Kind, listing: &Listing) {
    // Hold the progress lock, so that a snapshot from disk never replaces records from the store.
    accounts.inner.sync_progress.send_modify(|progress| {
        accounts.update_replica(|replica| replica.on_listing(kind, listing));
        progress.revisions[kind as usize] = listing.revision;
        progress.listed[kind as usize] = true;
        progress.listings += 1;
    });
}

fn on_event(accounts: &Accounts, kind: Kind, event: WatchEvent) {
    match event {
        WatchEvent::Reset(listing) => on_listing(accounts, kind, &listing),
        WatchEvent::Changes { revision, changes } => {
            accounts.update_replica(|replica| {
                for change in &changes {
                    replica.on_change(kind, change);
                }
            });
            accounts
                .inner
                .sync_progress
                .send_modify(|progress| progress.revisions[kind as usize] = revision);
        }
    }
}
