//! The embedded store: a single node's records, in one file on its disk.
//!
//! Records are small, so all of them are also held in memory, and reads and watches never touch the disk. A commit is
//! synced before it is visible or acknowledged, and concurrent commits share a sync. While the disk is full or failing,
//! commits are rejected but reads still work. Commits succeed again as soon as disk space is available.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use parking_lot::Mutex;
use protocol::Effect;

use self::file::File;
use self::group::CommitQueue;
use super::records::LocalRecords;
use crate::{Entry, Error, History, Listing, Revision, Store, Transaction, Watch};

mod disk;
mod file;
mod group;

/// Large enough to amortize the sync, and small enough that a commit takes milliseconds.
const OPERATIONS_MAX: usize = 1_000;

/// A store in a file, for one node.
#[derive(Debug)]
pub struct EmbeddedStore {
    records: LocalRecords,
    file: Arc<Mutex<File>>,
    queue: Arc<CommitQueue>,
    history: History,
}

impl EmbeddedStore {
    /// Opens the store in the file at `path`. Creates the file and its directory if they are missing. Blocks on the disk.
    ///
    /// # Errors
    /// [`Error::Damaged`] when the file is corrupt; [`Error::Unavailable`] when another process has it open or the disk fails.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, Error> {
        let (file, records) = File::open(path.as_ref())?;
        Ok(Self {
            records: LocalRecords::new(records),
            file: Arc::new(Mutex::new(file)),
            queue: Arc::default(),
            history: History::default(),
        })
    }

    /// Writes a store file that contains these records at their revisions. Blocks on the disk.
    ///
    /// # Errors
    /// Fails on I/O errors.
    pub fn write_file(path: &Path, records: &Listing) -> std::io::Result<()> {
        file::replace(path, records)
    }

    /// Checks the file against the history saved by the node's previous run. Call this before the first commit.
    ///
    /// # Errors
    /// See [`History::verify`].
    pub async fn with_history(mut self, history: History) -> Result<Self, Error> {
        history.verify(&self).await?;
        self.history = history;
        Ok(self)
    }
}

#[boxed_async]
impl Store for EmbeddedStore {
    async fn get(&self, key: &str) -> Result<Option<Entry>, Error> {
        Ok(self.records.get(key))
    }

    async fn list(&self, prefix: &str) -> Result<Listing, Error> {
        Ok(self.records.list(prefix))
    }

    async fn list_page(
        &self,
        prefix: &str,
        after: Option<&str>,
        max: usize,
    ) -> Result<Vec<Entry>, Error> {
        Ok(self.records.list_page(prefix, after, max))
    }

    async fn count(&self, prefix: &str) -> Result<usize, Error> {
        Ok(self.records.count(prefix))
    }

    fn checks_counts(&self) -> bool {
        true
    }

    fn operations_max(&self) -> usize {
        OPERATIONS_MAX
    }

    async fn commit(&self, transaction: Transaction) -> Result<Revision, Error> {
        let (ticket, answer) = self.queue.add(transaction);
        let writer = self.records.writer();
        let file = Arc::clone(&self.file);
        let queue = Arc::clone(&self.queue);
        // One blocking task, which completes even when the caller is dropped, so that memory and disk never differ.
        let writing = self.records.tasks().spawn_blocking(move || {
            let mut file = file.lock();
            queue.write(ticket, &mut file, &writer);
        });
        let aborted = |error: &dyn std::fmt::Display| Error::Unavailable {
            why: format!("the write was aborted: {error}"),
            effect: Effect::Interrupted,
        };
        // Wait for the task too, because it holds the file until it finishes.
        writing.await.map_err(|error| aborted(&error))?;
        answer.await.unwrap_or_else(|error| Err(aborted(&error)))
    }

    fn watch(&self, prefix: &str, after: Revision) -> Watch {
        self.records.watch(prefix, after)
    }

    fn staleness(&self) -> Duration {
        Duration::ZERO
    }

    fn history(&self) -> History {
        self.history.clone()
    }
}

#[cfg(test)]
mod tests;
