//! The in-memory state of this node's deliveries: their order, their leases, and the records that store them.
//!
//! This module reads no clock and does no I/O.

use std::collections::{HashMap, HashSet, VecDeque};
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::sync::Mutex;

use super::streams::BatchKey;
use crate::backend::clock::due_of;
use crate::backend::counters::{Change, Ledger};
use crate::backend::dead_usage::DeadUsage;
use crate::backend::lane::LaneKey;
use crate::backend::lease_table::{Entry, LeaseTable, Status};
use crate::backend::limits::room_of;
use crate::backend::record::{Put, Record};
use crate::backend::{Counters, Delivery, DeliveryId, Error, Lease, Limits, Stats};

/// The number of ended records that are remembered.
const ENDED_MAX: usize = 100_000;

/// A delivery and its record. The event stays in memory, bounded by the limit on waiting bytes.
#[derive(Debug, Clone)]
pub(super) struct BatchEntry {
    pub(super) batch: Arc<Batch>,
    pub(super) delivery: Arc<Delivery>,
}

/// Deliveries that are stored in one record.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) key: BatchKey,
    ids: Box<[DeliveryId]>,
    /// Increased by every change that has to be written to the record.
    version: AtomicU64,
    /// Set if a sweep did not find the record while peers may have considered this node dead.
    pub(super) may_be_taken_over: AtomicBool,
    /// Locked by the task that writes the record. It writes all changes so far, so that tasks that wait for the lock need not.
    pub(super) kept: Mutex<StoredRecord>,
}

/// The record as it was written last.
#[derive(Debug)]
pub(super) struct StoredRecord {
    pub(super) place: Place,
    pub(super) version: u64,
    /// The latest version that NATS may have stored, even if this node received no response.
    pub(super) sent_version: u64,
}

/// The place of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    /// Not written yet.
    Nowhere,
    /// Stored at this sequence, which every update must specify.
    At(u64),
    /// Deleted after all its deliveries finished.
    Ended,
    /// Taken over by another node, or deleted manually.
    Lost,
}

/// A delivery that has not ended.
#[derive(Debug)]
pub(super) struct RemainingDelivery {
    delivery: Delivery,
    attempts: u32,
    since: u64,
    due: u64,
}

/// All deliveries that a node holds.
#[derive(Debug)]
pub(super) struct HeldDeliveries {
    pub(super) lease_table: LeaseTable<BatchEntry>,
    pub(super) ledger: Ledger,
    pub(super) batches: HashMap<BatchKey, Arc<Batch>>,
    /// Deliveries whose dead letters are being written.
    dying: HashMap<DeliveryId, Entry<BatchEntry>>,
    /// Records that ended here.
    pub(super) ended: Ended,
    /// Dead letters of all nodes, as far as this one knows.
    pub(super) dead: usize,
    /// The dead letters as last counted by function, with this node's later changes.
    pub(super) dead_usage: DeadUsage,
    /// This node's completed and in-progress changes to `dead`.
    dead_version: (u64, usize),
    /// The statistics that the gauges show.
    pub(super) reported: Stats,
}

/// Recently deleted records with their last sequences. A killed NATS server can restore such records or their
/// predecessors, which must not be delivered again.
#[derive(Debug, Default)]
pub(super) struct Ended {
    places: HashMap<BatchKey, u64>,
    order: VecDeque<BatchKey>,
}

impl Ended {
    pub(super) fn note(&mut self, key: BatchKey, sequence: u64) {
        if self.places.insert(key, sequence).is_none() {
            self.order.push_back(key);
        }
        if self.order.len() > ENDED_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.places.remove(&oldest);
        }
    }

    /// Whether the record at this sequence was deleted here. A redrive creates a later record, which is not covered.
    pub(super) fn covers(&self, key: BatchKey, sequence: u64) -> bool {
        self.places.get(&key).is_some_and(|last| sequence <= *last)
    }
}

impl Batch {
    pub(super) fn new(
        key: BatchKey,
        ids: impl IntoIterator<Item = DeliveryId>,
        place: Place,
    ) -> Self {
        Self {
            key,
            ids: ids.into_iter().collect(),
            version: AtomicU64::new(0),
            may_be_taken_over: AtomicBool::new(false),
            kept: Mutex::new(StoredRecord {
                place,
                version: 0,
                sent_version: 0,
            }),
        }
    }

    /// Notes a change that has to be written to the record.
    pub(super) fn change(&self) {
        self.version.fetch_add(1, Ordering::AcqRel);
    }

