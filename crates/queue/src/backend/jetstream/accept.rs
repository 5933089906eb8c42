//! Accepts deliveries, and responds once they are stored in NATS.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use super::api::{Fenced, RequestError};
use super::held::{Batch, Place};
use super::streams::BatchKey;
use super::{Shared, unavailable};
use crate::backend::lane::LaneKey;
use crate::backend::record::{self, Put, Record};
use crate::backend::{Bound, Change, Delivery, Error};

/// The bytes of a delivery's id in the header of its record.
const NAME_BYTES: usize = 37;

/// The part of the stream that a new record may use.
#[derive(Debug, Clone, Copy)]
enum Room {
    WithinLimits,
    Reserve,
}

impl Shared {
    /// Accepts all of these or none, except those that this node holds already.
    pub(super) async fn enqueue(
        self: &Arc<Self>,
        mut deliveries: Vec<Delivery>,
    ) -> Result<(), Error> {
        {
            let held = self.held.lock();
            deliveries.retain(|delivery| !held.holds(delivery.id));
        }
        if deliveries.is_empty() {
            return Ok(());
        }
        let shared = Arc::clone(self);
        let now = shared.clock.now();
        let body = Bytes::from(Record::Put(Put::accepted(&deliveries, now)).write());
        let lanes = shared.held.lock().admit(&deliveries)?;
        let in_flight = Arc::clone(&self.in_flight);
        // Spawn a task, so that the write completes even if the caller is dropped.
        let accepting = self.tasks.spawn(async move {
            let deadline = shared.api.deadline();
            let permit = timeout_at(deadline, in_flight.acquire_owned()).await;
            let accepted = match permit {
                Ok(Ok(_permit)) => shared.accept_anywhere(&deliveries, body, deadline).await,
                _ => Err(shared.busy()),
            };
            shared.conclude(accepted, deliveries, lanes, now).await
        });
        accepting
            .await
            .unwrap_or_else(|_| Err(unavailable("the node is shutting down")))
    }

    /// Like [`Shared::accept`], but running workflows may use the reserve, because the events that fill the stream may
    /// be waiting for them to finish.
    async fn accept_anywhere(
        &self,
        deliveries: &[Delivery],
        body: Bytes,
        deadline: Instant,
    ) -> Result<Option<Arc<Batch>>, Error> {
        let accepted = self.accept(deliveries, body.clone(), Room::WithinLimits, deadline);
        match accepted.await {
            Err(Error::Full(_)) if deliveries.iter().all(Delivery::is_of_workflow) => {
                self.accept(deliveries, body, Room::Reserve, deadline).await
            }
            accepted => accepted,
        }
    }

    /// Writes a new record; `None` when another call has written one with the same deliveries.
    async fn accept(
        &self,
        deliveries: &[Delivery],
        body: Bytes,
        room: Room,
        deadline: Instant,
    ) -> Result<Option<Arc<Batch>>, Error> {
        self.api.connected(deadline).await.map_err(unavailable)?;
        // The header has the ids of the deliveries.
        let bytes = body.len() + NAME_BYTES * deliveries.len();
        let max = self.record_bytes_max();
        if bytes > max {
            return Err(Error::TooLarge { bytes, max });
        }
        if self.sessions.is_ended() {
            return Err(unavailable("the node is shutting down"));
        }
        match room {
            Room::WithinLimits => self.check_room(bytes, deadline).await?,
            Room::Reserve => self.make_room_for_workflow(bytes, deadline).await?,
        }
        let Some(first) = deliveries.first() else {
            return Err(unavailable("there is nothing to enqueue"));
        };
        let key = BatchKey {
            id: first.id,
            is_one: deliveries.len() == 1,
        };
        let ids = deliveries.iter().map(|delivery| delivery.id);
        let batch = Arc::new(Batch::new(key, ids, Place::Nowhere));
        let mut kept = batch.kept.lock().await;
        let other = {
            let mut held = self.held.lock();
            let other = held.batches.get(&key).cloned();
            if other.is_none() {
                held.batches.insert(key, Arc::clone(&batch));
            }
            other
        };
        if let Some(other) = other {
            return self.wait_for_duplicate(&other, deliveries, deadline).await;
        }
        fault_point!("jetstream.accept.before_put");
        match self.put_new(&batch, body, deadline).await {
            Ok(sequence) => kept.place = Place::At(sequence),
            Err(failed) => {
                self.held.lock().forget(&batch);
                // If the record was written despite the error, a sweep finds and delivers it.
                self.sweep.notify_one();
                return Err(self.put_error(failed));
            }
        }
        fault_point!("jetstream.accept.put");
        drop(kept);
        Ok(Some(batch))
    }

