//! Reads leased deliveries and dead letters from the journal.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use super::EmbeddedQueue;
use super::index::{Dead, Index, LeasedEntry, ReasonLocation, micros};
use super::journal::{Segments, Unreadable};
use super::record::{self, Death, Record, Row, system_time};
use super::segment::Place;
use super::writer::Shared;
use crate::backend::{Delivery, DeliveryId, DlqEntry, Error, Lease, LeasedDelivery};

/// The pause before a delivery that could not be read is leased again.
const UNREADABLE_PAUSE: Duration = Duration::from_secs(30);

impl EmbeddedQueue {
    /// Loads leased deliveries that are not cached. An unreadable delivery is postponed by [`UNREADABLE_PAUSE`].
    pub(super) async fn read(&self, taken: Vec<LeasedEntry>) -> Vec<LeasedDelivery> {
        let wanted = taken.iter().filter(|taken| taken.cached.is_none());
        let wanted: Vec<_> = wanted
            .map(|taken| (taken.kept.place, taken.lease.id))
            .collect();
        let mut read = HashMap::new();
        if !wanted.is_empty() {
            let shared = Arc::clone(&self.shared);
            match tokio::task::spawn_blocking(move || read_all(&shared, wanted)).await {
                Ok(deliveries) => read = deliveries,
                // The runtime shuts down. The leases will expire.
                Err(_) => return Vec::new(),
            }
        }
        let now = self.shared.clock.now();
        let leased = taken.into_iter().filter_map(|taken| {
            let delivery = match taken.cached {
                Some(cached) => Ok(cached),
                None => read.remove(&taken.lease.id)?,
            };
            match delivery {
                Ok(delivery) => Some(LeasedDelivery {
                    lease: taken.lease,
                    age: delivery.age_after(now.saturating_sub(taken.since)),
                    delivery,
                    attempts: taken.attempts,
                    handling: taken.handling,
                }),
                Err(error) => {
                    self.postpone_unreadable(&taken.lease, &error, now);
                    None
                }
            }
        });
        leased.collect()
    }

    fn postpone_unreadable(&self, lease: &Lease, error: &Unreadable, now: u64) {
        tracing::error!(
            delivery = %lease.id, %error, again_after = ?UNREADABLE_PAUSE,
            "a delivery cannot be read from the queue's journal: unless the disk fails, that file is damaged and must be restored"
        );
        let mut index = self.shared.index.lock();
        index
            .lease_table
            .requeue(lease, now + micros(UNREADABLE_PAUSE), now);
        self.shared.meters.update(&mut index);
    }

    /// Reads dead letters, skipping any that were deleted concurrently or are unreadable.
    pub(super) async fn read_dlq(
        &self,
        letters: Vec<IndexedDlqEntry>,
    ) -> Result<Vec<DlqEntry>, Error> {
        let shared = Arc::clone(&self.shared);
        let read = tokio::task::spawn_blocking(move || {
            let read = letters
                .into_iter()
                .filter_map(|letter| letter.read_or_log(&shared));
            read.collect()
        });
        read.await
            .map_err(|_| Error::Unavailable("the node is shutting down".into()))
    }
}

/// A snapshot of a dead letter's index entry.
#[derive(Debug)]
pub(super) struct IndexedDlqEntry {
    position: u64,
    id: DeliveryId,
    place: Place,
    attempts: u32,
    text: ReasonLocation,
}

impl IndexedDlqEntry {
    pub(super) fn of(index: &Index, position: u64, dead: &Dead) -> Option<Self> {
        let entry = index.entry(dead.id)?;
        Some(Self {
            position,
            id: dead.id,
            place: entry.kept.place,
            attempts: entry.attempts,
            text: dead.text.clone(),
        })
    }

    pub(super) fn read_or_log(self, shared: &Shared) -> Option<DlqEntry> {
        let read = self.read(shared).or_else(|error| {
            // Compaction may have moved the entry and removed its segment since the lookup.
            let index = shared.index.lock();
            let dead = index.dead.get(&self.position);
            let Some(moved) = dead.and_then(|dead| Self::of(&index, self.position, dead)) else {
                return Ok(None);
            };
            drop(index);
            if moved.place == self.place {
                Err(error)
            } else {
                moved.read(shared)
            }
        });
        read.unwrap_or_else(|error| {
            tracing::error!(delivery = %self.id, %error, "a dead letter cannot be read from the queue's journal");
            None
        })
    }