    /// Whether a delivery belongs, or belonged, to this record.
    pub(super) fn has(&self, id: DeliveryId) -> bool {
        self.ids.contains(&id)
    }

    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// The ids of its deliveries, each followed by a comma.
    pub(super) fn names(&self) -> String {
        let mut names = String::with_capacity(self.ids.len() * 37);
        for id in &self.ids {
            let _ = write!(names, "{id},");
        }
        names
    }
}

impl HeldDeliveries {
    pub(super) fn new(limits: Limits, dead_usage: DeadUsage, changes: Counters, now: u64) -> Self {
        Self {
            lease_table: LeaseTable::new(limits, 0, now),
            ledger: Ledger::new(changes),
            batches: HashMap::new(),
            dying: HashMap::new(),
            ended: Ended::default(),
            dead: 0,
            dead_usage,
            dead_version: (0, 0),
            reported: Stats::default(),
        }
    }

    /// Reserves capacity for new deliveries. See [`LeaseTable::admit`].
    pub(super) fn admit(
        &mut self,
        deliveries: &[Delivery],
    ) -> Result<Vec<(LaneKey, usize)>, Error> {
        self.lease_table.admit(deliveries, Some(&self.dead_usage))
    }

    /// Replaces the count of dead letters with the stream's count, plus the ones that wait to be written.
    pub(super) fn set_dead_usage(&mut self, stored: DeadUsage) {
        self.dead_usage = stored;
        for entry in self.dying.values() {
            self.dead_usage.add(&entry.dead_charge(0));
        }
    }

    /// Whether a delivery waits, runs, or is about to be a dead letter.
    pub(super) fn holds(&self, id: DeliveryId) -> bool {
        self.lease_table.entries.contains_key(&id) || self.dying.contains_key(&id)
    }

    /// Queues new or redriven deliveries whose capacity is reserved. Returns `true` if some are duplicates, in which
    /// case the record must be rewritten without them.
    pub(super) fn insert(
        &mut self,
        batch: &Arc<Batch>,
        deliveries: Vec<Delivery>,
        lanes: Vec<(LaneKey, usize)>,
        since: impl Iterator<Item = u64>,
        (change, now): (Change, u64),
    ) -> bool {
        let mut has_duplicates = false;
        for ((delivery, (lane, room)), since) in deliveries.into_iter().zip(lanes).zip(since) {
            if self.holds(delivery.id) {
                self.lease_table.release_room(&lane, room);
                batch.change();
                has_duplicates = true;
                continue;
            }
            let due = due_of(&delivery);
            let (id, entry) = entry(batch, delivery, lane, (since, due, 0));
            self.lease_table.insert(id, entry, now);
            self.ledger.note(change, 1);
        }
        has_duplicates
    }

    /// Queues deliveries that were taken over, bypassing the limits. Returns the same as [`HeldDeliveries::insert`].
    pub(super) fn insert_read(
        &mut self,
        batch: &Arc<Batch>,
        put: &Put<'_>,
        is_suspect: bool,
        now: u64,
    ) -> bool {
        let mut has_duplicates = false;
        let deliveries = put.deliveries(|_| true);
        for (delivery, row) in deliveries.into_iter().zip(&put.deliveries) {
            if self.holds(delivery.id) {
                batch.change();
                has_duplicates = true;
                continue;
            }
            let lane = LaneKey::of(&delivery);
            let (id, entry) = entry(
                batch,
                delivery,
                lane,
                (row.since, row.due_here(), row.attempts),
            );
            self.lease_table.insert_over_limit(id, entry, now);
            if is_suspect {
                self.lease_table.mark_suspect(id);
            }
            self.ledger.note(Change::TakenOver, 1);
        }
        has_duplicates
    }

    /// Releases a lease and removes its delivery. Returns the batch, or `None` if the lease was lost.
    pub(super) fn end(&mut self, lease: &Lease, change: Change) -> Option<Arc<Batch>> {
        if !self.lease_table.end_lease(lease) {
            return None;
        }
        let entry = self.lease_table.remove(lease.id)?;
        self.ledger.note(change, 1);
        entry.kept.batch.change();
        Some(entry.kept.batch)
    }

    /// Counts the attempt of a lease. Returns its record, unless the lease was lost.
    pub(super) fn start(&mut self, lease: &Lease) -> Option<Arc<Batch>> {
        self.lease_table.start(lease)?;
        self.batch_of(lease)
    }

