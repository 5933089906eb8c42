//! A local copy of the stored records of one kind.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use store::{Change, Entry, Listing, Revision, WatchEvent};

/// The records of one kind, by key. An unreadable record has no value, but is written to the snapshot on disk unchanged. Values
/// are cheap to clone.
#[derive(Debug)]
pub(super) struct Records<T> {
    pub(super) revision: Revision,
    is_listed: bool,
    read: fn(&Entry) -> Option<T>,
    records: BTreeMap<String, Record<T>>,
}

#[derive(Debug)]
struct Record<T> {
    entry: Arc<Entry>,
    value: Option<T>,
}

/// What the events of a watch have changed.
#[derive(Debug)]
pub(super) struct AppliedEvents<T> {
    pub(super) keys: BTreeSet<String>,
    /// The values that were replaced or deleted.
    pub(super) replaced: Vec<T>,
}

/// Type-erased access to [`Records`].
pub(crate) trait AnyRecords {
    /// The store revision up to which the records are complete.
    fn revision(&self) -> Revision;

    /// Whether the initial listing has arrived.
    fn is_listed(&self) -> bool;

    /// The raw entry for a key.
    fn entry(&self, key: &str) -> Option<&Arc<Entry>>;
}

impl<T> Records<T> {
    /// Starts without records; `read` parses a record, or logs why it cannot.
    pub(super) fn new(read: fn(&Entry) -> Option<T>) -> Self {
        Self {
            revision: Revision::default(),
            is_listed: false,
            read,
            records: BTreeMap::new(),
        }
    }

    /// Applies the events of a watch.
    pub(super) fn apply(&mut self, events: Vec<WatchEvent>) -> AppliedEvents<T> {
        let mut applied = AppliedEvents {
            keys: BTreeSet::new(),
            replaced: Vec::new(),
        };
        for event in events {
            let changes = match event {
                WatchEvent::Reset(listing) => {
                    (self.revision, self.is_listed) = (listing.revision, true);
                    if self.records.is_empty() {
                        applied.keys.append(&mut self.fill(listing));
                        continue;
                    }
                    self.changes_to(listing)
                }
                WatchEvent::Changes { revision, changes } => {
                    self.revision = self.revision.max(revision);
                    changes
                }
            };
            for change in changes {
                applied.keys.insert(change.key().to_owned());
                let replaced = match change {
                    Change::Put(entry) => {
                        let key = entry.key.clone();
                        let record = self.record(entry);
                        self.records.insert(key, record)
                    }
                    Change::Deleted(key) => self.records.remove(&key),
                };
                let replaced = replaced.and_then(|record| record.value);
                applied.replaced.extend(replaced);
            }
        }
        applied
    }

    /// Loads the initial listing and returns its keys. Building the trees in bulk is faster than inserting each key.
    fn fill(&mut self, listing: Listing) -> BTreeSet<String> {
        let keyed = |entry: Entry| (entry.key.clone(), self.record(entry));
        self.records = listing.entries.into_iter().map(keyed).collect();
        self.records.keys().cloned().collect()
    }

    /// Computes the changes that turn the current records into `listing`.
    fn changes_to(&self, listing: Listing) -> Vec<Change> {
        let listed: BTreeSet<&String> = listing.entries.iter().map(|entry| &entry.key).collect();
        let gone = self.records.keys().filter(|key| !listed.contains(*key));
        let mut changes: Vec<Change> = gone.cloned().map(Change::Deleted).collect();
        let is_new = |entry: &Entry| self.entry(&entry.key).is_none_or(|known| **known != *entry);
        changes.extend(listing.entries.into_iter().filter(is_new).map(Change::Put));
        changes
    }

    /// The value of a key.
    pub(super) fn get(&self, key: &str) -> Option<&T> {
        self.records.get(key)?.value.as_ref()
    }

    /// The values under a prefix, by key.
    pub(super) fn under(&self, prefix: &str) -> impl Iterator<Item = &T> {
        self.records
            .range(prefix.to_owned()..)
            .take_while(move |(key, _)| key.starts_with(prefix))
            .filter_map(|(_, record)| record.value.as_ref())
    }

    fn record(&self, entry: Entry) -> Record<T> {
        Record {
            value: (self.read)(&entry),
            entry: Arc::new(entry),
        }
    }
}

impl<T> AnyRecords for Records<T> {
    fn revision(&self) -> Revision {
        self.revision
    }

    fn is_listed(&self) -> bool {
        self.is_listed
    }

    fn entry(&self, key: &str) -> Option<&Arc<Entry>> {
        self.records.get(key).map(|record| &record.entry)
    }
}
