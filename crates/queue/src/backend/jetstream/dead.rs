//! Dead letters in NATS, stored one per record in a separate stream. Any node can list, redrive and purge them.

use std::sync::Arc;

use async_nats::HeaderMap;
use bytes::Bytes;
use protocol::Failure;
use protocol::text::truncate_middle;
use tokio::time::timeout_at;

use super::api::{Fenced, RequestError, StreamMessage};
use super::held::{Batch, Place};
use super::persist::{Lost, WRITE_BACKOFF};
use super::streams::{self, BatchKey};
use super::{Shared, unavailable};
use crate::backend::dead_usage::DeadCharge;
use crate::backend::record::{Death, Put, Record, system_time};
use crate::backend::{Change, Delivery, DeliveryId, DlqEntry, Error, Lease};

/// The longest text of a reason, in bytes, so that it fits beside the largest event.
const REASON_BYTES_MAX: usize = 4_096;

/// Which node wrote a dead letter.
#[derive(Debug, Clone, Copy)]
enum WrittenDlqEntry {
    /// This node wrote it, at this sequence.
    Own(u64),
    /// Another node wrote it, and can no longer retract it.
    Others,
}

impl Shared {
    /// Ends a lease and makes the delivery a dead letter.
    pub(super) async fn move_to_dlq(
        self: &Arc<Self>,
        lease: &Lease,
        reason: Failure,
        answer: Bytes,
    ) -> Result<(), Error> {
        let ended = self.held.lock().begin_dlq_entry(lease);
        let (delivery, batch, attempts) = ended.ok_or(Error::LeaseLost(*lease))?;
        let death = Death {
            position: 0,
            at: self.clock.now(),
            reason,
            answer,
        };
        let body = self.encode_dlq_entry(&delivery, attempts, death);
        let deadline = self.api.deadline();
        let shared = Arc::clone(self);
        let id = lease.id;
        let writing = self
            .tasks
            .spawn(async move { shared.finish_dlq_entry(id, &batch, body).await });
        match timeout_at(deadline, writing).await {
            Ok(Ok(Err(Lost))) => Err(Error::LeaseLost(*lease)),
            // Either the task continues, or the node is shutting down and its deliveries will be taken over.
            _ => Ok(()),
        }
    }

    /// Writes the dead letter, then removes the delivery. A node that takes over between the two steps finds the dead
    /// letter.
    async fn finish_dlq_entry(
        &self,
        id: DeliveryId,
        batch: &Arc<Batch>,
        body: Bytes,
    ) -> Result<(), Lost> {
        fault_point!("jetstream.death.before_letter");
        let Some(letter) = self.write_dlq_entry(id, body).await else {
            return Ok(());
        };
        fault_point!("jetstream.death.written");
        let (last_version_with_delivery, is_ours) = {
            let mut held = self.held.lock();
            let is_new = matches!(letter, WrittenDlqEntry::Own(_));
            (batch.version(), held.complete_dlq_entry(id, is_new))
        };
        let result = if is_ours {
            self.persist_until_done(batch).await
        } else {
            Err(Lost)
        };
        fault_point!("jetstream.death.told");
        // If the new holder may have taken over the record without this delivery, the letter is all that is left of it.
        if let (Err(Lost), WrittenDlqEntry::Own(sequence)) = (result, letter)
            && batch.kept.lock().await.sent_version <= last_version_with_delivery
        {
            self.retract_dlq_entry(id, sequence, is_ours).await;
        }
        self.meters.update(&mut self.held.lock());
        result
    }

    /// Writes a letter unless there is one, and retries until that succeeds; `None` when the node shuts down before.
    /// While the stream is full, the delivery stays in its record, and the waiting writers take turns.
    async fn write_dlq_entry(&self, id: DeliveryId, body: Bytes) -> Option<WrittenDlqEntry> {
        let subject = self.names.dlq_subject(id);
        let mut backoff = WRITE_BACKOFF;
        let mut must_take_turns = self.may_drop_dead_letters();
        loop {
            let _turn = if must_take_turns {
                Some(
                    self.stop
                        .run_until_cancelled(self.dlq_writer.lock())
                        .await?,
                )
            } else {
                None
            };
            match self.try_to_write(&subject, body.clone()).await {
                Ok(Some(letter)) => return Some(letter),
                Ok(None) => {}
                Err(failed) => {
                    must_take_turns |= failed.is_full();
                    self.warnings.dead_letters.warn(|more| {
                        tracing::warn!(delivery = %id, error = %failed, more, "cannot write a dead letter to NATS, retrying");
                    });
                }
            }
            tokio::select! {
                () = self.stop.cancelled() => return None,
                () = backoff.sleep() => {}
            }
        }
    }

    /// Whether the server can accept a letter beyond the stream's byte limit, and then drop the oldest one.
    fn may_drop_dead_letters(&self) -> bool {
        !streams::keeps_replicas(&self.api.version())
    }

