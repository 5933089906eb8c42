//! The config store: the cluster's records, with preconditions and an ordered watch.

use std::time::Duration;

use boxed_async::boxed_async;
use bytes::Bytes;
use protocol::{Component, Effect, ErrorCode, Failure};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use crate::{Checkpoint, Comparison, History, report_damage};

#[cfg(test)]
mod tests;

/// The store's version: grows with every commit, and orders all changes.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Revision(pub u64);

/// A stored record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The key, without the cluster's prefix.
    pub key: String,
    /// The stored bytes.
    pub value: Bytes,
    /// The revision at which the record last changed.
    pub revision: Revision,
}

impl Entry {
    /// Parses the value as JSON, and [reports](report_damage) a failure. Do not use this to probe the type of a record.
    ///
    /// # Errors
    /// [`Error::Damaged`] with the key and the parser's message, which may quote the value.
    pub fn decode<'a, T: Deserialize<'a>>(&'a self) -> Result<T, Error> {
        serde_json::from_slice(&self.value).map_err(|error| {
            report_damage(&self.key, &error);
            let why = format!("record {}: {error}", self.key);
            Error::Damaged { why }
        })
    }
}

/// All records under a prefix at one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listing {
    /// The records, by key.
    pub entries: Vec<Entry>,
    /// The store revision at which the records were read.
    pub revision: Revision,
}

/// A condition on a key that a transaction requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Precondition {
    /// The record does not exist.
    Absent,
    /// The record exists, at any revision.
    Present,
    /// The record last changed at this revision.
    At(Revision),
    /// Fewer records than this have the key as their prefix. Only for a store that [checks counts](Store::checks_counts).
    FewerThan(usize),
    /// No existing record with the key as its prefix was written after this revision. The store visits them all, so use
    /// this only for a few records.
    NoneAfter(Revision),
}

/// A change a transaction makes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Write {
    /// Stores a value.
    Put(String, Bytes),
    /// Removes the record if it exists.
    Delete(String),
}

impl Write {
    /// The key that is written.
    pub fn key(&self) -> &str {
        match self {
            Self::Put(key, _) | Self::Delete(key) => key,
        }
    }
}

/// Writes that happen together, or not at all if a precondition does not hold.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Transaction {
    /// The conditions, by key.
    pub preconditions: Vec<(String, Precondition)>,
    /// The writes; each key at most once.
    pub writes: Vec<Write>,
}

/// One record's change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Stored or replaced.
    Put(Entry),
    /// Removed.
    Deleted(String),
}

impl Change {
    /// The key that changed.
    pub fn key(&self) -> &str {
        match self {
            Self::Put(entry) => &entry.key,
            Self::Deleted(key) => key,
        }
    }
}

/// An event of a watch. No change is lost or repeated, and revisions only increase, except at a `Reset`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchEvent {
    /// The changes of one commit under the prefix, in the order of the keys.
    Changes {
        /// The commit's revision.
        revision: Revision,
        /// The changes.
        changes: Vec<Change>,
    },
    /// All records under the prefix, which replace the known ones. Sent when the single changes are not available: the store
    /// compacted them, or has another [`History`].
    Reset(Listing),
}

/// A running watch, which stops when dropped.
pub type Watch = mpsc::Receiver<WatchEvent>;

/// How many events a watch buffers before its source waits.
pub const WATCH_BUFFER: usize = 256;

/// The default limit of etcd on the operations in a transaction. Batches for a [`Store`] use [`OPERATIONS_MAX`].
pub const ETCD_OPERATIONS_MAX: usize = 128;

/// The number of operations in a batch. They are nested in the etcd request, which lowers etcd's default limit to 125.
pub const OPERATIONS_MAX: usize = 120;

/// The number of writes, and separately of preconditions, that every store commits atomically. Beyond [`OPERATIONS_MAX`], a
/// conflict costs etcd further requests.
pub const LARGE_OPERATIONS_MAX: usize = 2_048;