    /// Requeues a leased delivery for `due`, or at its previous position. Returns the batch, or `None` if the lease was
    /// lost.
    pub(super) fn again(
        &mut self,
        lease: &Lease,
        due: Option<u64>,
        now: u64,
    ) -> Option<Arc<Batch>> {
        let is_held = match due {
            Some(due) => self.lease_table.requeue(lease, due, now),
            None => self.lease_table.put_back(lease),
        };
        self.ledger.note(Change::Retried, usize::from(is_held));
        self.batch_of(lease).filter(|_| is_held)
    }

    fn batch_of(&self, lease: &Lease) -> Option<Arc<Batch>> {
        let entry = self.lease_table.entries.get(&lease.id)?;
        Some(Arc::clone(&entry.kept.batch))
    }

    /// Ends the lease of a delivery that becomes a dead letter. Returns the delivery, its record and its attempts, unless the lease was
    /// lost.
    pub(super) fn begin_dlq_entry(
        &mut self,
        lease: &Lease,
    ) -> Option<(Arc<Delivery>, Arc<Batch>, u32)> {
        if !self.lease_table.end_lease(lease) {
            return None;
        }
        let entry = self.lease_table.remove(lease.id)?;
        let BatchEntry { batch, delivery } = entry.kept.clone();
        let attempts = entry.attempts;
        self.begin_dead_change();
        self.dead_usage.add(&entry.dead_charge(0));
        self.dying.insert(lease.id, entry);
        Some((delivery, batch, attempts))
    }

    /// Notes that a dead letter is written, and whether this node wrote it; false when the delivery was lost meanwhile.
    pub(super) fn complete_dlq_entry(&mut self, id: DeliveryId, is_new: bool) -> bool {
        let Some(entry) = self.dying.remove(&id) else {
            return false;
        };
        self.ledger.note(Change::DeadLettered, 1);
        entry.kept.batch.change();
        self.end_dead_change(isize::from(is_new));
        true
    }

    /// Cancels a delivery that waits or is leased. Returns its record, if there is one.
    pub(super) fn cancel(&mut self, id: DeliveryId) -> Option<Arc<Batch>> {
        if !self.lease_table.withdraw(id) {
            return None;
        }
        let entry = self.lease_table.remove(id)?;
        self.ledger.note(Change::Cancelled, 1);
        entry.kept.batch.change();
        Some(entry.kept.batch)
    }

    /// Removes all deliveries of a record. Returns their number, and how many of them were leased or becoming dead letters.
    pub(super) fn forget(&mut self, batch: &Arc<Batch>) -> (usize, usize) {
        let mut removed = 0;
        let mut running = 0;
        for id in &batch.ids {
            let is_in_batch = |entry: &Entry<BatchEntry>| Arc::ptr_eq(&entry.kept.batch, batch);
            let entry = self.lease_table.entries.get(id);
            if let Some(entry) = entry.filter(|entry| is_in_batch(entry)) {
                running += usize::from(entry.status == Status::Leased);
                self.lease_table.withdraw(*id);
                self.lease_table.remove(*id);
                removed += 1;
            }
            if self.dying.get(id).is_some_and(is_in_batch) {
                self.dying.remove(id);
                self.end_dead_change(0);
                (removed, running) = (removed + 1, running + 1);
            }
        }
        let is_same = |other: &Arc<Batch>| Arc::ptr_eq(other, batch);
        if self.batches.get(&batch.key).is_some_and(is_same) {
            self.batches.remove(&batch.key);
        }
        (removed, running)
    }

    /// The number of deliveries that it holds, including those that are becoming dead letters.
    pub(super) fn len(&self) -> usize {
        self.lease_table.count() + self.dying.len()
    }

    /// The number of deliveries in each record.
    pub(super) fn by_batch(&self) -> HashMap<BatchKey, (Arc<Batch>, usize)> {
        let mut batches = HashMap::<BatchKey, (Arc<Batch>, usize)>::new();
        for entry in self.lease_table.entries.values().chain(self.dying.values()) {
            let batch = &entry.kept.batch;
            let counted = batches.entry(batch.key);
            counted.or_insert_with(|| (Arc::clone(batch), 0)).1 += 1;
        }
        batches
    }

    /// The unfinished deliveries of a record, with their current state.
    pub(super) fn remaining(&self, batch: &Arc<Batch>) -> Vec<RemainingDelivery> {
        let left = batch.ids.iter().filter_map(|id| {
            let dying = || self.dying.get(id);
            let entry = self.lease_table.entries.get(id).or_else(dying)?;
            if !Arc::ptr_eq(&entry.kept.batch, batch) {
                return None;
            }
            Some(RemainingDelivery {
                delivery: Delivery::clone(&entry.kept.delivery),
                attempts: entry.attempts,
                since: entry.since,
                due: entry.due,
            })
        });
        left.collect()
    }