    /// Checks that an eighth of the stream stays free for the letters that other nodes write at the same time.
    async fn check_dlq_room(&self, bytes: usize) -> Result<(), RequestError> {
        let name = &self.names.dead;
        let stream = self.api.stream(name).await?.unwrap_or_default();
        let used = stream["state"]["bytes"].as_u64().unwrap_or_default();
        match stream["config"]["max_bytes"].as_u64() {
            Some(max) if used + bytes as u64 > max - max / 8 => {
                Err(RequestError::Unavailable(format!("stream {name} is full")))
            }
            _ => Ok(()),
        }
    }

    async fn try_to_write(
        &self,
        subject: &str,
        body: Bytes,
    ) -> Result<Option<WrittenDlqEntry>, RequestError> {
        if self.may_drop_dead_letters() {
            self.check_dlq_room(body.len()).await?;
        }
        let headers = self.owner_headers();
        let deadline = self.api.deadline();
        let put = self.api.put(subject, Some(0), headers, body, deadline);
        if let Fenced::Done(sequence) = put.await? {
            return Ok(Some(WrittenDlqEntry::Own(sequence)));
        }
        let Some(stored) = self.api.last(&self.names.dead, subject).await? else {
            return Ok(None);
        };
        if stored.owner == self.session {
            // An unanswered attempt of this node has written it.
            return Ok(Some(WrittenDlqEntry::Own(stored.sequence)));
        }
        // The writer may be a former holder that has yet to notice the takeover.
        let is_protected = self.protect(stored).await?;
        Ok(is_protected.then_some(WrittenDlqEntry::Others))
    }