/// The cluster's records. Every backend passes the same conformance suite.
#[boxed_async]
pub trait Store: Send + Sync + std::fmt::Debug + 'static {
    /// Reads the latest version of a record.
    ///
    /// # Errors
    /// Fails if the store does not respond in time.
    async fn get(&self, key: &str) -> Result<Option<Entry>, Error>;

    /// Reads all records under a prefix, at one revision.
    ///
    /// # Errors
    /// Fails if the store does not respond in time.
    async fn list(&self, prefix: &str) -> Result<Listing, Error>;

    /// Reads up to `max` records under a prefix in key order, starting after the key `after`. Use this when there are
    /// too many records for [`Store::list`]. Separate pages may reflect different revisions.
    ///
    /// # Errors
    /// Fails if the store does not respond in time.
    async fn list_page(
        &self,
        prefix: &str,
        after: Option<&str>,
        max: usize,
    ) -> Result<Vec<Entry>, Error>;

    /// Like [`Store::list_page`], with an exclusive upper bound. The bound matters because etcd visits every key in the
    /// range, however few it returns.
    ///
    /// # Errors
    /// Fails if the store does not respond in time.
    async fn list_range(
        &self,
        prefix: &str,
        (after, before): (Option<&str>, &str),
        max: usize,
    ) -> Result<Vec<Entry>, Error> {
        // The range is usually empty, and reading one record is enough to see that.
        let is_before = |entry: &Entry| entry.key.as_str() < before;
        if !self
            .list_page(prefix, after, 1)
            .await?
            .iter()
            .any(is_before)
        {
            return Ok(Vec::new());
        }
        let mut entries = self.list_page(prefix, after, max).await?;
        entries.retain(is_before);
        Ok(entries)
    }

    /// Reads the first page of each `(prefix, length)` in one request. Intended for at most [`OPERATIONS_MAX`] short
    /// pages of small records.
    ///
    /// # Errors
    /// Fails if the store does not respond in time.
    async fn list_first_pages(&self, pages: &[(String, usize)]) -> Result<Vec<Vec<Entry>>, Error> {
        let mut listed = Vec::with_capacity(pages.len());
        for (prefix, max) in pages {
            listed.push(self.list_page(prefix, None, *max).await?);
        }
        Ok(listed)
    }

    /// Counts the records under a non-empty prefix. The backends do this without reading the values.
    ///
    /// # Errors
    /// Fails if the store does not respond in time.
    async fn count(&self, prefix: &str) -> Result<usize, Error> {
        Ok(self.list(prefix).await?.entries.len())
    }

    /// Reads the current revision, for example to watch only later changes.
    ///
    /// # Errors
    /// Fails if the store does not respond in time.
    async fn revision(&self) -> Result<Revision, Error> {
        // No record has this prefix.
        Ok(self.list(".").await?.revision)
    }

    /// Whether a transaction may have [`Precondition::FewerThan`]. Otherwise a limit on a count needs a guard record.
    fn checks_counts(&self) -> bool {
        false
    }

    /// The maximum number of writes, and separately of preconditions, in a group commit.
    fn operations_max(&self) -> usize {
        OPERATIONS_MAX
    }

    /// Reads a record for a caller that has a fallback. Fails after `timeout` if the store responds to no requests at
    /// all, and immediately during a known outage. Keeps waiting if the store is merely slow.
    ///
    /// # Errors
    /// See [`Store::get`].
    async fn get_within(&self, key: &str, timeout: Duration) -> Result<Option<Entry>, Error> {
        let _ = timeout;
        self.get(key).await
    }

    /// Reads all records under a prefix, with the timeout behaviour of [`Store::get_within`].
    ///
    /// # Errors
    /// See [`Store::list`].
    async fn list_within(&self, prefix: &str, timeout: Duration) -> Result<Listing, Error> {
        let _ = timeout;
        self.list(prefix).await
    }

    /// Writes if every precondition holds, and returns the revision of the write.
    ///
    /// # Errors
    /// After [`Error::Precondition`] or [`Error::TooLarge`], nothing was written. [`Error::Unavailable`] means that the
    /// store did not respond in time; its `effect` says whether the write may have happened.
    async fn commit(&self, transaction: Transaction) -> Result<Revision, Error>;

    /// Watches the records under a prefix for changes after a revision. The watch survives outages, and only ends with its
    /// receiver or the store. To keep a copy of records, use a [`crate::Follower`].
    ///
    /// # Panics
    /// Outside of a tokio runtime, which its task runs on.
    fn watch(&self, prefix: &str, after: Revision) -> Watch;

    /// Time since the watch last heard from the store. Zero for an in-process store.
    fn staleness(&self) -> Duration;

    /// The clients of etcd, if that is the store.
    fn etcd(&self) -> Option<&crate::etcd::Members> {
        None
    }

    /// What this node knows of the store's history. The default is empty, which suits a store that is not persistent.
    fn history(&self) -> History {
        History::default()
    }

    /// Reads the current checkpoint for [`History`], and checks whether the store's history contains `known`.
    ///
    /// # Errors
    /// Fails if the store does not respond in time.
    async fn compare_history(&self, known: Option<Checkpoint>) -> Result<Comparison, Error> {
        let current = Checkpoint {
            revision: self.revision().await?,
            ..Checkpoint::default()
        };
        Ok(Comparison::new(known.as_ref(), current))
    }

    /// Commits, and returns false if a precondition does not hold.
    ///
    /// # Errors
    /// The other errors of [`Store::commit`].
    async fn try_commit(&self, transaction: Transaction) -> Result<bool, Error> {
        Ok(unless_conflict(self.commit(transaction).await)?.is_some())
    }

    /// Removes the records of distinct keys in order, [`OPERATIONS_MAX`] in each commit.
    ///
    /// # Errors
    /// As [`Store::commit`]. Earlier batches stay removed, whatever the error's effect.
    async fn delete_in_batches(&self, keys: Vec<String>) -> Result<(), Error> {
        for batch in keys.chunks(OPERATIONS_MAX) {
            let transaction = Transaction {
                preconditions: Vec::new(),
                writes: batch.iter().cloned().map(Write::Delete).collect(),
            };
            self.commit(transaction).await?;
        }
        Ok(())
    }

    /// Stores one record under a precondition.
    ///
    /// # Errors
    /// As [`Store::commit`].
    async fn put(
        &self,
        key: &str,
        value: Bytes,
        precondition: Option<Precondition>,
    ) -> Result<Revision, Error> {
        self.commit(Transaction {
            preconditions: precondition
                .map(|precondition| (key.to_owned(), precondition))
                .into_iter()
                .collect(),
            writes: vec![Write::Put(key.to_owned(), value)],
        })
        .await
    }

    /// Removes one record under a precondition.
    ///
    /// # Errors
    /// As [`Store::commit`].
    async fn delete(
        &self,
        key: &str,
        precondition: Option<Precondition>,
    ) -> Result<Revision, Error> {
        self.commit(Transaction {
            preconditions: precondition
                .map(|precondition| (key.to_owned(), precondition))
                .into_iter()
                .collect(),
            writes: vec![Write::Delete(key.to_owned())],
        })
        .await
    }
}

