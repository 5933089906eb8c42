//! The in-memory state that all backends share: an entry per delivery, the leasing order, and the active leases. `K`
//! locates a delivery in the backend's storage.
//!
//! The table reads no clock. Callers pass all times as microseconds since the Unix epoch.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use protocol::{Component, Space};

use super::dead_usage::{DeadCharge, DeadUsage};
use super::fair_queue::FairQueue;
use super::lane::{LaneKey, LaneKind, LeaseState, Usage};
use super::{
    Backlog, Bound, Delivery, DeliveryId, Error, Handling, Lease, Limits, Outcome, Permits, Slots,
    Stats,
};

/// The state of one delivery. Keep this small, since there can be 100,000 of them.
#[derive(Debug)]
pub(super) struct Entry<K> {
    pub(super) lane: LaneKey,
    /// The delivery's location in storage.
    pub(super) kept: K,
    /// The bytes that count towards the limits while the delivery waits.
    pub(super) room: u32,
    pub(super) attempts: u32,
    pub(super) status: Status,
    /// When the delivery was accepted or redriven.
    pub(super) since: u64,
    /// The earliest time of its next lease.
    pub(super) due: u64,
    /// The delivery itself, which saves a read from the storage when it is leased soon.
    pub(super) cached: Option<Arc<Delivery>>,
}

/// The state of a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    Waiting,
    Leased,
    /// A dead letter, with its position among them.
    Dead(u64),
}

/// A delivery that is leased now.
#[derive(Debug)]
pub(super) struct LeasedEntry<K> {
    pub(super) lease: Lease,
    pub(super) kept: K,
    pub(super) cached: Option<Arc<Delivery>>,
    pub(super) attempts: u32,
    pub(super) since: u64,
    pub(super) handling: Handling,
}

#[derive(Debug, Clone, Copy)]
struct ActiveLease {
    epoch: u64,
    until: u64,
    state: LeaseState,
}

/// All unfinished deliveries.
#[derive(Debug)]
pub(super) struct LeaseTable<K> {
    pub(super) limits: Limits,
    pub(super) entries: HashMap<DeliveryId, Entry<K>>,
    lanes: FairQueue<DeliveryId>,
    held: Usage,
    /// A min-heap of deliveries that are not due yet. Cancelled entries are skipped lazily.
    paused: BinaryHeap<Reverse<(u64, DeliveryId)>>,
    leased: HashMap<DeliveryId, ActiveLease>,
    /// Deliveries that came from a node that died.
    suspects: HashSet<DeliveryId>,
    /// No lease expires before this.
    next_expiry: Option<u64>,
    epoch: u64,
    cached_bytes: usize,
    cached_bytes_max: usize,
}

impl<K> Entry<K> {
    /// What the delivery counts for as a dead letter, with a reason and a response of `text_len` bytes.
    pub(super) fn dead_charge(&self, text_len: usize) -> DeadCharge {
        DeadCharge::new(&self.lane, self.room, text_len)
    }

    /// Whether the delivery is waiting and not cached.
    pub(super) fn is_worth_reading(&self) -> bool {
        self.status == Status::Waiting && self.cached.is_none()
    }
}

impl<K: Clone> LeaseTable<K> {
    /// Creates an empty table, whose lease epochs exceed those of any earlier table.
    pub(super) fn new(limits: Limits, cached_bytes_max: usize, now: u64) -> Self {
        Self {
            limits,
            entries: HashMap::new(),
            lanes: FairQueue::default(),
            held: Usage::default(),
            paused: BinaryHeap::new(),
            leased: HashMap::new(),
            suspects: HashSet::new(),
            next_expiry: None,
            epoch: now,
            cached_bytes: 0,
            cached_bytes_max,
        }
    }

    /// Queues all waiting entries that were added directly, in the order of their `rank`.
    pub(super) fn begin<R: Ord>(&mut self, now: u64, rank: impl Fn(&Entry<K>) -> R) {
        let waits = |(_, entry): &(_, &Entry<K>)| entry.status == Status::Waiting;
        let mut waiting: Vec<_> = self.entries.iter().filter(waits).collect();
        waiting.sort_unstable_by_key(|(_, entry)| rank(entry));
        let waiting: Vec<DeliveryId> = waiting.into_iter().map(|(id, _)| *id).collect();
        for id in waiting {
            if let Some(entry) = self.entries.get_mut(&id) {
                // All entries of a function share the strings of one key.
                entry.lane = self.lanes.shared(&entry.lane);
            }
            self.reserve(id);
            self.schedule(id, now);
        }
    }

