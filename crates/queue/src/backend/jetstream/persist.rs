//! Persists changes to a batch: rewrites its record with the remaining deliveries, or deletes it once all have
//! finished.
//!
//! Both requests specify the record's sequence. A takeover replaces the record, so they have no effect afterwards,
//! however late they arrive.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_nats::HeaderMap;
use bytes::Bytes;
use support::Backoff;
use tokio::time::timeout_at;

use super::Shared;
use super::api::{DELIVERIES, Fenced, OWNER, RequestError, STARTS};
use super::held::{Batch, Place, StoredRecord, record};
use crate::backend::Change;

/// The pauses between attempts to write a record or a dead letter.
pub(super) const WRITE_BACKOFF: Backoff =
    Backoff::capped(Duration::from_millis(20), Duration::from_secs(1));

/// A record belongs to another node now, or was deleted by hand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Lost;

/// The holder of a record that this node lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NewOwner {
    /// Another session.
    OtherNode,
    /// The record is gone.
    Nobody,
}

/// The result of one attempt.
enum Step {
    Persisted,
    Lost(NewOwner),
    /// The write failed, or its result is unknown.
    Later(RequestError),
}

impl Shared {
    /// Writes the changes to a batch. Returns when they are written or the batch is lost. After the operation timeout,
    /// returns `Ok` and continues in the background.
    pub(super) async fn persist(self: &Arc<Self>, batch: Arc<Batch>) -> Result<(), Lost> {
        self.persist_in_time(batch).await.unwrap_or(Ok(()))
    }

    /// Like [`Shared::persist`], but returns `None` if the changes are not written yet. Either the write continues in
    /// the background, or the node is shutting down and its deliveries will be taken over.
    pub(super) async fn persist_in_time(
        self: &Arc<Self>,
        batch: Arc<Batch>,
    ) -> Option<Result<(), Lost>> {
        let deadline = self.api.deadline();
        let shared = Arc::clone(self);
        let writing = self
            .tasks
            .spawn(async move { shared.persist_until_done(&batch).await });
        timeout_at(deadline, writing).await.ok()?.ok()
    }

    /// Like [`Shared::persist`], without a time limit.
    pub(super) async fn persist_until_done(&self, batch: &Arc<Batch>) -> Result<(), Lost> {
        let version = batch.version();
        // The holder of the lock also writes the changes of the waiting tasks.
        let mut kept = batch.kept.lock().await;
        let mut is_in_doubt = false;
        let mut backoff = WRITE_BACKOFF;
        loop {
            match kept.place {
                Place::Lost => return Err(Lost),
                Place::Ended => return Ok(()),
                _ if kept.version >= version => return Ok(()),
                Place::Nowhere => return Ok(()),
                Place::At(sequence) => {
                    match self.step(batch, &mut kept, sequence, is_in_doubt).await {
                        Step::Persisted => return Ok(()),
                        Step::Lost(new_owner) => {
                            kept.place = Place::Lost;
                            drop(kept);
                            self.drop_lost_batch(batch, new_owner);
                            return Err(Lost);
                        }
                        Step::Later(failed) => {
                            is_in_doubt |= matches!(failed, RequestError::Unknown(_));
                            self.warnings.ends.warn(|more| {
                                tracing::warn!(error = %failed, more, "cannot record the end of a delivery in NATS, retrying");
                            });
                        }
                    }
                }
            }
            tokio::select! {
                () = self.stop.cancelled() => return Ok(()),
                () = backoff.sleep() => {}
            }
        }
    }

