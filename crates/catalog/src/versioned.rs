//! A record with the store revision of its last change.

use std::borrow::Borrow;
use std::sync::Arc;

use protocol::Record;
use store::{Entry, Error as StoreError, Listing, Revision};

/// A record with its store revision.
#[derive(Debug, PartialEq, Eq)]
pub struct Versioned<R> {
    /// The record.
    pub record: Arc<R>,
    /// The revision of its last change; the `ETag` of the record.
    pub revision: Revision,
}

/// A record that was stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WrittenRecord<R> {
    /// The record.
    pub stored: Versioned<R>,
    /// Whether the record was created rather than replaced.
    pub is_new: bool,
}

impl<R> Clone for Versioned<R> {
    fn clone(&self) -> Self {
        Self {
            record: Arc::clone(&self.record),
            revision: self.revision,
        }
    }
}

impl<R: Record> Versioned<R> {
    /// Creates a record that was stored at a revision.
    pub fn new(record: R, revision: Revision) -> Self {
        Self {
            record: Arc::new(record),
            revision,
        }
    }

    /// Parses a store entry. Reports it and returns `None` if it is unreadable or stored under the wrong key.
    pub fn read(entry: &Entry) -> Option<Self> {
        let record: R = entry.decode().ok()?;
        if !record.has_derived_id() || record.key() != entry.key {
            store::report_damage(&entry.key, "it has the wrong key");
            return None;
        }
        Some(Self::new(record, entry.revision))
    }

    /// Parses the entries of a list for display, and skips the damaged ones.
    pub(crate) fn read_intact(listing: &Listing) -> Vec<Self> {
        listing.entries.iter().filter_map(Self::read).collect()
    }

    /// Reads an entry of the store that must be a record.
    ///
    /// # Errors
    /// [`StoreError::Damaged`] when it is not a valid record.
    pub fn expect(entry: &Entry) -> Result<Self, StoreError> {
        Self::read(entry).ok_or_else(|| StoreError::damaged(&entry.key))
    }

    /// Whether the record has this ID.
    pub(crate) fn is(&self, id: &str) -> bool {
        let record_id = self.record.id();
        let record_id: &str = record_id.borrow();
        record_id == id
    }
}
