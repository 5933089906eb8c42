//! A node's copy of the records of all job blobs, and the storage that they use.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use protocol::{ExecutionId, Space};
use store::{Change, Entry, WatchEvent};

use super::{BlobState, JobBlobRecord, PREFIX};

/// Follows the store, so it can lag behind.
#[derive(Debug, Default)]
pub(crate) struct Index {
    pub(crate) is_loaded: bool,
    /// The records by blob ID, which puts the oldest first.
    pub(crate) records: BTreeMap<ExecutionId, Arc<JobBlobRecord>>,
    pub(crate) spaces: HashMap<Space, BlobUsage>,
    pub(crate) total: BlobUsage,
}

/// The bytes of the blobs that are in use.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BlobUsage {
    /// Payloads, and all blobs that are still being written.
    pub payloads: u64,
    pub results: u64,
    pub notifications: u64,
}

impl Index {
    pub(crate) fn apply(&mut self, event: WatchEvent) {
        match event {
            WatchEvent::Reset(listing) => {
                *self = Self {
                    is_loaded: true,
                    ..Self::default()
                };
                for entry in &listing.entries {
                    self.insert(entry);
                }
            }
            WatchEvent::Changes { changes, .. } => {
                for change in &changes {
                    self.remove(change.key());
                    if let Change::Put(entry) = change {
                        self.insert(entry);
                    }
                }
            }
        }
    }

    fn insert(&mut self, entry: &Entry) {
        if let Ok(record) = JobBlobRecord::parse(entry) {
            self.count(&record, u64::saturating_add);
            self.records.insert(record.blob.id, Arc::new(record));
        }
    }

    fn remove(&mut self, key: &str) {
        let id = key.strip_prefix(PREFIX).and_then(|id| id.parse().ok());
        if let Some(record) = id.and_then(|id: ExecutionId| self.records.remove(&id)) {
            self.count(&record, u64::saturating_sub);
        }
    }

    /// Applies `change` to the counters that include this blob, with its size.
    fn count(&mut self, record: &JobBlobRecord, change: fn(u64, u64) -> u64) {
        let space = &record.blob.space;
        let of_space = self.spaces.entry(space.clone()).or_default();
        for usage in [&mut *of_space, &mut self.total] {
            let bytes = match record.state {
                BlobState::Uploading | BlobState::Payload(_) => &mut usage.payloads,
                BlobState::Result(_) => &mut usage.results,
                BlobState::Notification(_) => &mut usage.notifications,
                BlobState::Released | BlobState::Abandoned => continue,
            };
            *bytes = change(*bytes, record.blob.size);
        }
        if of_space.bytes() == 0 {
            self.spaces.remove(space);
        }
    }
}

impl BlobUsage {
    /// The sum of all kinds.
    pub fn bytes(self) -> u64 {
        self.payloads + self.results + self.notifications
    }
}