    /// Returns whether a delivery has a dead letter, and if so ensures that its writer cannot retract it.
    pub(super) async fn reclaim_dlq_entry(&self, id: DeliveryId) -> Result<bool, RequestError> {
        let subject = self.names.dlq_subject(id);
        while let Some(letter) = self.api.last(&self.names.dead, &subject).await? {
            if self.protect(letter).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Rewrites a letter without an owner, so that no node retracts it. Returns `false` if it was changed meanwhile.
    async fn protect(&self, letter: StreamMessage) -> Result<bool, RequestError> {
        if letter.owner.is_empty() {
            return Ok(true);
        }
        let expected = Some(letter.sequence);
        let (headers, deadline) = (HeaderMap::new(), self.api.deadline());
        let put = self
            .api
            .put(&letter.subject, expected, headers, letter.body, deadline);
        Ok(put.await? != Fenced::Moved)
    }

    /// Deletes the dead letter of a delivery that another node took over. That node records the outcome, unless it
    /// found the dead letter first.
    async fn retract_dlq_entry(&self, id: DeliveryId, letter: u64, is_counted: bool) {
        match self.api.delete(&self.names.dead, letter).await {
            Ok(Fenced::Done(())) if is_counted => {
                let mut held = self.held.lock();
                held.begin_dead_change();
                held.end_dead_change(-1);
            }
            Ok(_) => {}
            Err(failed) => {
                tracing::warn!(delivery = %id, error = %failed, "a dead letter was not deleted, although another node has its delivery");
            }
        }
    }

    /// Encodes a dead letter, truncating the function's response to fit in a NATS message.
    fn encode_dlq_entry(&self, delivery: &Delivery, attempts: u32, mut death: Death) -> Bytes {
        if death.reason.message.len() > REASON_BYTES_MAX {
            // A character takes up to four bytes.
            death.reason.message = truncate_middle(&death.reason.message, REASON_BYTES_MAX / 4);
        }
        let write = |death: &Death| {
            let mut put = Put::accepted(std::slice::from_ref(delivery), 0);
            for row in &mut put.deliveries {
                row.attempts = attempts;
                row.death = Some(death.clone());
            }
            Record::Put(put).write()
        };
        let body = write(&death);
        let excess = body.len().saturating_sub(self.record_bytes_max());
        if excess == 0 {
            return body.into();
        }
        let len = death.answer.len().saturating_sub(excess);
        death.answer.truncate(len);
        write(&death).into()
    }

    /// The dead letters after this position.
    pub(super) async fn list_dlq(&self, after: u64, max: usize) -> Result<Vec<DlqEntry>, Error> {
        let mut letters = Vec::new();
        let stream = &self.names.dead;
        let subjects = self.names.dlq_subjects();
        let mut from = after.saturating_add(1);
        while letters.len() < max {
            let next = self.api.next(stream, &subjects, from);
            let Some(stored) = next.await.map_err(unavailable)? else {
                break;
            };
            from = stored.sequence + 1;
            letters.extend(read(&stored));
        }
        Ok(letters)
    }

    /// The dead letter with this id, as it is stored.
    pub(super) async fn find_in_dlq(&self, id: DeliveryId) -> Result<Option<StreamMessage>, Error> {
        let subject = self.names.dlq_subject(id);
        let stored = self.api.last(&self.names.dead, &subject).await;
        stored.map_err(unavailable)
    }

    /// Queues a dead letter on this node: writes a record of it, then deletes the letter. If two nodes do this at once, the one that
    /// deletes the letter gets the delivery.
    pub(super) async fn redrive(self: &Arc<Self>, id: DeliveryId) -> Result<bool, Error> {
        let Some(stored) = self.find_in_dlq(id).await? else {
            return Ok(false);
        };
        let Some(letter) = read(&stored) else {
            return Ok(false);
        };
        let charge = DeadCharge::of(&letter);
        let delivery = Delivery {
            not_before: None,
            is_redriven: true,
            ..letter.delivery
        };
        let deliveries = vec![delivery];
        let key = BatchKey { id, is_one: true };
        let batch = Arc::new(Batch::new(key, [id], Place::Nowhere));
        let lanes = {
            let mut held = self.held.lock();
            if held.batches.contains_key(&key) {
                // Another redrive is in progress or has completed.
                return Ok(false);
            }
            let lanes = held.lease_table.admit(&deliveries, None)?;
            held.batches.insert(key, Arc::clone(&batch));
            held.begin_dead_change();
            lanes
        };
        let shared = Arc::clone(self);
        let redriving = self.tasks.spawn(async move {
            let now = shared.clock.now();
            let body = Record::Put(Put::accepted(&deliveries, now)).write();
            let mut kept = batch.kept.lock().await;
            let moved = shared.exchange(&batch, body.into(), stored.sequence).await;
            let mut held = shared.held.lock();
            match moved {
                Ok(Some(sequence)) => {
                    kept.place = Place::At(sequence);
                    let redriven = (Change::Redriven, now);
                    held.insert(&batch, deliveries, lanes, now.., redriven);
                    held.end_dead_change(-1);
                    held.dead_usage.remove(&charge);
                }
                Ok(None) | Err(_) => {
                    held.end_dead_change(0);
                    held.forget(&batch);
                    for (lane, room) in &lanes {
                        held.lease_table.release_room(lane, *room);
                    }
                }
            }
            shared.meters.update(&mut held);
            drop(held);
            shared.changed.notify_one();
            moved.map(|moved| moved.is_some())
        });
        redriving
            .await
            .unwrap_or_else(|_| Err(unavailable("the node is shutting down")))
    }

    /// Writes a record and deletes the letter. Returns the sequence of the record; `None` when another node was faster.
    async fn exchange(
        &self,
        batch: &Batch,
        body: Bytes,
        letter: u64,
    ) -> Result<Option<u64>, Error> {
        let put = self.put(batch, &self.session, 0, body).await;
        let sequence = match put {
            Ok(Fenced::Done(sequence)) => sequence,
            Ok(Fenced::Moved) => return Ok(None),
            Err(failed) => return Err(self.put_error(failed)),
        };
        fault_point!("jetstream.redrive.put");
        match self.api.delete(&self.names.dead, letter).await {
            Ok(Fenced::Done(())) => {
                fault_point!("jetstream.redrive.deleted");
                Ok(Some(sequence))
            }
            Ok(Fenced::Moved) => {
                let deleted = self.api.delete(&self.names.held, sequence).await;
                deleted.map_err(unavailable)?;
                Ok(None)
            }
            Err(failed) => {
                // The next sweep resolves this, depending on whether the dead letter still exists.
                self.sweep.notify_one();
                Err(unavailable(failed))
            }
        }
    }

    /// Deletes a dead letter.
    pub(super) async fn purge(&self, id: DeliveryId) -> Result<bool, Error> {
        let Some(stored) = self.find_in_dlq(id).await? else {
            return Ok(false);
        };
        self.held.lock().begin_dead_change();
        fault_point!("jetstream.purge.before");
        let deleted = self.api.delete(&self.names.dead, stored.sequence).await;
        fault_point!("jetstream.purge.done");
        let is_purged = deleted.map(|deleted| deleted == Fenced::Done(()));
        let mut held = self.held.lock();
        held.end_dead_change(if is_purged == Ok(true) { -1 } else { 0 });
        if is_purged == Ok(true)
            && let Some(letter) = read(&stored)
        {
            held.dead_usage.remove(&DeadCharge::of(&letter));
        }
        self.meters.update(&mut held);
        is_purged.map_err(unavailable)
    }
}

/// Reads a letter. One that cannot be read is logged and kept.
pub(super) fn read(stored: &StreamMessage) -> Option<DlqEntry> {
    let letter = || {
        let Ok(Record::Put(put)) = Record::read(&stored.body) else {
            return None;
        };
        let delivery = put.deliveries(|_| true).pop()?;
        let row = put.deliveries.into_iter().next()?;
        let death = row.death?;
        Some(DlqEntry {
            position: stored.sequence,
            delivery,
            attempts: row.attempts,
            died_at: system_time(death.at),
            reason: death.reason,
            answer: death.answer,
        })
    };
    let letter = letter();
    if letter.is_none() {
        tracing::error!(
            subject = stored.subject,
            sequence = stored.sequence,
            "a dead letter cannot be read: another version or program wrote it"
        );
    }
    letter
}
