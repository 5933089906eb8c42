//! Builds the index from the records of the journal.

use std::collections::HashSet;

use super::index::{Entry, Index, JournalLocation, ReasonLocation, Status};
use super::record::{Death, Put, Record, Row};
use super::segment::{Place, RECORD_HEAD_BYTES};
use crate::backend::DeliveryId;
use crate::backend::lane::{LaneKey, LaneKind};
use crate::backend::limits::room_of;

/// An index that is built from records, oldest first.
///
/// A record may repeat deliveries of an earlier one with their later state, as open deliveries are moved to the end of the journal.
#[derive(Debug)]
pub(super) struct Replay {
    pub(super) index: Index,
    /// Interned lane keys, so that a function's deliveries share the same strings.
    lanes: HashSet<LaneKey>,
}

impl Replay {
    pub(super) fn new(index: Index) -> Self {
        Self {
            index,
            lanes: HashSet::new(),
        }
    }

    /// Applies a record, or returns what is wrong with it.
    pub(super) fn add(&mut self, place: Place, record: Record<'_>) -> Result<(), &'static str> {
        match record {
            Record::Put(put) => return self.put(place, &put),
            Record::Leased(leased) => {
                for (id, attempts) in leased {
                    self.change(id.0, |entry| entry.attempts = attempts);
                }
            }
            Record::Again(id, due) => self.change(id.0, |entry| entry.due = due),
            Record::Ended(id) => {
                self.index.remove(id.0);
            }
            Record::Died(id, death) => self.add_dlq_entry(id.0, place, &death),
            Record::Redriven(id, since) => {
                self.index.unmark_dead(id.0);
                self.index.reset_attempts(id.0, since);
            }
            Record::Released(_) | Record::Mark => {}
        }
        Ok(())
    }

    fn put(&mut self, place: Place, put: &Put<'_>) -> Result<(), &'static str> {
        let share = share(place, put.deliveries.len());
        for row in &put.deliveries {
            let event = put.event(row);
            let event = event.ok_or("a delivery has no event")?;
            let lane = self.lane(row);
            let id = row.id.0;
            self.index.remove(id);
            let entry = Entry {
                lane,
                kept: JournalLocation { place, share },
                room: room_of(event.len()),
                attempts: row.attempts,
                status: Status::Waiting,
                since: row.since,
                due: row.due,
                cached: None,
            };
            self.index.add(id, entry);
            if let Some(death) = &row.death {
                self.add_dlq_entry(id, place, death);
            }
        }
        Ok(())
    }

    fn add_dlq_entry(&mut self, id: DeliveryId, place: Place, death: &Death) {
        self.index.unmark_dead(id);
        self.index.add_dead(id, death, ReasonLocation::Disk(place));
    }

    fn change(&mut self, id: DeliveryId, change: impl FnOnce(&mut Entry)) {
        if let Some(entry) = self.index.lease_table.entries.get_mut(&id) {
            change(entry);
        }
    }

    fn lane(&mut self, row: &Row) -> LaneKey {
        let (ordinal, priority) = row.ordinal_and_priority();
        let key = LaneKey {
            space: row.space.clone(),
            function_id: row.function_id.clone(),
            kind: row.origin().map_or(LaneKind::Calls, |origin| {
                LaneKind::of(&origin, ordinal, priority)
            }),
        };
        match self.lanes.get(&key) {
            Some(lane) => lane.clone(),
            None => {
                self.lanes.insert(key.clone());
                key
            }
        }
    }
}

/// The share of each delivery in the bytes of its record.
pub(super) fn share(place: Place, deliveries: usize) -> u32 {
    let deliveries = u32::try_from(deliveries).unwrap_or(u32::MAX).max(1);
    (place.bytes - RECORD_HEAD_BYTES)
        .div_ceil(deliveries)
        .max(1)
}
