//! The records of one kind as the store last had them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use config::Revision;
use config::store::{Change, Entry, Listing, WatchEvent};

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

/// The records of any kind.
pub(crate) trait AnyRecords {
    /// The revision of the store as of which they are complete.
    fn revision(&self) -> Revision;

    /// Whether they were listed at least once.
    fn is_listed(&self) -> bool;

    /// All records as the store has them.
    fn entries(&self) -> Vec<Arc<Entry>>;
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

    /// Replaces all records: those that are not in the listing are gone. Returns the keys that changed.
    fn on_listing(&mut self, listing: Listing) -> BTreeSet<String> {
        let mut before = std::mem::take(&mut self.records);
        let mut changed = BTreeSet::new();
        for entry in listing.entries {
            let key = entry.key.clone();
            let record = match before.remove(&key) {
                Some(record) if *record.entry == entry => record,
                _ => {
                    changed.insert(key.clone());
                    self.record(entry)
                }
            };
            self.records.insert(key, record);
        }
        changed.extend(before.into_keys());
        self.revision = listing.revision;
        self.is_listed = true;
        changed
    }

    /// Applies the events of a watch. Returns the keys that changed.
    pub(super) fn apply(&mut self, events: Vec<WatchEvent>) -> BTreeSet<String> {
        let changed = events.into_iter().flat_map(|event| self.on_event(event));
        changed.collect()
    }

    fn on_event(&mut self, event: WatchEvent) -> BTreeSet<String> {
        let (revision, changes) = match event {
            WatchEvent::Reset(listing) => return self.on_listing(listing),
            WatchEvent::Changes { revision, changes } => (revision, changes),
        };
        let changed = changes.iter().map(|change| change.key().to_owned());
        let changed = changed.collect();
        for change in changes {
            match change {
                Change::Put(entry) => {
                    let key = entry.key.clone();
                    let record = self.record(entry);
                    self.records.insert(key, record);
                }
                Change::Deleted(key) => {
                    self.records.remove(&key);
                }
            }
        }
        self.revision = self.revision.max(revision);
        changed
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

    fn entries(&self) -> Vec<Arc<Entry>> {
        let records = self.records.values();
        records.map(|record| Arc::clone(&record.entry)).collect()
    }
}