/// Turns the failed precondition of a write into `None`.
///
/// # Errors
/// Every other error of the write.
pub fn unless_conflict<T>(written: Result<T, Error>) -> Result<Option<T>, Error> {
    match written {
        Err(Error::Precondition { .. }) => Ok(None),
        written => written.map(Some),
    }
}

/// Why an operation on the store failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A precondition did not hold; nothing was written.
    #[error("the record {key} was changed, created or deleted by another write")]
    Precondition {
        /// The key whose precondition did not hold.
        key: String,
    },
    /// A write is larger than the store accepts; nothing was written.
    #[error(
        "the record {key} is too large for the config store: the write has {bytes} bytes ({why})"
    )]
    TooLarge {
        /// The key of the largest record that was to be written.
        key: String,
        /// The size of the whole write, in bytes.
        bytes: usize,
        /// The store's error.
        why: String,
    },
    /// The store did not respond in time, or rejected the request.
    #[error("the config store cannot be reached: {why}")]
    Unavailable {
        /// What was tried, and its result.
        why: String,
        /// [`Effect::Interrupted`] when a write may have happened.
        effect: Effect,
    },
    /// The data of the store cannot be read.
    #[error("the config store is damaged: {why}")]
    Damaged {
        /// The location and kind of the damage.
        why: String,
    },
}

impl Error {
    /// The error for a damaged record. It never quotes the value, unlike the error of [`Entry::decode`].
    pub fn damaged(key: &str) -> Self {
        let why = format!("record {key}");
        Self::Damaged { why }
    }

    /// The error's code.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Precondition { .. } => ErrorCode::Conflict,
            Self::TooLarge { .. } => ErrorCode::PayloadTooLarge,
            Self::Unavailable { .. } => ErrorCode::StoreUnavailable,
            Self::Damaged { .. } => ErrorCode::Internal,
        }
    }

    /// Whether the write may have happened.
    pub fn effect(&self) -> Effect {
        match self {
            Self::Unavailable { effect, .. } => *effect,
            Self::Precondition { .. } | Self::TooLarge { .. } | Self::Damaged { .. } => {
                Effect::Refused
            }
        }
    }
}

impl From<&Error> for Failure {
    fn from(error: &Error) -> Self {
        Self::new(
            error.code(),
            Component::Store,
            error.effect(),
            error.to_string(),
        )
    }
}
