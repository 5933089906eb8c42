//! One node's copy of the targets, the silences and the tracker. It is kept on disk, for a start without the store or any peer.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use protocol::alert::AlertTarget;
use protocol::silence::Silence;
use protocol::stored::encode;
use serde::{Deserialize, Serialize};
use store::{Change, Entry, Follower, Store, WatchEvent};
use support::failure_log::FailureLog;
use tokio::sync::Notify;

use crate::tracker::{Attempt, Tracker};

const FILE: &str = "alerts.snapshot";
/// The common start of [`AlertTarget::PREFIX`] and [`Silence::PREFIX`], so that one watch follows both.
const WATCHED_PREFIX: &str = "alert";

/// What this node knows about alerts.
#[derive(Debug)]
pub(crate) struct Replica {
    path: PathBuf,
    state: Mutex<Snapshot>,
    targets_changed: Notify,
    state_changed: Notify,
}

/// The content of the file.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Snapshot {
    targets: Vec<AlertTarget>,
    silences: Vec<Silence>,
    tracker: Tracker,
}

impl Replica {
    /// Reads the copy on disk. If it is missing or damaged, the replica is empty.
    pub(crate) fn open(data_dir: &Path) -> Self {
        let path = data_dir.join(FILE);
        let snapshot = std::fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        let snapshot = snapshot.unwrap_or_else(|error| {
            if error.kind() != ErrorKind::NotFound {
                tracing::warn!(%error, file = FILE, "alert state not read; alerts may be repeated");
            }
            Snapshot::default()
        });
        Self {
            path,
            state: Mutex::new(snapshot),
            targets_changed: Notify::new(),
            state_changed: Notify::new(),
        }
    }

    pub(crate) fn targets(&self) -> Vec<AlertTarget> {
        self.state.lock().targets.clone()
    }

    pub(crate) async fn wait_for_targets(&self) {
        while self.targets().is_empty() {
            self.targets_changed.notified().await;
        }
    }

    pub(crate) fn tracker(&self) -> Tracker {
        self.state.lock().tracker.clone()
    }

    pub(crate) fn active_silences(&self, now_ms: u64) -> Vec<Silence> {
        let mut silences = self.state.lock().silences.clone();
        silences.retain(|silence| silence.is_active(now_ms));
        silences
    }

    pub(crate) fn read<T>(&self, read: impl FnOnce(&Tracker) -> T) -> T {
        read(&self.state.lock().tracker)
    }

    pub(crate) fn last_attempt(&self, target: &AlertTarget) -> Option<Attempt> {
        self.state.lock().tracker.last_attempt(target).cloned()
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut Tracker)) {
        let Snapshot {
            targets, tracker, ..
        } = &mut *self.state.lock();
        change(tracker);
        tracker.prune(targets);
        self.state_changed.notify_one();
    }

    /// Keeps the targets and silences current until the future is dropped.
    pub(crate) async fn follow_store(&self, store: &Arc<dyn Store>) {
        let (listing, mut follower) = Follower::start(store, WATCHED_PREFIX).await;
        let mut entries = BTreeMap::<String, Entry>::new();
        let mut events = vec![WatchEvent::Reset(listing)];
        loop {
            for event in events {
                apply(&mut entries, event);
            }
            let below = |prefix: &'static str| {
                entries
                    .values()
                    .filter(move |entry| entry.key.starts_with(prefix))
            };
            let targets = below(AlertTarget::PREFIX).flat_map(Entry::decode).collect();
            let silences = below(Silence::PREFIX).flat_map(Entry::decode).collect();
            self.set_records(targets, silences);
            events = follower.next().await;
        }
    }

    /// Keeps the file current until the future is dropped.
    pub(crate) async fn save_changes(&self) {
        let mut saved = self.state.lock().fingerprint();
        let mut failures = FailureLog::default();
        loop {
            self.state_changed.notified().await;
            if self.state.lock().fingerprint() == saved {
                continue;
            }
            let snapshot = self.state.lock().clone();
            let fingerprint = snapshot.fingerprint();
            let result = snapshot.write(self.path.clone()).await;
            if result.is_ok() {
                saved = fingerprint;
            }
            if let Some((error, _)) = failures.observe(result) {
                tracing::warn!(%error, "alert state not saved; a restart may repeat alerts");
            }
        }
    }

    fn set_records(&self, targets: Vec<AlertTarget>, silences: Vec<Silence>) {
        let mut state = self.state.lock();
        if targets.is_empty() {
            state.tracker = Tracker::default();
        }
        state.targets = targets;
        state.silences = silences;
        self.targets_changed.notify_one();
        self.state_changed.notify_one();
    }
}

impl Snapshot {
    /// Replaces the file, or removes it if there are no targets.
    async fn write(self, path: PathBuf) -> io::Result<()> {
        let write = move || {
            if !self.targets.is_empty() {
                support::files::replace(&path, encode(&self))
            } else if path.exists() {
                std::fs::remove_file(path)
            } else {
                Ok(())
            }
        };
        tokio::task::spawn_blocking(write).await?
    }

    /// Changes whenever the snapshot is worth writing again.
    fn fingerprint(&self) -> (Vec<AlertTarget>, Vec<Silence>, u64) {
        (
            self.targets.clone(),
            self.silences.clone(),
            self.tracker.fingerprint(),
        )
    }
}

fn apply(entries: &mut BTreeMap<String, Entry>, event: WatchEvent) {
    let changes = match event {
        WatchEvent::Changes { changes, .. } => changes,
        WatchEvent::Reset(listing) => {
            entries.clear();
            listing.entries.into_iter().map(Change::Put).collect()
        }
    };
    for change in changes {
        match change {
            Change::Put(entry) => entries.insert(entry.key.clone(), entry),
            Change::Deleted(key) => entries.remove(&key),
        };
    }
}
