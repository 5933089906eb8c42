//! Decides whether the store still has the history that this node knows, or was restored, wiped or replaced. See docs/adr/0004.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use support::clock::now_ms;
use support::failure_log::FailureLog;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::retry::STORE_TIMEOUT;
use crate::{Error, Revision, Store};

#[cfg(test)]
mod tests;

/// The file in the data directory that holds the last checkpoint.
const FILE: &str = "store.history";

/// Interval between comparisons with the store.
const INTERVAL: Duration = Duration::from_secs(2);

/// What a node knows of the history of its store; cheap to clone. The default is not kept across a restart.
#[derive(Debug, Clone, Default)]
pub struct History(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    file: Option<PathBuf>,
    /// Whether an earlier run of the node saved a checkpoint.
    has_saved_checkpoint: bool,
    /// Locked during a comparison.
    known: Mutex<KnownHistory>,
    /// How many comparisons have begun.
    comparisons: AtomicU64,
    epoch: watch::Sender<Epoch>,
}

#[derive(Debug, Default)]
struct KnownHistory {
    checkpoint: Option<Checkpoint>,
    /// The sequence number of the comparison that returned the checkpoint.
    comparison: u64,
}

/// A period in which the store's history was not replaced. Anything read in an earlier epoch may be invalid.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Epoch {
    number: u64,
    /// When this node last detected a replaced history, possibly in an earlier run, in milliseconds since 1970.
    pub began_at_ms: Option<u64>,
}

/// A point in the history of a store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Checkpoint {
    /// The id of the etcd cluster; 0 for a store within the process.
    pub(crate) store_id: u64,
    pub(crate) revision: Revision,
    /// The last commits up to the revision, newest first. Only etcd has them.
    pub(crate) commits: Vec<CommitMarker>,
}

/// The record that a commit left in etcd, whose random number no other history has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CommitMarker {
    pub(crate) key: String,
    pub(crate) number: String,
    pub(crate) created: i64,
    pub(crate) written: i64,
}

/// The result of [`Store::compare_history`].
#[derive(Debug)]
pub struct Comparison {
    /// The store's current checkpoint.
    pub(crate) current: Checkpoint,
    /// Why the store's history does not contain the known checkpoint; `None` if it does.
    pub(crate) difference: Option<String>,
}

/// The content of the file.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SavedHistory {
    checkpoint: Option<Checkpoint>,
    changed_at_ms: Option<u64>,
}

impl History {
    /// Loads the history saved by the node's previous run. [`History::run`] keeps the file up to date.
    pub async fn open(data_dir: &Path) -> Self {
        let file = data_dir.join(FILE);
        let saved = match read(&file).await {
            Ok(saved) => saved,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => SavedHistory::default(),
            Err(error) => {
                tracing::warn!(%error, file = FILE, "the known history of the config store cannot be read; assuming that it changed");
                SavedHistory {
                    checkpoint: None,
                    changed_at_ms: Some(now_ms()),
                }
            }
        };
        Self(Arc::new(Inner {
            file: Some(file),
            has_saved_checkpoint: saved.checkpoint.is_some(),
            known: Mutex::new(KnownHistory {
                checkpoint: saved.checkpoint,
                comparison: 0,
            }),
            comparisons: AtomicU64::new(0),
            epoch: watch::Sender::new(Epoch {
                number: 0,
                began_at_ms: saved.changed_at_ms,
            }),
        }))
    }

    /// The epoch as of the last comparison.
    pub fn epoch(&self) -> Epoch {
        *self.0.epoch.borrow()
    }

    /// Compares with the store now. Call this after finding a record absent, and before deleting anything for that
    /// reason.
    ///
    /// # Errors
    /// Fails if the store does not respond in time.
    pub async fn verify(&self, store: &dyn Store) -> Result<Epoch, Error> {
        let compare = |known| store.compare_history(known);
        self.verify_with(compare).await?;
        Ok(self.epoch())
    }

    /// Whether an earlier run of this node used this store, and the store has not been restored or wiped since.
    ///
    /// # Errors
    /// Fails if the store does not respond in time.
    pub async fn continues_earlier_run(&self, store: &dyn Store) -> Result<bool, Error> {
        Ok(self.0.has_saved_checkpoint && self.verify(store).await?.number == 0)
    }

    /// Accepts and saves the store's history as the known one. Call this after copying all records to a new store.
    ///
    /// # Errors
    /// Fails if the store does not respond in time.
    pub async fn adopt(&self, store: &dyn Store) -> Result<(), Error> {
        self.0.known.lock().await.checkpoint = None;
        self.verify(store).await?;
        let mut saved = SavedHistory::default();
        let mut failures = FailureLog::default();
        self.save(&mut saved, &mut failures).await;
        Ok(())
    }

