//! The in-memory state of this node's deliveries: their order, their leases, and unwritten changes.
//!
//! This module reads no clock and does no I/O. It returns the etcd operations for the caller to write.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use super::keys::{Keys, SessionId};
use super::transaction::Op;
use crate::backend::clock::due_of;
use crate::backend::dead_usage::DeadCharge;
use crate::backend::lane::LaneKey;
use crate::backend::lease_table::{Entry, LeaseTable, Status};
use crate::backend::limits::room_of;
use crate::backend::record::{Death, Put};
use crate::backend::{Delivery, DeliveryId, Lease, Limits};
use bytes::Bytes;
use protocol::Failure;

mod change;
#[cfg(test)]
mod tests;

use change::{BatchKeys, Change, DlqRecord};
pub(super) use change::{Progress, TransactionRoom, UnwrittenChanges, remaining_rows};

/// A delivery and its index in a batch. The event stays in memory, bounded by the limit on waiting bytes.
#[derive(Debug, Clone)]
pub(super) struct BatchEntry {
    pub(super) batch: u64,
    pub(super) place: u32,
    pub(super) delivery: Arc<Delivery>,
}

/// Deliveries that are stored under one key.
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) number: u64,
    pub(super) entries: Vec<(DeliveryId, Entry<BatchEntry>)>,
    /// Whether the batch was taken over from a crashed node.
    is_suspect: bool,
}

/// A delivery that is being handed over, with the rest of its batch.
#[derive(Debug)]
pub(super) struct HandoverEntry {
    pub(super) id: DeliveryId,
    pub(super) entry: Entry<BatchEntry>,
}

/// The deliveries that a node holds under one session.
#[derive(Debug)]
pub(super) struct HeldDeliveries {
    pub(super) lease_table: LeaseTable<BatchEntry>,
    batches: HashMap<u64, OpenBatch>,
    /// The batches with unwritten changes, oldest first.
    unwritten: VecDeque<u64>,
    next_batch: u64,
    /// The numbers of the unwritten changes that callers wait for.
    awaited: BTreeSet<u64>,
    next_awaited: u64,
    last_position: u64,
    /// The number of dead letters that are not written yet.
    dying: usize,
    /// The deliveries that are being handed over.
    in_handover: HashSet<DeliveryId>,
}

/// A batch with unfinished deliveries.
#[derive(Debug)]
struct OpenBatch {
    left: usize,
    unwritten: Vec<(u32, Change)>,
}

impl Batch {
    /// Creates a batch of new deliveries, whose capacity is reserved in `lanes`.
    pub(super) fn accepted(
        number: u64,
        deliveries: Vec<Delivery>,
        lanes: Vec<(LaneKey, usize)>,
        since: impl Iterator<Item = u64>,
    ) -> Self {
        let all = (0..).zip(deliveries.into_iter().zip(lanes)).zip(since);
        let entries = all.map(|((place, (delivery, (lane, _))), since)| {
            let due = due_of(&delivery);
            entry(number, place, delivery, lane, (since, due, 0))
        });
        Self {
            number,
            entries: entries.collect(),
            is_suspect: false,
        }
    }

    /// Deliveries that another node held; `is_suspect` if that node died.
    pub(super) fn read(number: u64, put: &Put<'_>, is_suspect: bool) -> Self {
        let all = (0..).zip(put.deliveries(|_| true).into_iter().zip(&put.deliveries));
        let entries = all.map(|(place, (delivery, row))| {
            let lane = LaneKey::of(&delivery);
            entry(
                number,
                place,
                delivery,
                lane,
                (row.since, row.due_here(), row.attempts),
            )
        });
        Self {
            number,
            entries: entries.collect(),
            is_suspect,
        }
    }
}

