//! One attempt to change the store: its preconditions and its writes.

use bytes::Bytes;
use protocol::Record;
use protocol::stored::keep_unknown;
use serde::Serialize;
use serde::de::DeserializeOwned;
use store::{Entry, Precondition, Transaction, Write};

use crate::Error;

/// One attempt to change the store.
#[derive(Debug, Default)]
pub struct Change {
    pub transaction: Transaction,
    /// The errors for keys whose precondition fails. When the precondition of any other key fails, the change is retried.
    pub refusals: Vec<(String, Error)>,
    /// Whether more records must be deleted afterwards, because they did not fit into this transaction.
    pub has_remaining_deletes: bool,
}

impl Change {
    /// Requires that a record exists. Otherwise the commit fails with `error`.
    pub(crate) fn require(&mut self, key: String, error: Error) {
        if self.refusals.iter().any(|(known, _)| *known == key) {
            return;
        }
        self.expect(key.clone(), Precondition::Present);
        self.refusals.push((key, error));
    }

    /// Requires that nobody has changed an entry since it was read.
    pub fn require_unchanged(&mut self, key: String, entry: Option<&Entry>) {
        self.expect(key, unchanged(entry));
    }

    pub(crate) fn expect(&mut self, key: String, precondition: Precondition) {
        self.transaction.preconditions.push((key, precondition));
    }

    pub fn put(&mut self, key: String, value: impl Into<Bytes>) {
        self.transaction.writes.push(Write::Put(key, value.into()));
    }

    /// Overwrites an entry with an encoded record, preserving any fields that this Hearth version does not know.
    pub(crate) fn rewrite<T: Serialize + DeserializeOwned>(
        &mut self,
        key: String,
        before: Option<&Entry>,
        value: impl Into<Vec<u8>>,
    ) {
        let stored = before.map_or(&[][..], |entry| &entry.value);
        self.put(key, keep_unknown::<T>(stored, value.into()));
    }

    /// Overwrites `before` with a record, provided that the entry has not changed since it was read.
    pub fn replace<R: Record>(&mut self, before: Option<&Entry>, record: &R) {
        self.require_unchanged(record.key(), before);
        self.rewrite::<R>(record.key(), before, protocol::stored::encode(record));
    }

    pub fn delete(&mut self, key: String) {
        self.transaction.writes.push(Write::Delete(key));
    }

    /// Bumps the revisions of guards, so that concurrent changes that read them are retried. Skips guards that are
    /// already written.
    pub fn touch(&mut self, guards: impl IntoIterator<Item = String>) {
        for guard in guards {
            if self
                .transaction
                .writes
                .iter()
                .all(|write| write.key() != guard)
            {
                self.put(guard, "{}");
            }
        }
    }
}

/// The precondition that an entry has not changed since it was read.
pub(crate) fn unchanged(entry: Option<&Entry>) -> Precondition {
    entry.map_or(Precondition::Absent, |entry| {
        Precondition::At(entry.revision)
    })
}