    /// Reserves capacity for all deliveries or none. Follow up with [`LeaseTable::insert`] or
    /// [`LeaseTable::release_room`].
    pub(super) fn admit(
        &mut self,
        deliveries: &[Delivery],
        dead: Option<&DeadUsage>,
    ) -> Result<Vec<(LaneKey, usize)>, Error> {
        let added = self
            .limits
            .admit(&mut self.held, &mut self.lanes, deliveries, dead)?;
        let shared = added.into_iter();
        Ok(shared
            .map(|(key, room)| (self.lanes.shared(&key), room))
            .collect())
    }

    /// Releases reserved capacity that was not used.
    pub(super) fn release_room(&mut self, lane: &LaneKey, room: usize) {
        self.held.remove(room);
        self.lanes.release(lane, room);
    }

    /// Queues a delivery whose capacity is already reserved.
    pub(super) fn insert(&mut self, id: DeliveryId, mut entry: Entry<K>, now: u64) {
        let delivery = entry.cached.take();
        self.entries.insert(id, entry);
        if let Some(delivery) = delivery {
            self.cache(&delivery);
        }
        self.schedule(id, now);
    }

    /// Caches a waiting delivery if it fits.
    pub(super) fn cache(&mut self, delivery: &Arc<Delivery>) {
        let bytes = delivery.event.len();
        if self.has_cache_for(bytes)
            && let Some(entry) = self.entries.get_mut(&delivery.id)
            && entry.is_worth_reading()
        {
            entry.cached = Some(Arc::clone(delivery));
            self.cached_bytes += bytes;
        }
    }

    pub(super) fn has_cache_for(&self, bytes: usize) -> bool {
        self.cached_bytes + bytes <= self.cached_bytes_max
    }

    /// Leases deliveries that are due, in their order.
    pub(super) fn take(
        &mut self,
        mut permits: Permits,
        slots: &dyn Slots,
        now: u64,
    ) -> Vec<LeasedEntry<K>> {
        self.end_pauses(now);
        let mut taken = Vec::with_capacity(permits.free.min(self.held.len));
        let until = now + micros(self.limits.lease_timeout);
        loop {
            let lanes = &mut self.lanes;
            let entries = &self.entries;
            let room = |id: &DeliveryId| entries.get(id).map_or(0, |entry| entry.room as usize);
            let Some((id, may_wait)) = lanes.take(permits, slots, now, room) else {
                break;
            };
            let Some(entry) = self.entries.get_mut(&id) else {
                debug_assert!(false, "each queued delivery has an entry");
                continue;
            };
            permits.free = permits.free.saturating_sub(1);
            self.held.remove(entry.room as usize);
            self.epoch += 1;
            entry.status = Status::Leased;
            let epoch = self.epoch;
            let state = LeaseState {
                leased_at: now,
                may_wait,
                is_started: false,
            };
            self.leased.insert(
                id,
                ActiveLease {
                    epoch,
                    until,
                    state,
                },
            );
            taken.push(LeasedEntry {
                lease: Lease { id, epoch },
                kept: entry.kept.clone(),
                cached: entry.cached.take(),
                attempts: entry.attempts,
                since: entry.since,
                handling: Handling {
                    may_wait,
                    is_suspect: self.suspects.contains(&id),
                    is_overflow: entry.lane.kind == LaneKind::Overflow,
                },
            });
        }
        for LeasedEntry { cached, .. } in &taken {
            self.cached_bytes -= cached.as_ref().map_or(0, |delivery| delivery.event.len());
        }
        if !taken.is_empty() {
            self.next_expiry = Some(self.next_expiry.map_or(until, |next| next.min(until)));
        }
        taken
    }

    /// Whether the node's own limits allow more leases.
    pub(super) fn can_lease_more(&self, permits: Permits) -> bool {
        self.lanes.can_lease_more(permits)
    }

