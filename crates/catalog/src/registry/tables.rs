//! One table for each kind of record that is only looked up by space and ID.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use protocol::Space;
use store::WatchEvent;

use super::records::{AnyRecords, Records};
use super::table::{Indexed, Table, read};
use crate::kinds::table_kinds;

/// The tables, by the prefix of their records' keys.
#[derive(Debug, Clone)]
pub struct Tables(BTreeMap<&'static str, Arc<dyn AnyTable>>);

/// A table of any kind.
trait AnyTable: Any + Debug + Send + Sync {
    fn spaces(&self) -> Vec<&Space>;
}

impl<R: Indexed> AnyTable for Table<R> {
    fn spaces(&self) -> Vec<&Space> {
        Self::spaces(self).collect()
    }
}

impl Default for Tables {
    fn default() -> Self {
        let mut tables = Self(BTreeMap::new());
        for mut kind in table_kinds() {
            kind.apply(Vec::new(), &mut tables);
        }
        tables
    }
}

impl Tables {
    /// The table of a kind.
    ///
    /// # Panics
    /// When the kind is missing in [`table_kinds`].
    pub(super) fn get<R: Indexed>(&self) -> &Table<R> {
        self.find()
            .expect("kinds.rs lists each kind that has a table")
    }

    fn find<R: Indexed>(&self) -> Option<&Table<R>> {
        let table: &dyn Any = &**self.0.get(R::PREFIX)?;
        table.downcast_ref()
    }

    /// The spaces that have a record in any table.
    pub(super) fn spaces(&self) -> impl Iterator<Item = &Space> {
        self.0.values().flat_map(|table| table.spaces())
    }

    pub(super) fn set<R: Indexed>(&mut self, table: Table<R>) {
        self.0.insert(R::PREFIX, Arc::new(table));
    }
}

/// The records of a kind that has a table.
pub(crate) trait TableKind: Debug + Send {
    /// The prefix of the records' keys.
    fn prefix(&self) -> &'static str;

    fn records(&self) -> &dyn AnyRecords;

    /// Applies the events of a watch to the records and to their table. Returns the keys that changed.
    fn apply(&mut self, events: Vec<WatchEvent>, tables: &mut Tables) -> BTreeSet<String>;
}

#[derive(Debug)]
struct TableRecords<R: Indexed>(Records<R::Entry>);

/// A kind of record that has a table.
pub(crate) fn table_of<R: Indexed>() -> Box<dyn TableKind> {
    Box::new(TableRecords::<R>(Records::new(read::<R>)))
}

impl<R: Indexed> TableKind for TableRecords<R> {
    fn prefix(&self) -> &'static str {
        R::PREFIX
    }

    fn records(&self) -> &dyn AnyRecords {
        &self.0
    }

    fn apply(&mut self, events: Vec<WatchEvent>, tables: &mut Tables) -> BTreeSet<String> {
        let applied = self.0.apply(events);
        let mut table = tables.find::<R>().cloned().unwrap_or_default();
        table.update(&self.0, &applied, Clone::clone);
        tables.set(table);
        applied.keys
    }
}
