//! The in-memory index of the journal: waiting and leased deliveries, their locations on disk, and dead letters.
//!
//! The index reads no clock. Callers pass all times as microseconds since the Unix epoch.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use super::Options;
use super::clock::{due_of, retention_lag};
use super::segment::Place;
use crate::backend::counters::{Change, Ledger};
use crate::backend::dead_usage::DeadUsage;
use crate::backend::lane::LaneKey;
use crate::backend::lease_table::{self, LeaseTable};
use crate::backend::limits::room_of;
use crate::backend::{Counters, Delivery, DeliveryId, Error, Lease, Stats};

mod dead;

pub(super) use crate::backend::lease_table::{Status, micros};
pub(super) use dead::{Dead, ReasonLocation};

/// Where a delivery is in the journal.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct JournalLocation {
    pub(super) place: Place,
    /// The bytes of the record that are attributed to this delivery.
    pub(super) share: u32,
}

pub(super) type Entry = lease_table::Entry<JournalLocation>;
pub(super) type LeasedEntry = lease_table::LeasedEntry<JournalLocation>;

/// All unfinished deliveries and dead letters.
#[derive(Debug)]
pub(super) struct Index {
    pub(super) lease_table: LeaseTable<JournalLocation>,
    pub(super) ledger: Ledger,
    /// The retention period of dead letters, in microseconds.
    dead_age_max: u64,
    pub(super) dead: BTreeMap<u64, Dead>,
    /// Deliveries that were redriven. A redrive is a separate journal record, so their own records may not say so.
    pub(super) redriven: HashSet<DeliveryId>,
    /// Live bytes by segment.
    pub(super) needed: BTreeMap<u32, u64>,
    pub(super) dead_usage: DeadUsage,
    /// Bytes of records that are not on disk yet.
    pub(super) arriving_bytes: u64,
    /// The statistics that the gauges show.
    pub(super) reported: Stats,
}

/// Creates the entry for a new delivery. The location is filled in once the record is written.
pub(super) fn accepted(lane: LaneKey, delivery: Delivery, since: u64) -> (DeliveryId, Entry) {
    let entry = Entry {
        lane,
        kept: JournalLocation::default(),
        room: room_of(delivery.stored_len()),
        attempts: 0,
        status: Status::Waiting,
        since,
        due: due_of(&delivery),
        cached: None,
    };
    let id = delivery.id;
    let cached = Some(Arc::new(delivery));
    (id, Entry { cached, ..entry })
}

impl Index {
    /// Creates an empty index, whose lease epochs exceed those of any earlier index.
    pub(super) fn new(options: &Options, now: u64) -> Self {
        let limits = options.limits;
        Self {
            ledger: Ledger::default(),
            lease_table: LeaseTable::new(limits, options.cache_bytes, now),
            dead_age_max: micros(options.dead_age_max),
            dead: BTreeMap::new(),
            redriven: HashSet::new(),
            needed: BTreeMap::new(),
            dead_usage: DeadUsage::new(limits, options.dead_len_max, options.dead_bytes_max),
            arriving_bytes: 0,
            reported: Stats::default(),
        }
    }

    /// Queues all deliveries that a replay found, oldest first.
    pub(super) fn begin(&mut self, changes: Counters, now: u64) {
        self.lease_table
            .begin(now, |entry| (entry.since, entry.kept.place));
        self.ledger = Ledger::new(changes);
        self.ledger
            .note(Change::Found, self.lease_table.stats().waiting);
    }

    /// Reserves capacity for new deliveries. See [`LeaseTable::admit`].
    pub(super) fn admit(
        &mut self,
        deliveries: &[Delivery],
    ) -> Result<Vec<(LaneKey, usize)>, Error> {
        self.lease_table.admit(deliveries, Some(&self.dead_usage))
    }

    /// Queues a delivery whose capacity is already reserved.
    pub(super) fn insert(&mut self, id: DeliveryId, entry: Entry, now: u64) {
        self.need(entry.kept);
        self.lease_table.insert(id, entry, now);
    }

    /// Adds a delivery without queueing it.
    pub(super) fn add(&mut self, id: DeliveryId, entry: Entry) {
        self.need(entry.kept);
        self.lease_table.entries.insert(id, entry);
    }

    pub(super) fn entry(&self, id: DeliveryId) -> Option<&Entry> {
        self.lease_table.entries.get(&id)
    }

    /// Releases a lease and removes its delivery. Returns `false` if the lease was lost.
    pub(super) fn end(&mut self, lease: &Lease) -> bool {
        self.lease_table.end_lease(lease) && self.remove(lease.id).is_some()
    }

    /// Cancels a delivery that waits or is leased; false when there is none.
    pub(super) fn cancel(&mut self, id: DeliveryId) -> bool {
        self.lease_table.withdraw(id) && self.remove(id).is_some()
    }

    /// Removes a delivery that is neither queued nor leased.
    pub(super) fn remove(&mut self, id: DeliveryId) -> Option<Entry> {
        let entry = self.lease_table.remove(id)?;
        self.redriven.remove(&id);
        release(&mut self.needed, entry.kept);
        if let Status::Dead(position) = entry.status {
            self.forget_dead(position);
        }
        Some(entry)
    }

    /// Updates the location of a delivery after compaction.
    pub(super) fn relocate(&mut self, id: DeliveryId, kept: JournalLocation) {
        let Some(entry) = self.lease_table.entries.get_mut(&id) else {
            return;
        };
        release(&mut self.needed, std::mem::replace(&mut entry.kept, kept));
        self.need(kept);
    }

    /// The next time at which a delivery becomes due, or a lease or dead letter may expire.
    pub(super) fn next_due(&self) -> Option<u64> {
        let oldest = self.dead.first_key_value();
        let too_old = oldest.map(|(_, dead)| {
            dead.at
                .saturating_add(self.dead_age_max + retention_lag() + 1)
        });
        self.lease_table.next_due().into_iter().chain(too_old).min()
    }

    pub(super) fn stats(&self) -> Stats {
        Stats {
            dead: self.dead.len(),
            ..self.lease_table.stats()
        }
    }

    fn need(&mut self, kept: JournalLocation) {
        *self.needed.entry(kept.place.segment).or_default() += u64::from(kept.share);
    }
}

fn release(needed: &mut BTreeMap<u32, u64>, kept: JournalLocation) {
    let segment = kept.place.segment;
    if let Some(left) = needed.get_mut(&segment) {
        *left = left.saturating_sub(u64::from(kept.share));
        if *left == 0 {
            needed.remove(&segment);
        }
    }
}