    /// Queues the deliveries of expired leases again, and returns their number.
    pub(super) fn expire(&mut self, now: u64) -> usize {
        let expired = self.expired(now);
        for lease in &expired {
            self.requeue(lease, now, now);
        }
        expired.len()
    }

    /// The leases that have expired, oldest first. The caller must end them.
    pub(super) fn expired(&mut self, now: u64) -> Vec<Lease> {
        if self.next_expiry.is_none_or(|next| now < next) {
            return Vec::new();
        }
        let ends = self.leased.values().map(|active| active.until);
        self.next_expiry = ends.filter(|until| now < *until).min();
        let mut expired = self.leases();
        expired.retain(|lease| self.leased[&lease.id].until <= now);
        expired.sort_unstable_by_key(|lease| lease.epoch);
        expired
    }

    /// Extends a lease; false when it was lost.
    pub(super) fn extend(&mut self, lease: &Lease, now: u64) -> bool {
        let until = now + micros(self.limits.lease_timeout);
        match self.leased.get_mut(&lease.id) {
            Some(active) if active.epoch == lease.epoch => {
                active.until = until;
                true
            }
            _ => false,
        }
    }

    /// Counts the attempt of a lease, once, and returns the delivery's attempts; `None` when the lease was lost.
    pub(super) fn start(&mut self, lease: &Lease) -> Option<u32> {
        let active = self.leased.get_mut(&lease.id);
        let active = active.filter(|active| active.epoch == lease.epoch)?;
        let entry = self.entries.get_mut(&lease.id)?;
        if !std::mem::replace(&mut active.state.is_started, true) {
            entry.attempts += 1;
            self.lanes.lane(&entry.lane).started += 1;
        }
        Some(entry.attempts)
    }

    /// Records an outcome before the caller releases the lease. Returns the attempt count if it changed: a failure
    /// counts even if the attempt never started, and a rejection does not count even if it did.
    pub(super) fn record(&mut self, lease: &Lease, outcome: &Outcome, now: u64) -> Option<u32> {
        let state = self.active(lease)?.state;
        let entry = self.entries.get_mut(&lease.id)?;
        self.lanes.lane(&entry.lane).record(state, outcome, now);
        let counts = match outcome {
            Outcome::Delivered | Outcome::Void | Outcome::Failed => return None,
            Outcome::Retry { counts, .. } => *counts,
            Outcome::Wait { .. } => false,
            // A failure raised by the queue itself is not an attempt.
            Outcome::DeadLetter { reason, .. } => {
                state.is_started || reason.component != Component::Queue
            }
        };
        entry.attempts = entry.attempts + u32::from(counts) - u32::from(state.is_started);
        (counts != state.is_started).then_some(entry.attempts)
    }

    /// Ends a lease and queues the delivery again for `due`; false when the lease was lost.
    pub(super) fn requeue(&mut self, lease: &Lease, due: u64, now: u64) -> bool {
        let Some(entry) = self.unlease(lease) else {
            return false;
        };
        entry.due = due;
        self.schedule(lease.id, now);
        true
    }

    /// Ends a lease and returns the delivery to its place in line; false when the lease was lost.
    pub(super) fn put_back(&mut self, lease: &Lease) -> bool {
        let Some(entry) = self.unlease(lease) else {
            return false;
        };
        let lane = entry.lane.clone();
        let since = entry.since;
        let entries = &self.entries;
        let is_older = |id: &DeliveryId| entries.get(id).is_some_and(|other| other.since < since);
        self.lanes.put_back(&lane, lease.id, is_older);
        true
    }

    /// Notes that a delivery came from a node that died.
    pub(super) fn mark_suspect(&mut self, id: DeliveryId) {
        if self.entries.contains_key(&id) {
            self.suspects.insert(id);
        }
    }

    /// Queues a delivery that this or another node has already accepted, bypassing the limits.
    pub(super) fn insert_over_limit(&mut self, id: DeliveryId, entry: Entry<K>, now: u64) {
        // Do this first, so that a stale heap entry for the same delivery cannot queue it twice.
        self.end_pauses(now);
        let lane = entry.lane.clone();
        let room = entry.room as usize;
        self.held.add(room);
        self.lanes.reserve(&lane, room);
        self.insert(id, entry, now);
    }

