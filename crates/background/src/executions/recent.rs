//! Caches the records that this node recently read or wrote. An update starts from the cached copy, and its
//! precondition detects whether the copy is stale.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use protocol::ExecutionId;

use super::{Record, VersionedRecord};

/// The records of one generation. Two generations are kept.
const GENERATION_LEN: usize = 5_000;

/// The copy of one record. It is locked during a change, so that this node's changes of a record do not conflict.
pub(super) type Slot = Arc<tokio::sync::Mutex<Option<VersionedRecord>>>;

/// The current generation of copies, and the previous one.
#[derive(Debug, Default)]
pub(super) struct RecentRecords(Mutex<[HashMap<ExecutionId, Slot>; 2]>);

impl RecentRecords {
    /// The slot of a record, which is empty if the record is not known.
    pub(super) fn slot(&self, id: ExecutionId) -> Slot {
        let mut generations = self.0.lock();
        let [current, previous] = &mut *generations;
        if let Some(slot) = current.get(&id) {
            return Arc::clone(slot);
        }
        let slot = previous.remove(&id).unwrap_or_default();
        if current.len() >= GENERATION_LEN {
            let oldest = std::mem::replace(previous, std::mem::take(current));
            // A slot that is in use stays, so that others still wait for its lock.
            let in_use = oldest.into_iter();
            previous.extend(in_use.filter(|(_, slot)| Arc::strong_count(slot) > 1));
        }
        current.insert(id, Arc::clone(&slot));
        slot
    }

    /// Inspects a cached record, after waiting for any update in progress.
    pub(super) async fn inspect<T>(
        &self,
        id: ExecutionId,
        look: impl FnOnce(&Record) -> T,
    ) -> Option<T> {
        let slot = self.slot(id);
        let known = slot.lock().await;
        known.as_ref().map(|known| look(&known.record))
    }

    /// Keeps a copy of a record that was just written.
    pub(super) async fn insert(&self, written: VersionedRecord) {
        let slot = self.slot(written.record.execution.id);
        *slot.lock().await = Some(written);
    }

    /// Caches and returns a record. A record that is not expected to change again is evicted instead.
    pub(super) fn keep(
        &self,
        slot: &mut Option<VersionedRecord>,
        current: VersionedRecord,
    ) -> Record {
        let Record {
            execution,
            has_pending_notifications,
            ..
        } = &current.record;
        if execution.status.is_end() && !has_pending_notifications {
            self.forget(execution.id);
            return current.record;
        }
        slot.insert(current).record.clone()
    }

    /// Drops the copy of a record that has changed.
    pub(super) fn forget(&self, id: ExecutionId) {
        for generation in &mut *self.0.lock() {
            generation.remove(&id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_in_use_outlasts_all_generations() {
        let new_id = || ExecutionId::at(std::time::SystemTime::now());
        let recent = RecentRecords::default();
        let id = new_id();
        let slot = recent.slot(id);
        for _ in 0..3 * GENERATION_LEN {
            recent.slot(new_id());
        }
        assert!(Arc::ptr_eq(&slot, &recent.slot(id)));
    }
}