    /// Compares with the store and saves the result periodically, and once more at `stop`.
    pub async fn run(self, store: Arc<dyn Store>, stop: CancellationToken) {
        let mut saved = SavedHistory::default();
        let mut failures = FailureLog::default();
        // Errors are ignored here, because the watches log an unresponsive store.
        let verify_and_pause = async {
            loop {
                let _ = self.verify(&*store).await;
                self.save(&mut saved, &mut failures).await;
                sleep(INTERVAL).await;
            }
        };
        stop.run_until_cancelled(verify_and_pause).await;
        let last = async {
            let _ = timeout(STORE_TIMEOUT, self.verify(&*store)).await;
            self.save(&mut saved, &mut failures).await;
        };
        let _ = timeout(INTERVAL, last).await;
    }

    /// Returns the store's revision. Concurrent callers share a comparison that begins after their calls.
    pub(crate) async fn verify_with<F>(
        &self,
        compare: impl FnOnce(Option<Checkpoint>) -> F,
    ) -> Result<Revision, Error>
    where
        F: Future<Output = Result<Comparison, Error>>,
    {
        let begun_before = self.0.comparisons.load(Ordering::SeqCst);
        let mut known = self.0.known.lock().await;
        if known.comparison > begun_before
            && let Some(checkpoint) = &known.checkpoint
        {
            return Ok(checkpoint.revision);
        }
        let comparison = self.0.comparisons.fetch_add(1, Ordering::SeqCst) + 1;
        let compared = compare(known.checkpoint.clone()).await?;
        if let Some(why) = &compared.difference {
            self.end_epoch(self.epoch(), why);
        }
        let revision = compared.current.revision;
        *known = KnownHistory {
            checkpoint: Some(compared.current),
            comparison,
        };
        Ok(revision)
    }

    /// Records that the store lacks what was read in this epoch, unless the epoch has ended already.
    pub(crate) fn end_epoch(&self, ended: Epoch, why: &str) {
        let is_new = self.0.epoch.send_if_modified(|epoch| {
            let is_current = *epoch == ended;
            if is_current {
                epoch.number += 1;
                epoch.began_at_ms = Some(now_ms());
            }
            is_current
        });
        if is_new {
            metrics::counter!("hearth_store_history_changes_total").increment(1);
            tracing::warn!(
                why,
                "the config store has another history: it was restored, wiped or replaced; this node serves what the store has now"
            );
        }
    }

    /// Resolves when this epoch has ended.
    pub async fn ended(&self, epoch: Epoch) {
        let mut current = self.0.epoch.subscribe();
        // Cannot fail, because `self` holds the sender.
        let _ = current.wait_for(|current| *current != epoch).await;
    }

    async fn save(&self, saved: &mut SavedHistory, failures: &mut FailureLog) {
        let Some(file) = self.0.file.clone() else {
            return;
        };
        let checkpoint = self.0.known.lock().await.checkpoint.clone();
        let current = SavedHistory {
            checkpoint,
            changed_at_ms: self.epoch().began_at_ms,
        };
        if current == *saved {
            return;
        }
        let value = serde_json::to_vec(&current).expect("numbers and texts have a JSON form");
        let written =
            tokio::task::spawn_blocking(move || support::files::replace(&file, &value)).await;
        match written.map_err(std::io::Error::other).flatten() {
            Ok(()) => *saved = current,
            Err(error) => {
                if failures.record(Instant::now()).is_some() {
                    tracing::warn!(%error, file = FILE, "writing the known history of the config store failed; a restore while this node is down could go unnoticed");
                }
            }
        }
    }
}

impl Comparison {
    /// Compares the identities of the stores and their revisions.
    pub(crate) fn new(known: Option<&Checkpoint>, current: Checkpoint) -> Self {
        let difference = known.and_then(|known| {
            if known.store_id != current.store_id {
                let before = known.store_id;
                let now = current.store_id;
                return Some(format!("its id is {now:x}, and was {before:x}"));
            }
            let before = known.revision.0;
            let now = current.revision.0;
            (now < before).then(|| format!("its revision is {now}, and was {before}"))
        });
        Self {
            current,
            difference,
        }
    }
}

async fn read(file: &Path) -> std::io::Result<SavedHistory> {
    Ok(serde_json::from_slice(&tokio::fs::read(file).await?)?)
}