    async fn step(
        &self,
        batch: &Arc<Batch>,
        kept: &mut StoredRecord,
        sequence: u64,
        is_in_doubt: bool,
    ) -> Step {
        let (version, left) = {
            let held = self.held.lock();
            (batch.version(), held.remaining(batch))
        };
        let sent_before = std::mem::replace(&mut kept.sent_version, version);
        fault_point!("jetstream.tell.before");
        let result = if left.is_empty() {
            let deleted = self.api.delete(&self.names.held, sequence).await;
            deleted.map(|fenced| match fenced {
                Fenced::Done(()) => Fenced::Done(Place::Ended),
                Fenced::Moved => Fenced::Moved,
            })
        } else {
            let put = self
                .replace(batch, &self.session, sequence, record(&left).into())
                .await;
            put.map(|fenced| match fenced {
                Fenced::Done(sequence) => Fenced::Done(Place::At(sequence)),
                Fenced::Moved => Fenced::Moved,
            })
        };
        match result {
            Ok(Fenced::Done(place)) => {
                fault_point!("jetstream.tell.done");
                (kept.place, kept.version) = (place, version);
                if place == Place::Ended {
                    self.ended(batch, sequence);
                }
                Step::Persisted
            }
            Ok(Fenced::Moved) => {
                kept.sent_version = sent_before;
                let may_be_ended = left.is_empty() && is_in_doubt;
                self.find(batch, kept, sequence, may_be_ended).await
            }
            Err(failed) => Step::Later(failed),
        }
    }

    /// Looks up a record that is no longer at its expected sequence. `may_be_ended` means that a deletion received no
    /// response.
    async fn find(
        &self,
        batch: &Arc<Batch>,
        kept: &mut StoredRecord,
        sequence: u64,
        may_be_ended: bool,
    ) -> Step {
        let stream = &self.names.held;
        let subject = self.names.batch(batch.key);
        match self.api.last_since(stream, &subject, sequence).await {
            Ok(Some(stored)) if stored.owner == self.session => {
                // An unanswered attempt of this node has written it.
                kept.place = Place::At(stored.sequence);
                let reason = "the record was written by an attempt that was not answered";
                Step::Later(RequestError::Unavailable(reason.to_owned()))
            }
            Ok(None) if may_be_ended => {
                kept.place = Place::Ended;
                self.ended(batch, sequence);
                Step::Persisted
            }
            Ok(Some(_)) => Step::Lost(NewOwner::OtherNode),
            Ok(None) => Step::Lost(NewOwner::Nobody),
            Err(failed) => Step::Later(failed),
        }
    }

    fn ended(&self, batch: &Arc<Batch>, sequence: u64) {
        let mut held = self.held.lock();
        held.forget(batch);
        held.ended.note(batch.key, sequence);
    }

    /// Writes the record of a batch under a session, in place of the one with the expected sequence.
    pub(super) async fn put(
        &self,
        batch: &Batch,
        owner: &str,
        expected: u64,
        body: Bytes,
    ) -> Result<Fenced<u64>, RequestError> {
        let subject = self.names.batch(batch.key);
        let deadline = self.api.deadline();
        let mut headers = self.headers(batch);
        headers.insert(OWNER, owner);
        let put = self
            .api
            .put(&subject, Some(expected), headers, body, deadline);
        put.await
    }

    pub(super) fn headers(&self, batch: &Batch) -> HeaderMap {
        let mut headers = self.owner_headers();
        headers.insert(STARTS, "1");
        if !batch.key.is_one {
            headers.insert(DELIVERIES, batch.names());
        }
        headers
    }

    /// The headers of the records that this session writes.
    pub(super) fn owner_headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(OWNER, self.session.as_str());
        headers
    }

    /// Drops a batch that this node no longer holds, and invalidates its leases.
    ///
    /// If peers may have considered this node dead, a missing record was taken over and finished. Otherwise no takeover
    /// was possible, so its deliveries are not counted as given up, and the next audit reports them as missing.
    pub(super) fn drop_lost_batch(&self, batch: &Arc<Batch>, new_owner: NewOwner) {
        let is_explained = new_owner == NewOwner::OtherNode
            || !self.sessions.is_held()
            || batch.may_be_taken_over.load(Ordering::Acquire);
        let began = {
            let mut held = self.held.lock();
            let (all, began) = held.forget(batch);
            if is_explained {
                held.ledger.note(Change::GivenUp, all);
            }
            self.meters.update(&mut held);
            began
        };
        if began > 0 {
            self.meters.lost.increment(began as u64);
            self.warnings.taken_over.warn(|more| {
                tracing::warn!(
                    began, more,
                    "another node took over deliveries that run here, because this node's heartbeats were missing: they run twice"
                );
            });
        }
        self.changed.notify_one();
    }
}