    /// Reserves capacity for one delivery, or returns the limit that it would exceed.
    pub(super) fn admit_one(&mut self, lane: &LaneKey, room: usize) -> Option<Bound> {
        let held = &mut self.held;
        let lanes = &mut self.lanes;
        let exceeded = self.limits.reserve(held, lanes, lane, room)?;
        self.release_room(lane, room);
        Some(exceeded)
    }

    /// Ends a lease; false when it was lost. The delivery is neither queued nor leased afterwards.
    pub(super) fn end_lease(&mut self, lease: &Lease) -> bool {
        let Some(LeaseState { is_started, .. }) = self.active(lease).map(|active| active.state)
        else {
            return false;
        };
        self.leased.remove(&lease.id);
        if let Some(entry) = self.entries.get(&lease.id) {
            self.lanes.end_lease(&entry.lane, is_started);
        }
        true
    }

    pub(super) fn leases(&self) -> Vec<Lease> {
        let leases = self.leased.iter().map(|(id, active)| Lease {
            id: *id,
            epoch: active.epoch,
        });
        leases.collect()
    }

    /// Ends the lease of a delivery or takes it out of its lane; false when it is neither leased nor waiting.
    pub(super) fn withdraw(&mut self, id: DeliveryId) -> bool {
        let Some(entry) = self.entries.get(&id) else {
            return false;
        };
        let lane = entry.lane.clone();
        let room = entry.room as usize;
        match entry.status {
            Status::Dead(_) => return false,
            Status::Leased => {
                let active = self.leased.remove(&id);
                let is_started = active.is_some_and(|active| active.state.is_started);
                self.lanes.end_lease(&lane, is_started);
            }
            Status::Waiting => {
                self.lanes.remove(&lane, |item| *item == id);
                self.release_room(&lane, room);
            }
        }
        true
    }

    /// Removes a delivery that is neither queued nor leased.
    pub(super) fn remove(&mut self, id: DeliveryId) -> Option<Entry<K>> {
        let entry = self.entries.remove(&id)?;
        self.suspects.remove(&id);
        self.cached_bytes -= entry.cached.as_ref().map_or(0, |cached| cached.event.len());
        // Returns memory after a large backlog.
        if self.entries.len() < self.entries.capacity() / 8 {
            self.entries.shrink_to(2 * self.entries.len() + 1_000);
            self.suspects.shrink_to_fit();
        }
        self.forget_pauses();
        Some(entry)
    }

    /// When the next paused delivery is due, a lane resumes, or a lease may expire.
    pub(super) fn next_due(&self) -> Option<u64> {
        let paused = self.paused.peek().map(|Reverse((due, _))| *due);
        let times = [paused, self.lanes.next_resume(), self.next_expiry];
        times.into_iter().flatten().min()
    }

    /// A new epoch, greater than `after` and than those of all leases so far.
    pub(super) fn next_epoch(&mut self, after: u64) -> u64 {
        self.epoch = self.epoch.max(after) + 1;
        self.epoch
    }

    /// The number of waiting deliveries of a space.
    pub(super) fn waiting_of(&self, space: &Space) -> usize {
        self.lanes.waiting_of(space)
    }

    /// Whether this delivery waits.
    pub(super) fn has_waiting(&self, id: DeliveryId) -> bool {
        let entry = self.entries.get(&id);
        entry.is_some_and(|entry| entry.status == Status::Waiting)
    }

    /// Makes a waiting delivery due; false if it does not wait.
    pub(super) fn promote(&mut self, id: DeliveryId, now: u64) -> bool {
        let entry = self.entries.get_mut(&id);
        let Some(entry) = entry.filter(|entry| entry.status == Status::Waiting) else {
            return false;
        };
        if entry.due > now {
            // Its entry in `paused` no longer matches, and is skipped.
            entry.due = now;
            self.lanes.push(&entry.lane, id);
        }
        true
    }

    /// The deliveries that wait or are leased, by function.
    pub(super) fn backlogs(&self) -> Vec<Backlog> {
        let is_open = |entry: &&Entry<K>| !matches!(entry.status, Status::Dead(_));
        let mut backlogs = Backlog::sum(self.entries.values().filter(is_open).map(|entry| {
            let LaneKey {
                space, function_id, ..
            } = &entry.lane;
            let since = UNIX_EPOCH + Duration::from_micros(entry.since);
            (space, function_id, entry.status == Status::Leased, since)
        }));
        for backlog in &mut backlogs {
            backlog.is_failing = self.lanes.is_failing(&LaneKey {
                space: backlog.space.clone(),
                function_id: backlog.function_id.clone(),
                kind: LaneKind::Calls,
            });
        }
        backlogs
    }