fn entry(
    batch: u64,
    place: u32,
    delivery: Delivery,
    lane: LaneKey,
    (since, due, attempts): (u64, u64, u32),
) -> (DeliveryId, Entry<BatchEntry>) {
    let id = delivery.id;
    let entry = Entry {
        lane,
        room: room_of(delivery.stored_len()),
        kept: BatchEntry {
            batch,
            place,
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

impl HeldDeliveries {
    pub(super) fn new(limits: Limits, now: u64) -> Self {
        Self {
            lease_table: LeaseTable::new(limits, 0, now),
            batches: HashMap::new(),
            unwritten: VecDeque::new(),
            next_batch: 0,
            awaited: BTreeSet::new(),
            next_awaited: 0,
            last_position: 0,
            dying: 0,
            in_handover: HashSet::new(),
        }
    }

    /// The number of the next batch.
    pub(super) fn number(&mut self) -> u64 {
        self.next_batch += 1;
        self.next_batch
    }

    /// Queues a batch, and returns the number of new deliveries. Without `has_room`, the limits are bypassed.
    pub(super) fn insert(&mut self, batch: Batch, has_room: bool, now: u64) -> usize {
        let mut new = 0;
        let open = OpenBatch {
            left: batch.entries.len(),
            unwritten: Vec::new(),
        };
        self.batches.insert(batch.number, open);
        for (id, entry) in batch.entries {
            if self.lease_table.entries.contains_key(&id) {
                // A caller retried an `enqueue` whose result was unknown, here or on another node.
                if has_room {
                    self.lease_table
                        .release_room(&entry.lane, entry.room as usize);
                }
                self.close(&entry.kept, Change::Ended { awaited: None });
                continue;
            }
            new += 1;
            if has_room {
                self.lease_table.insert(id, entry, now);
            } else {
                self.lease_table.insert_over_limit(id, entry, now);
            }
            if batch.is_suspect {
                self.lease_table.mark_suspect(id);
            }
        }
        new
    }

    /// The number of deliveries that it holds, including those that are being handed over.
    pub(super) fn len(&self) -> usize {
        self.lease_table.count() + self.in_handover.len()
    }

    /// The number of deliveries in each batch, without those that are being handed over.
    pub(super) fn by_batch(&self) -> HashMap<u64, usize> {
        let mut batches = HashMap::new();
        for entry in self.lease_table.entries.values() {
            *batches.entry(entry.kept.batch).or_default() += 1;
        }
        batches
    }

    /// Releases a lease and removes its delivery. Returns `false` if the lease was lost.
    pub(super) fn end(&mut self, lease: &Lease) -> bool {
        self.lease_table.end_lease(lease) && self.forget(lease.id, None).is_some()
    }

    /// Ends a lease and queues the delivery again for `due`; false when the lease was lost.
    pub(super) fn again(&mut self, lease: &Lease, due: u64, now: u64) -> bool {
        let is_held = self.lease_table.requeue(lease, due, now);
        if is_held {
            self.note_progress(lease.id, None);
        }
        is_held
    }

    /// Returns a leased delivery to its position in its lane, or returns `false` if the lease was lost. This writes to
    /// etcd only to undo a counted attempt.
    pub(super) fn put_back(&mut self, lease: &Lease, was_started: bool) -> bool {
        let is_held = self.lease_table.put_back(lease);
        if is_held && was_started {
            self.note_progress(lease.id, None);
        }
        is_held
    }

    /// Schedules a write of the attempt count, and returns the change number to wait for.
    pub(super) fn store_start(&mut self, id: DeliveryId) -> u64 {
        let awaited = self.await_next();
        self.note_progress(id, Some(awaited));
        awaited
    }

    /// Ends a lease and makes the delivery a dead letter; `None` when the lease was lost.
    pub(super) fn move_to_dlq(
        &mut self,
        lease: &Lease,
        now: u64,
        reason: Failure,
        answer: Bytes,
    ) -> Option<DeadCharge> {
        if !self.lease_table.end_lease(lease) {
            return None;
        }
        let entry = self.lease_table.remove(lease.id)?;
        let charge = entry.dead_charge(reason.message.len() + answer.len());
        self.last_position = now.max(self.last_position + 1);
        let death = Death {
            position: self.last_position,
            at: now,
            reason,
            answer,
        };
        let letter = DlqRecord::write(&entry, death);
        let awaited = self.await_next();
        self.dying += 1;
        self.close(&entry.kept, Change::Died { letter, awaited });
        Some(charge)
    }

    /// Cancels a delivery that waits or is leased. Returns the number of the change to wait for; `None` when there is no such delivery.
    pub(super) fn cancel(&mut self, id: DeliveryId) -> Option<u64> {
        if !self.lease_table.withdraw(id) {
            return None;
        }
        let awaited = self.await_next();
        self.forget(id, Some(awaited)).map(|()| awaited)
    }

    /// Whether a delivery is being handed over.
    pub(super) fn is_in_handover(&self, id: DeliveryId) -> bool {
        self.in_handover.contains(&id)
    }

    /// Withdraws up to `max` batches, oldest first, whose deliveries are all waiting, at least one of them since
    /// `waits_since`. Pass each entry to [`HeldDeliveries::cancel_handover`] or [`HeldDeliveries::complete_handover`]
    /// afterwards.
    pub(super) fn begin_handover(
        &mut self,
        waits_since: u64,
        max: usize,
    ) -> Vec<Vec<HandoverEntry>> {
        let entries = self.lease_table.entries.iter();
        let mut waiting: Vec<_> = entries
            .filter(|(_, entry)| entry.status == Status::Waiting)
            .map(|(id, entry)| {
                (
                    entry.kept.batch,
                    entry.kept.place,
                    entry.since.max(entry.due),
                    *id,
                )
            })
            .collect();
        waiting.sort_unstable();
        let batches = waiting.chunk_by(|a, b| a.0 == b.0).filter(|batch| {
            let is_whole = |open: &OpenBatch| open.left == batch.len() && open.unwritten.is_empty();
            batch.iter().any(|(_, _, since, _)| *since <= waits_since)
                && self.batches.get(&batch[0].0).is_some_and(is_whole)
        });
        let batches: Vec<_> = batches.take(max).collect();
        let mut take_out = |id| {
            self.lease_table.withdraw(id);
            let entry = self.lease_table.remove(id)?;
            self.in_handover.insert(id);
            Some(HandoverEntry { id, entry })
        };
        let batches = batches.into_iter();
        batches
            .map(|batch| batch.iter().filter_map(|(.., id)| take_out(*id)).collect())
            .collect()
    }

    /// Queues a delivery again whose handover failed.
    pub(super) fn cancel_handover(&mut self, handover: HandoverEntry) {
        self.in_handover.remove(&handover.id);
        // Pass 0 as the current time. The next lease checks whether the delivery is due.
        self.lease_table
            .insert_over_limit(handover.id, handover.entry, 0);
    }

    /// Removes a delivery that was handed over.
    pub(super) fn complete_handover(&mut self, handover: &HandoverEntry) {
        self.in_handover.remove(&handover.id);
        self.batches.remove(&handover.entry.kept.batch);
    }

    /// Requeues all leased deliveries after their attempts have stopped.
    pub(super) fn end_leases(&mut self, now: u64) {
        for lease in self.lease_table.leases() {
            self.again(&lease, now, now);
        }
    }

    /// The number of the next change. All changes so far have smaller ones.
    pub(super) fn next_change_number(&self) -> u64 {
        self.next_awaited
    }

    /// Whether every awaited change before `number` has been written.
    pub(super) fn is_written_before(&self, number: u64) -> bool {
        self.awaited.first().is_none_or(|first| *first >= number)
    }

    /// Whether the change with this number is written, or was replaced by a later change of its delivery.
    pub(super) fn is_written(&self, number: u64) -> bool {
        !self.awaited.contains(&number)
    }

    /// The number of dead letters that are not written yet.
    pub(super) fn dying(&self) -> usize {
        self.dying
    }

    /// Whether there are unwritten changes.
    pub(super) fn has_unwritten(&self) -> bool {
        !self.unwritten.is_empty()
    }

    /// Moves as many unwritten changes to `changes` as fit in the transaction.
    pub(super) fn take_unwritten(
        &mut self,
        keys: &Keys,
        session: SessionId,
        changes: &mut UnwrittenChanges,
        room: &mut TransactionRoom,
    ) {
        while !changes.is_split
            && let Some(number) = self.unwritten.front().copied()
        {
            let Some(open) = self.batches.get_mut(&number) else {
                self.unwritten.pop_front();
                continue;
            };
            let place = |is_over| BatchKeys {
                keys,
                session,
                number,
                is_over,
            };
            if open.left == 0 {
                let mut ops = open.ops(&place(true));
                ops.push(Op::DeleteAll(keys.batch_range(session, number)));
                if room.take(&ops) {
                    changes.add(ops, open.unwritten.drain(..));
                    self.batches.remove(&number);
                    self.unwritten.pop_front();
                    continue;
                }
                if !room.is_empty {
                    return;
                }
                // The changes exceed one transaction. Write each outcome now, and remove the batch later.
                changes.is_split = true;
            }
            while let Some((at, change)) = open.unwritten.last() {
                let ops = change.ops(&place(false), *at);
                if !room.take(&ops) {
                    return;
                }
                changes.add(ops, open.unwritten.pop());
            }
            if open.left == 0 {
                return;
            }
            self.unwritten.pop_front();
        }
    }

    /// Notes that these changes are written.
    pub(super) fn mark_written(&mut self, changes: &UnwrittenChanges) {
        for number in &changes.awaited {
            self.awaited.remove(number);
        }
        self.dying -= changes.dead;
    }

    fn forget(&mut self, id: DeliveryId, awaited: Option<u64>) -> Option<()> {
        let entry = self.lease_table.remove(id)?;
        self.close(&entry.kept, Change::Ended { awaited });
        Some(())
    }

    fn close(&mut self, kept: &BatchEntry, change: Change) {
        if let Some(open) = self.batches.get_mut(&kept.batch) {
            open.left -= 1;
        }
        self.note(kept.batch, kept.place, change);
    }

    fn note_progress(&mut self, id: DeliveryId, awaited: Option<u64>) {
        let Some(entry) = self.lease_table.entries.get(&id) else {
            return;
        };
        let progress = Progress {
            attempts: entry.attempts,
            due: entry.due,
            is_ended: false,
        };
        let batch = entry.kept.batch;
        let place = entry.kept.place;
        self.note(batch, place, Change::Progress { progress, awaited });
    }

    fn note(&mut self, number: u64, place: u32, change: Change) {
        let Some(open) = self.batches.get_mut(&number) else {
            return;
        };
        let is_new = open.unwritten.is_empty();
        // A new change replaces any earlier one for the same delivery. A caller that awaits the earlier change has
        // lost its lease.
        for (_, replaced) in open.unwritten.extract_if(.., |(other, _)| *other == place) {
            if let Some(awaited) = replaced.awaited() {
                self.awaited.remove(&awaited);
            }
        }
        open.unwritten.push((place, change));
        if is_new {
            self.unwritten.push_back(number);
        }
    }

    fn await_next(&mut self) -> u64 {
        let number = self.next_awaited;
        self.awaited.insert(number);
        self.next_awaited += 1;
        number
    }
}

impl OpenBatch {
    fn ops(&self, place: &BatchKeys<'_>) -> Vec<Op> {
        let changes = self.unwritten.iter();
        changes
            .flat_map(|(at, change)| change.ops(place, *at))
            .collect()
    }
}