    /// Like [`HeldDeliveries::remaining`], but returns `None` unless at least one delivery remains and all are waiting.
    pub(super) fn all_waiting(&self, batch: &Arc<Batch>) -> Option<Vec<RemainingDelivery>> {
        let left = self.remaining(batch);
        let waits = |left: &RemainingDelivery| {
            let entry = self.lease_table.entries.get(&left.delivery.id);
            entry.is_some_and(|entry| entry.status != Status::Leased)
        };
        (!left.is_empty() && left.iter().all(waits)).then_some(left)
    }

    /// Up to `max` records with a delivery that waits and is due, oldest first.
    pub(super) fn due_batches(&self, now: u64, max: usize) -> Vec<Arc<Batch>> {
        let entries = self.lease_table.entries.values();
        let mut due: Vec<_> = entries
            .filter(|entry| entry.status == Status::Waiting && entry.due <= now)
            .collect();
        due.sort_unstable_by_key(|entry| entry.since);
        let mut seen = HashSet::new();
        let batches = due.into_iter().map(|entry| &entry.kept.batch);
        batches
            .filter(|batch| seen.insert(batch.key))
            .take(max)
            .cloned()
            .collect()
    }

    /// Whether this node has capacity to take over deliveries.
    pub(super) fn has_room(&self) -> bool {
        let stats = self.lease_table.stats();
        let limits = &self.lease_table.limits;
        stats.waiting < limits.len_max && stats.waiting_bytes < limits.bytes_max
    }

    /// Notes that the number of dead letters is about to change.
    pub(super) fn begin_dead_change(&mut self) {
        self.dead_version.1 += 1;
    }

    /// Completes a change to the number of dead letters.
    pub(super) fn end_dead_change(&mut self, by: isize) {
        self.dead = self.dead.saturating_add_signed(by);
        self.dead_version.0 += 1;
        self.dead_version.1 -= 1;
    }

    /// The version to pass to [`HeldDeliveries::set_dead_count`] with a count that starts now; `None` while the number is changing.
    pub(super) fn dead_version(&self) -> Option<u64> {
        (self.dead_version.1 == 0).then_some(self.dead_version.0)
    }

    /// Sets the number of dead letters, unless it has changed since the count started.
    pub(super) fn set_dead_count(&mut self, dead: usize, version: u64) {
        if self.dead_version() == Some(version) {
            self.dead = dead;
        }
    }

    pub(super) fn stats(&self) -> Stats {
        let stats = self.lease_table.stats();
        Stats {
            leased: stats.leased + self.dying.len(),
            dead: self.dead,
            ..stats
        }
    }
}

/// The body of a record with these deliveries.
pub(super) fn record(left: &[RemainingDelivery]) -> Vec<u8> {
    let deliveries: Vec<_> = left.iter().map(|left| left.delivery.clone()).collect();
    let mut put = Put::accepted(&deliveries, 0);
    for (row, left) in put.deliveries.iter_mut().zip(left) {
        (row.attempts, row.since, row.due) = (left.attempts, left.since, left.due);
    }
    Record::Put(put).write()
}

fn entry(
    batch: &Arc<Batch>,
    delivery: Delivery,
    lane: LaneKey,
    (since, due, attempts): (u64, u64, u32),
) -> (DeliveryId, Entry<BatchEntry>) {
    let id = delivery.id;
    let entry = Entry {
        lane,
        room: room_of(delivery.stored_len()),
        kept: BatchEntry {
            batch: Arc::clone(batch),
            delivery: Arc::new(delivery),
        },
        attempts,
        status: Status::Waiting,
        since,
        due,
        cached: None,
    };
    (id, entry)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ended_record_covers_earlier_sequences() {
        let mut ended = Ended::default();
        let key = |is_one| BatchKey {
            id: DeliveryId::random(),
            is_one,
        };
        let one = key(true);
        let many = key(false);
        ended.note(one, 7);
        let check = |ended: &Ended, key, sequence, covers| {
            assert_eq!(ended.covers(key, sequence), covers, "{sequence}");
        };
        check(&ended, one, 6, true);
        check(&ended, one, 7, true);
        // A redrive creates a later record.
        check(&ended, one, 8, false);
        check(&ended, many, 7, false);
        ended.note(one, 9);
        check(&ended, one, 8, true);
        for _ in 0..ENDED_MAX {
            ended.note(key(true), 1);
        }
        check(&ended, one, 7, false);
        assert_eq!(ended.places.len(), ENDED_MAX);
        assert_eq!(ended.order.len(), ENDED_MAX);
    }
}
