//! An LRU cache of executions, so that checkpoints need no reads. The store rejects changes based on a stale entry.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use protocol::{ExecutionId, Space};
use store::Revision;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::State;

/// The memory of an execution without its events.
const SLOT_BYTES: u64 = 4096;

/// The memory of an event and its share of an operation, besides what it counts towards `workflows.history_max`.
const EVENT_BYTES: usize = 256;

#[derive(Debug)]
pub(super) struct Cache {
    bytes_max: u64,
    table: Mutex<Table>,
}

/// An execution's cache entry. Its lock serializes this node's changes to the execution.
#[derive(Debug, Default)]
pub(super) struct Slot {
    pub(super) loaded: tokio::sync::Mutex<Option<Loaded>>,
    /// Notified when this node commits the execution's completion.
    pub(super) ended: Notify,
}

/// An execution as of a revision of its head.
#[derive(Debug)]
pub(super) struct Loaded {
    pub(super) state: State,
    pub(super) revision: Revision,
    /// When this node committed that revision; `None` after a read or a failed commit.
    pub(super) committed_at: Option<Instant>,
}

impl Loaded {
    pub(super) fn read(state: State, revision: Revision) -> Self {
        Self {
            state,
            revision,
            committed_at: None,
        }
    }

    pub(super) fn is_committed_within(&self, age: Duration) -> bool {
        self.committed_at.is_some_and(|at| at.elapsed() < age)
    }
}

#[derive(Debug, Default)]
struct Table {
    entries: HashMap<(Space, ExecutionId), Entry>,
    bytes: u64,
    /// What was left after the last eviction, because it was in use or recent.
    kept_bytes: u64,
    uses: u64,
}

#[derive(Debug)]
struct Entry {
    slot: Arc<Slot>,
    bytes: u64,
    last_use: u64,
}

impl Cache {
    pub(super) fn new(bytes_max: u64) -> Self {
        let table = Mutex::default();
        Self { bytes_max, table }
    }

    /// The slot of an execution. It stays in the cache while it is held.
    pub(super) fn slot(&self, space: &Space, id: ExecutionId) -> Arc<Slot> {
        let table = &mut *self.table.lock();
        if table.bytes > self.bytes_max.max(table.kept_bytes + self.bytes_max / 2) {
            table.evict(self.bytes_max / 2);
        }
        table.uses += 1;
        let entry = table.entries.entry((space.clone(), id)).or_insert_with(|| {
            table.bytes += SLOT_BYTES;
            Entry {
                slot: Arc::default(),
                bytes: SLOT_BYTES,
                last_use: 0,
            }
        });
        entry.last_use = table.uses;
        Arc::clone(&entry.slot)
    }

    /// Puts an execution back into its locked slot.
    pub(super) fn keep(&self, cached: &mut Option<Loaded>, loaded: Loaded) {
        let State {
            head,
            events,
            bytes,
            ..
        } = &cached.insert(loaded).state;
        let bytes = SLOT_BYTES + (bytes + events.len() * EVENT_BYTES) as u64;
        let table = &mut *self.table.lock();
        if let Some(entry) = table.entries.get_mut(&(head.space.clone(), head.id)) {
            table.bytes = table.bytes + bytes - std::mem::replace(&mut entry.bytes, bytes);
        }
    }
}

impl Table {
    /// Keeps the slots that are held, and the most recent others within `bytes_max`.
    fn evict(&mut self, bytes_max: u64) {
        let mut entries: Vec<_> = std::mem::take(&mut self.entries).into_iter().collect();
        entries.sort_unstable_by_key(|(_, entry)| std::cmp::Reverse(entry.last_use));
        self.bytes = 0;
        for (key, entry) in entries {
            if self.bytes + entry.bytes <= bytes_max || Arc::strong_count(&entry.slot) > 1 {
                self.bytes += entry.bytes;
                self.entries.insert(key, entry);
            }
        }
        self.kept_bytes = self.bytes;
    }
}