    /// Waits until another call has written the record with this key, and checks that it has all of these deliveries.
    async fn wait_for_duplicate(
        &self,
        other: &Batch,
        deliveries: &[Delivery],
        deadline: Instant,
    ) -> Result<Option<Arc<Batch>>, Error> {
        let id = other.key.id;
        let in_progress = || unavailable(format!("delivery {id} is being enqueued already"));
        let kept = timeout_at(deadline, other.kept.lock()).await;
        let is_written = kept.is_ok_and(|kept| matches!(kept.place, Place::At(_) | Place::Ended));
        if is_written && deliveries.iter().all(|delivery| other.has(delivery.id)) {
            Ok(None)
        } else {
            Err(in_progress())
        }
    }

    /// Writes a new record. After a lost response, retries only if NATS confirms that the record is missing. A blind
    /// retry could be buffered in the client during an outage, and then recreate a record that a peer has already
    /// delivered.
    async fn put_new(
        &self,
        batch: &Batch,
        body: Bytes,
        deadline: Instant,
    ) -> Result<u64, RequestError> {
        let subject = self.names.batch(batch.key);
        let half = Instant::now() + deadline.saturating_duration_since(Instant::now()) / 2;
        let mut failed =
            RequestError::Unavailable(format!("{} refused a record twice", self.api.servers()));
        for until in [half, deadline] {
            let headers = self.headers(batch);
            let put = self
                .api
                .put(&subject, Some(0), headers, body.clone(), until);
            match put.await {
                Ok(Fenced::Done(sequence)) => return Ok(sequence),
                Ok(Fenced::Moved) => {}
                Err(unknown @ RequestError::Unknown(_)) => failed = unknown,
                // The result of the first attempt is still unknown.
                Err(_) if matches!(failed, RequestError::Unknown(_)) => return Err(failed),
                Err(failed) => return Err(failed),
            }
            match timeout_at(deadline, self.api.last(&self.names.held, &subject)).await {
                Ok(Ok(Some(stored))) if stored.owner == self.session => return Ok(stored.sequence),
                // While the session is held, no peer can have taken the record.
                Ok(Ok(None)) if self.sessions.is_held() => {}
                _ => break,
            }
        }
        Err(failed)
    }

    /// Queues the deliveries if they were accepted, and releases their capacity otherwise.
    async fn conclude(
        self: &Arc<Self>,
        accepted: Result<Option<Arc<Batch>>, Error>,
        deliveries: Vec<Delivery>,
        lanes: Vec<(LaneKey, usize)>,
        now: u64,
    ) -> Result<(), Error> {
        let mut to_update = None;
        {
            let mut held = self.held.lock();
            if let Ok(Some(batch)) = &accepted {
                let since = record::since(now);
                let accepted = (Change::Accepted, self.clock.now());
                if held.insert(batch, deliveries, lanes, since, accepted) {
                    to_update = Some(Arc::clone(batch));
                }
            } else {
                for (lane, room) in &lanes {
                    held.lease_table.release_room(lane, *room);
                }
            }
            self.meters.update(&mut held);
        }
        self.changed.notify_one();
        fault_point!("jetstream.accept.held");
        if let Some(batch) = to_update {
            // The caller's result does not depend on whether another node has the record by now.
            let _ = self.persist(batch).await;
        }
        accepted.map(|_| ())
    }

    /// The error for a record that could not be written.
    pub(super) fn put_error(&self, failed: RequestError) -> Error {
        match failed {
            failed if failed.is_full() => {
                self.reserve.note_full();
                self.full(&failed)
            }
            RequestError::Unknown(why) => Error::MayBeAccepted(why),
            failed => unavailable(failed),
        }
    }

    /// The error for a record that does not fit in the stream.
    pub(super) fn full(&self, why: &dyn std::fmt::Display) -> Error {
        let why = format!(
            "stream {} of {} is full (queue.jetstream.len_max, queue.jetstream.bytes_max): {why}",
            self.names.held,
            self.api.servers()
        );
        self.reserve.note_overflow(why.clone());
        Error::Full(Bound::Storage(why))
    }

    fn busy(&self) -> Error {
        unavailable(format!(
            "{} events are already being sent to {} (queue.jetstream.in_flight_max)",
            self.options.settings.in_flight_max,
            self.api.servers()
        ))
    }
}
