//! The records of one kind by space and id, for lookups without a lock.

use std::borrow::Borrow;
use std::fmt::Debug;
use std::sync::Arc;

use protocol::{Record, Space};
use store::{Entry, Revision};

use super::records::{AppliedEvents, Records};
use super::replica::{gauge, spaces_of};
use super::space_map::{References, SpaceMap};
use crate::persistent_map::PersistentMap;
use crate::{Index, Versioned};

/// A kind of record that every node keeps in a [`Table`].
pub trait Indexed: Record {
    /// The name of the gauge that counts these records per space.
    const GAUGE: &'static str;

    /// The table's entry of a record; cheap to clone.
    type Entry: Clone + Debug + Send + Sync;

    /// Builds the table entry for a record. Logs and returns `None` if the record is unusable.
    fn index(stored: Versioned<Self>) -> Option<Self::Entry>;

    /// The record of an entry.
    fn stored(entry: &Self::Entry) -> Versioned<Self>;

    /// A second id of an entry that is unique over all spaces, if the kind has one.
    fn global_id(_entry: &Self::Entry) -> Option<&str> {
        None
    }

    /// The IDs that this record refers to, all of one kind. [`Table::naming`] looks them up in reverse.
    fn references(&self) -> Vec<&str> {
        Vec::new()
    }
}

/// The records of one kind that this node knows, as of a revision of the store. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Table<R: Indexed> {
    revision: Revision,
    entries: SpaceMap<R::Entry>,
    by_global_id: PersistentMap<Arc<str>, R::Entry>,
    references: References,
}

impl<R: Indexed> Default for Table<R> {
    fn default() -> Self {
        Self {
            revision: Revision::default(),
            entries: SpaceMap::default(),
            by_global_id: PersistentMap::default(),
            references: References::default(),
        }
    }
}

impl<R: Indexed> Table<R> {
    /// Finds a record.
    pub fn get(&self, space: &str, id: &str) -> Option<&R::Entry> {
        self.entries.get(space, id)
    }

    /// Finds a record by its [`Indexed::global_id`].
    pub fn by_global_id(&self, id: &str) -> Option<&R::Entry> {
        self.by_global_id.get(id)
    }

    /// The records of a space, by id.
    pub fn of_space(&self, space: &str) -> impl Iterator<Item = &R::Entry> {
        self.entries.sorted(space).into_iter()
    }

    /// The records of a space that have `target` among their [`Indexed::references`], by id.
    pub fn naming(&self, space: &str, target: &str) -> Vec<&R::Entry> {
        let ids = self.references.to(space, target).into_iter();
        ids.filter_map(|id| self.get(space, id)).collect()
    }

    /// All records of all spaces, in no order.
    pub fn iter(&self) -> impl Iterator<Item = &R::Entry> {
        self.entries.values()
    }

    /// Whether a space has records.
    pub fn has_space(&self, space: &Space) -> bool {
        self.entries.len_of(space.as_str()) > 0
    }

    /// The spaces that have records.
    pub fn spaces(&self) -> impl Iterator<Item = &Space> {
        self.entries.spaces()
    }

    /// Lists the records that were added, replaced or removed since `earlier`, without visiting the others. If the
    /// registry was rebuilt in between, every record counts as changed.
    pub fn changes_since<'a>(&'a self, earlier: &'a Self) -> Vec<(&'a Space, &'a str)> {
        self.entries.changes_since(&earlier.entries)
    }

    /// Adds a record, or replaces it.
    pub fn insert(&mut self, entry: R::Entry) {
        let record = R::stored(&entry).record;
        self.remove(&record);
        let space = record.space();
        let id = record.id();
        let id: &str = id.borrow();
        if let Some(global_id) = R::global_id(&entry) {
            self.by_global_id.insert(global_id.into(), entry.clone());
        }
        for target in record.references() {
            self.references.add(space, target, id);
        }
        self.entries.insert(space, id, entry);
    }

    /// Removes the record that has the space and the id of this one.
    fn remove(&mut self, record: &R) {
        let space = record.space();
        let id = record.id();
        let id: &str = id.borrow();
        let Some(entry) = self.entries.remove(space, id) else {
            return;
        };
        if let Some(global_id) = R::global_id(&entry) {
            self.by_global_id.remove(global_id);
        }
        let removed = R::stored(&entry).record;
        for target in removed.references() {
            self.references.remove(space, target, id);
        }
    }

    /// Replaces the changed records, passing each new entry through `complete`.
    pub(super) fn update(
        &mut self,
        records: &Records<R::Entry>,
        applied: &AppliedEvents<R::Entry>,
        complete: impl Fn(&R::Entry) -> R::Entry,
    ) {
        // Removals come first, as a global id may have passed from one record to another.
        for replaced in &applied.replaced {
            self.remove(&R::stored(replaced).record);
        }
        for entry in applied.keys.iter().filter_map(|key| records.get(key)) {
            self.insert(complete(entry));
        }
        for space in spaces_of(R::PREFIX, &applied.keys) {
            gauge(R::GAUGE, &space, self.entries.len_of(space.as_str()));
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
