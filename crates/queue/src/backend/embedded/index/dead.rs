//! The in-memory index of dead letters.

use std::sync::Arc;

use bytes::Bytes;
use protocol::{Failure, Space};

use super::{Index, JournalLocation, Status, release};
use crate::backend::clock::retention_lag;
use crate::backend::dead_usage::DeadCharge;
use crate::backend::embedded::record::Death;
use crate::backend::embedded::segment::Place;
use crate::backend::lane::LaneKind;
use crate::backend::{Bound, DeliveryId, Lease};

/// A dead letter.
#[derive(Debug)]
pub(in super::super) struct Dead {
    pub(in super::super) id: DeliveryId,
    pub(in super::super) at: u64,
    charge: DeadCharge,
    pub(in super::super) text: ReasonLocation,
}

/// Where the reason of a dead letter is.
#[derive(Debug, Clone)]
pub(in super::super) enum ReasonLocation {
    /// Not written yet.
    Memory(Arc<Death>),
    Disk(Place),
}

impl Dead {
    pub(in super::super) fn space(&self) -> &Space {
        &self.charge.space
    }
}

impl Index {
    /// Ends a lease and makes the delivery a dead letter; `None` when the lease was lost.
    pub(in super::super) fn move_to_dlq(
        &mut self,
        lease: &Lease,
        now: u64,
        reason: Failure,
        answer: Bytes,
    ) -> Option<Arc<Death>> {
        if !self.lease_table.end_lease(lease) {
            return None;
        }
        let last = self.dead.last_key_value();
        let last = last.map_or(0, |(last, _)| *last);
        let death = Arc::new(Death {
            // The epoch only increases, so this also exceeds the positions of purged dead letters.
            position: self.lease_table.next_epoch(last),
            at: now,
            reason,
            answer,
        });
        let text = ReasonLocation::Memory(Arc::clone(&death));
        self.add_dead(lease.id, &death, text);
        Some(death)
    }

    /// Adds a dead letter.
    pub(in super::super) fn add_dead(
        &mut self,
        id: DeliveryId,
        death: &Death,
        text: ReasonLocation,
    ) {
        let Some(entry) = self.lease_table.entries.get_mut(&id) else {
            return;
        };
        entry.status = Status::Dead(death.position);
        entry.due = 0;
        if entry.lane.kind == LaneKind::Overflow {
            // After a redrive, the function must actually be called.
            entry.lane.kind = LaneKind::Calls;
        }
        let dead = Dead {
            id,
            at: death.at,
            charge: entry.dead_charge(death.answer.len() + death.reason.message.len()),
            text,
        };
        self.dead_usage.add(&dead.charge);
        self.need_text(&dead.text);
        self.dead.insert(death.position, dead);
    }

    /// Records where a dead letter's reason was written.
    pub(in super::super) fn place_text(&mut self, position: u64, place: Place) {
        if let Some(dead) = self.dead.get_mut(&position) {
            let old = std::mem::replace(&mut dead.text, ReasonLocation::Disk(place));
            self.need_text(&ReasonLocation::Disk(place));
            self.release_text(&old);
        }
    }

    /// Queues a dead letter again; false when there is none.
    pub(in super::super) fn redrive(&mut self, id: DeliveryId, now: u64) -> Result<bool, Bound> {
        let Some(entry) = self.lease_table.entries.get(&id) else {
            return Ok(false);
        };
        let Status::Dead(position) = entry.status else {
            return Ok(false);
        };
        let lane = entry.lane.clone();
        let room = entry.room as usize;
        if let Some(bound) = self.lease_table.admit_one(&lane, room) {
            return Err(bound);
        }
        self.forget_dead(position);
        self.reset_attempts(id, now);
        self.lease_table.schedule(id, now);
        Ok(true)
    }

    /// Marks an entry as redriven, and resets its attempts and age.
    pub(in super::super) fn reset_attempts(&mut self, id: DeliveryId, now: u64) {
        if let Some(entry) = self.lease_table.entries.get_mut(&id) {
            entry.status = Status::Waiting;
            (entry.attempts, entry.since, entry.due) = (0, now, 0);
            self.redriven.insert(id);
        }
    }

    /// Makes a dead letter an open delivery again, without queueing it.
    pub(in super::super) fn unmark_dead(&mut self, id: DeliveryId) {
        if let Some(entry) = self.lease_table.entries.get_mut(&id)
            && let Status::Dead(position) = entry.status
        {
            entry.status = Status::Waiting;
            self.forget_dead(position);
        }
    }

    /// Deletes a dead letter; false when there is none.
    pub(in super::super) fn purge(&mut self, id: DeliveryId) -> bool {
        match self.lease_table.entries.get(&id).map(|entry| entry.status) {
            Some(Status::Dead(_)) => self.remove(id).is_some(),
            _ => false,
        }
    }

    /// Deletes the expired dead letters, and returns their ids.
    pub(in super::super) fn trim_dead(&mut self, now: u64) -> Vec<DeliveryId> {
        let mut dropped = Vec::new();
        while let Some(id) = self.next_expired(now)
            && self.purge(id)
        {
            dropped.push(id);
        }
        dropped
    }

    fn next_expired(&self, now: u64) -> Option<DeliveryId> {
        let (_, oldest) = self.dead.first_key_value()?;
        let age = now.saturating_sub(oldest.at);
        (age > self.dead_age_max + retention_lag()).then_some(oldest.id)
    }

    pub(super) fn forget_dead(&mut self, position: u64) {
        if let Some(dead) = self.dead.remove(&position) {
            self.dead_usage.remove(&dead.charge);
            self.release_text(&dead.text);
        }
    }

    fn need_text(&mut self, text: &ReasonLocation) {
        if let ReasonLocation::Disk(place) = text {
            self.need(text_of(*place));
        }
    }

    fn release_text(&mut self, text: &ReasonLocation) {
        if let ReasonLocation::Disk(place) = text {
            release(&mut self.needed, text_of(*place));
        }
    }
}

/// The location of a reason. One live byte is enough to keep its segment.
fn text_of(place: Place) -> JournalLocation {
    JournalLocation { place, share: 1 }
}
