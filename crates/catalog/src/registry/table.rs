//! The records of one kind by space and id, for lookups without a lock.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use config::Revision;
use config::store::Entry;
use foldhash::HashMap;
use protocol::{Record, Space};

use super::records::Records;
use super::replica::{gauge, spaces_of};
use crate::{Index, Versioned};

/// A kind of record that each node has in a [`Table`].
pub trait Indexed: Record {
    /// The gauge of how many there are in each space.
    const GAUGE: &'static str;

    /// The table's entry of a record; cheap to clone.
    type Entry: Clone + Debug + Send + Sync;

    /// Builds the entry of a record; `None`, with a line in the log, when it cannot be used.
    fn index(stored: Versioned<Self>) -> Option<Self::Entry>;

    /// The record of an entry.
    fn stored(entry: &Self::Entry) -> Versioned<Self>;

    /// A second id of an entry that is unique over all spaces, if the kind has one.
    fn global_id(_entry: &Self::Entry) -> Option<&str> {
        None
    }
}

/// The records of a space.
type OfSpace<R> = BTreeMap<<R as Record>::Id, <R as Indexed>::Entry>;

/// The records of one kind that this node knows, as of a revision of the store.
#[derive(Debug, Clone)]
pub struct Table<R: Indexed> {
    pub(super) revision: Revision,
    spaces: HashMap<Space, Arc<OfSpace<R>>>,
    by_global_id: HashMap<Arc<str>, R::Entry>,
}

impl<R: Indexed> Default for Table<R> {
    fn default() -> Self {
        Self {
            revision: Revision::default(),
            spaces: HashMap::default(),
            by_global_id: HashMap::default(),
        }
    }
}

impl<R: Indexed> Table<R> {
    /// Finds a record.
    pub fn get(&self, space: &str, id: &str) -> Option<&R::Entry> {
        self.spaces.get(space)?.get(id)
    }

    /// Finds a record by its [`Indexed::global_id`].
    pub fn by_global_id(&self, id: &str) -> Option<&R::Entry> {
        self.by_global_id.get(id)
    }

    /// The records of a space, by id.
    pub fn of_space(&self, space: &str) -> impl Iterator<Item = &R::Entry> {
        let records = self.spaces.get(space).into_iter();
        records.flat_map(|records| records.values())
    }

    /// All records of all spaces.
    pub fn iter(&self) -> impl Iterator<Item = &R::Entry> {
        self.spaces.values().flat_map(|records| records.values())
    }

    /// Whether a space has records.
    pub fn has_space(&self, space: &Space) -> bool {
        self.spaces.contains_key(space)
    }

    /// The spaces that have records.
    pub fn spaces(&self) -> impl Iterator<Item = &Space> {
        self.spaces.keys()
    }

    /// Adds a record, or replaces it.
    #[cfg(any(test, feature = "test-util"))]
    pub fn insert(&mut self, entry: R::Entry) {
        let record = R::stored(&entry).record;
        self.index_globally(&entry);
        let space = self.spaces.entry(record.space().clone()).or_default();
        Arc::make_mut(space).insert(record.id(), entry);
    }

    /// Replaces the records of a space.
    pub(super) fn set_space(&mut self, space: Space, entries: impl Iterator<Item = R::Entry>) {
        let entries = entries.map(|entry| (R::stored(&entry).record.id(), entry));
        let entries: BTreeMap<R::Id, R::Entry> = entries.collect();
        gauge(R::GAUGE, &space, entries.len());
        let previous = self.spaces.get(&space).into_iter();
        for id in previous
            .flat_map(|records| records.values())
            .filter_map(R::global_id)
        {
            self.by_global_id.remove(id);
        }
        for entry in entries.values() {
            self.index_globally(entry);
        }
        match entries.is_empty() {
            true => self.spaces.remove(&space),
            false => self.spaces.insert(space, Arc::new(entries)),
        };
    }

    fn index_globally(&mut self, entry: &R::Entry) {
        if let Some(id) = R::global_id(entry) {
            self.by_global_id.insert(id.into(), entry.clone());
        }
    }

    /// Replaces the records of each space that has a changed one.
    pub(super) fn update(&mut self, records: &Records<R::Entry>, changed: &BTreeSet<String>) {
        for space in spaces_of(R::PREFIX, changed) {
            let prefix = R::prefix_of(space.as_str());
            self.set_space(space, records.under(&prefix).cloned());
        }
        self.revision = records.revision;
    }
}

impl<R: Indexed> Index<R> for Table<R> {
    fn revision(&self) -> Revision {
        self.revision
    }

    fn find(&self, space: &str, id: &str) -> Option<Versioned<R>> {
        self.get(space, id).map(R::stored)
    }

    fn in_space(&self, space: &str) -> Vec<Versioned<R>> {
        self.of_space(space).map(R::stored).collect()
    }
}

/// Reads an entry of the store for a table.
pub(super) fn read<R: Indexed>(entry: &Entry) -> Option<R::Entry> {
    R::index(Versioned::read(entry)?)
}