    fn read(&self, shared: &Shared) -> Result<Option<DlqEntry>, Unreadable> {
        let Death {
            at, reason, answer, ..
        } = death(&shared.segments, self.id, self.text.clone())?;
        Ok(Some(DlqEntry {
            position: self.position,
            delivery: delivery(shared, self.id, self.place)?,
            attempts: self.attempts,
            died_at: system_time(at),
            reason,
            answer,
        }))
    }
}

/// Loads deliveries, reading each record only once. Other waiting deliveries in those records are usually leased next,
/// so they are cached if they fit.
pub(super) fn read_all(
    shared: &Shared,
    mut wanted: Vec<(Place, DeliveryId)>,
) -> HashMap<DeliveryId, Result<Arc<Delivery>, Unreadable>> {
    wanted.sort_unstable();
    let mut all = HashMap::with_capacity(wanted.len());
    for same_record in wanted.chunk_by(|one, next| one.0 == next.0) {
        let place = same_record[0].0;
        let ids: HashSet<DeliveryId> = same_record.iter().map(|(_, id)| *id).collect();
        for delivery in read_record(shared, place, &ids).unwrap_or_default() {
            let delivery = Arc::new(delivery);
            if ids.contains(&delivery.id) {
                all.insert(delivery.id, Ok(delivery));
            } else {
                shared.index.lock().lease_table.cache(&delivery);
            }
        }
    }
    for (place, id) in wanted {
        let read = || delivery(shared, id, place).map(Arc::new);
        all.entry(id).or_insert_with(read);
    }
    all
}

fn read_record(
    shared: &Shared,
    place: Place,
    ids: &HashSet<DeliveryId>,
) -> Result<Vec<Delivery>, Unreadable> {
    let body = shared.segments.read(place)?;
    let Ok(Record::Put(put)) = Record::read(&body) else {
        return Err(Unreadable::Damaged(place));
    };
    let index = shared.index.lock();
    let mut ahead = 0;
    let is_wanted = |row: &Row| {
        let entry = index.entry(row.id.0);
        let waits =
            entry.is_some_and(|entry| entry.kept.place == place && entry.is_worth_reading());
        if waits {
            ahead += put.event(row).map_or(0, <[u8]>::len);
        }
        ids.contains(&row.id.0) || waits && index.lease_table.has_cache_for(ahead)
    };
    let mut deliveries = put.deliveries(is_wanted);
    for delivery in &mut deliveries {
        delivery.is_redriven |= index.redriven.contains(&delivery.id);
    }
    Ok(deliveries)
}

/// Reads a delivery from the journal.
fn delivery(shared: &Shared, id: DeliveryId, place: Place) -> Result<Delivery, Unreadable> {
    // Compaction may have moved the delivery and removed its segment since the lookup.
    let body = shared.segments.read(place).or_else(|error| {
        let moved = shared.index.lock().entry(id).map(|entry| entry.kept.place);
        match moved {
            Some(moved) if moved != place => shared.segments.read(moved),
            _ => Err(error),
        }
    })?;
    let delivery = match Record::read(&body) {
        Ok(Record::Put(put)) => put.deliveries(|row| row.id.0 == id).pop(),
        _ => None,
    };
    let mut delivery = delivery.ok_or(Unreadable::Damaged(place))?;
    delivery.is_redriven |= shared.index.lock().redriven.contains(&id);
    Ok(delivery)
}

/// Why a delivery became a dead letter.
pub(super) fn death(
    segments: &Segments,
    id: DeliveryId,
    text: ReasonLocation,
) -> Result<Death, Unreadable> {
    match text {
        ReasonLocation::Memory(death) => Ok(Death::clone(&death)),
        ReasonLocation::Disk(place) => {
            let body = segments.read(place)?;
            record::death(&body, id).ok_or(Unreadable::Damaged(place))
        }
    }
}