    /// The size of the table, without dead letters.
    pub(super) fn stats(&self) -> Stats {
        Stats {
            waiting: self.held.len,
            waiting_bytes: self.held.bytes,
            leased: self.leased.len(),
            dead: 0,
        }
    }

    /// The number of deliveries that wait or are leased, for audits. Counts entries as well as places in the queue and leases, and
    /// returns the smaller number, so that a delivery counts only if it has both.
    pub(super) fn count(&self) -> usize {
        let is_open = |entry: &&Entry<K>| !matches!(entry.status, Status::Dead(_));
        let entries = self.entries.values().filter(is_open).count();
        let is_paused = |Reverse((due, id)): &&_| is_paused(&self.entries, *id, *due);
        let paused = self.paused.iter().filter(is_paused).count();
        entries.min(self.lanes.len() + paused + self.leased.len())
    }

    /// The bytes of memory that it takes, without events.
    #[cfg(test)]
    pub(super) fn memory_bytes(&self) -> usize {
        // The hash table has one more byte for each slot.
        let entry = size_of::<(DeliveryId, Entry<K>)>() + 1;
        let paused = self.paused.capacity() * size_of::<Reverse<(u64, DeliveryId)>>();
        self.entries.capacity() * 8 / 7 * entry + self.lanes.memory_bytes() + paused
    }

    /// Queues a delivery whose capacity is reserved, either now or when it is due.
    pub(super) fn schedule(&mut self, id: DeliveryId, now: u64) {
        let Some(entry) = self.entries.get(&id) else {
            return;
        };
        if entry.due > now {
            self.paused.push(Reverse((entry.due, id)));
        } else {
            self.lanes.push(&entry.lane, id);
        }
    }

    fn active(&self, lease: &Lease) -> Option<&ActiveLease> {
        let active = self.leased.get(&lease.id);
        active.filter(|active| active.epoch == lease.epoch)
    }

    /// Releases a lease and reserves capacity for its delivery, which the caller must queue.
    fn unlease(&mut self, lease: &Lease) -> Option<&mut Entry<K>> {
        self.active(lease)?;
        // Reserve first, because an empty lane is removed along with its state.
        self.reserve(lease.id);
        self.end_lease(lease);
        let entry = self.entries.get_mut(&lease.id)?;
        entry.status = Status::Waiting;
        Some(entry)
    }

    fn reserve(&mut self, id: DeliveryId) {
        if let Some(entry) = self.entries.get(&id) {
            self.held.add(entry.room as usize);
            self.lanes.reserve(&entry.lane, entry.room as usize);
        }
    }

    fn end_pauses(&mut self, now: u64) {
        while let Some(Reverse((due, id))) = self.paused.peek().copied() {
            if due > now {
                return;
            }
            self.paused.pop();
            // A delivery that was withdrawn and queued again has the same pause twice.
            let is_repeated = self.paused.peek() == Some(&Reverse((due, id)));
            if !is_repeated
                && is_paused(&self.entries, id, due)
                && let Some(entry) = self.entries.get(&id)
            {
                self.lanes.push(&entry.lane, id);
            }
        }
    }

    /// Removes the pauses of cancelled deliveries when they outnumber the waiting deliveries.
    fn forget_pauses(&mut self) {
        if self.paused.len() > 2 * self.held.len + 1_000 {
            let entries = &self.entries;
            self.paused
                .retain(|Reverse((due, id))| is_paused(entries, *id, *due));
        }
    }
}

/// Whether a delivery still waits for this moment, and was not cancelled.
fn is_paused<K>(entries: &HashMap<DeliveryId, Entry<K>>, id: DeliveryId, due: u64) -> bool {
    let entry = entries.get(&id);
    entry.is_some_and(|entry| entry.status == Status::Waiting && entry.due == due)
}

/// A duration in microseconds.
pub(super) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX / 4)
}

#[cfg(test)]
mod tests;
