//! Accepts asynchronous invocations, creating one execution per idempotency key.
//!
//! Unless `atomic_enqueue.rs` applies, a node writes the record and its key, queues the invocation, and then responds.
//! A crash in between leaves a record with status `accepted` that no client knows about. Another request with the same
//! key waits briefly, then claims the record and queues the invocation itself. Its new fencing token invalidates any
//! delivery that the first node queued. The sweep removes unclaimed records and their keys.

use std::time::SystemTime;

use blob_store::JobBlobRecord;
use bytes::Bytes;
use protocol::execution::Status;
use protocol::time::unix_ms;
use protocol::{Execution, ExecutionId, FunctionId, Qualifier, Space};
use queue::Delivery;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use store::{Error as StoreError, Precondition, Revision, Transaction, Write, retry_on_conflict};
use support::Backoff;
use tokio::time::{Duration, Instant};

use super::atomic_enqueue::AtomicEnqueue;
use super::{Error, Executions, KEYS, Record, VersionedRecord, count, execution_key};
use crate::groups::Position;

/// The backoff while another request with the same key is queueing the execution.
const QUEUEING_BACKOFF: Backoff =
    Backoff::capped(Duration::from_micros(500), Duration::from_millis(50));

/// An asynchronous invocation that a client requests.
#[derive(Debug)]
pub struct NewExecution<'a> {
    pub space: &'a Space,
    pub function_id: &'a FunctionId,
    /// The version or alias that the caller named.
    pub qualifier: Option<&'a Qualifier>,
    /// The current time.
    pub accepted_at: SystemTime,
    /// The earliest time to start.
    pub not_before: Option<SystemTime>,
    /// The deadline to start.
    pub expires_at: SystemTime,
    /// The URL to notify when the execution finishes.
    pub callback: Option<&'a str>,
    /// The failed execution that this one retries.
    pub retry_of: Option<ExecutionId>,
    pub group: Option<&'a str>,
    pub key: Option<IdempotencyKey<'a>>,
}

/// A client's name for an invocation, so that repeated requests run it once.
#[derive(Debug)]
pub struct IdempotencyKey<'a> {
    /// The `Idempotency-Key`.
    pub text: &'a str,
    /// Reusing the key with a different payload is rejected.
    pub payload: &'a [u8],
}

/// The outcome of [`Executions::accept`].
#[derive(Debug)]
pub enum Accepted {
    /// The caller must queue the execution and then call [`Executions::mark_queued`], or [`Executions::withdraw`] on
    /// failure.
    New(Box<EnqueueClaim>),
    /// The execution was already queued or parked, by this request or an earlier one with the same key.
    Known(ExecutionId, Status),
    /// The key names this execution, whose record has expired.
    Expired(ExecutionId),
}

/// Where the delivery of a new execution is stored with its record.
pub(super) enum Placement<'a> {
    Parked(Parking<'a>),
    Queued(AtomicEnqueue<'a>),
}

/// How to park an execution that is delayed or must wait for its group.
pub(super) struct Parking<'a> {
    pub(super) make_delivery: &'a (dyn Fn(ExecutionId) -> Delivery + Sync),
    /// The position in the group, or `None` for a delayed execution.
    pub(super) position: Option<Position>,
    pub(super) workflow_name: Option<String>,
}

/// The right and obligation to queue an execution.
#[derive(Debug)]
pub struct EnqueueClaim {
    pub id: ExecutionId,
    /// The token that the delivery must carry.
    pub fencing_token: u32,
    space: Space,
    revision: Revision,
    record: Record,
}

/// The record of an idempotency key.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct KeyRecord {
    pub(super) execution: ExecutionId,
    /// SHA-256, in hexadecimal.
    payload: String,
    pub(super) created_at_ms: u64,
    /// The final status of an execution that a user has deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    deleted_as: Option<Status>,
}

impl KeyRecord {
    fn encode(&self) -> Bytes {
        serde_json::to_vec(self)
            .expect("a key's record can be serialized")
            .into()
    }
}

/// The state of an idempotency key.
enum KeyLookup {
    /// The key is unused or expired, and can be written under this precondition.
    Free(Precondition),
    Resolved(Accepted),
    /// The key's execution was removed concurrently.
    Removed,
    /// Another request is queueing the key's execution.
    BeingQueued(Box<VersionedRecord>),
}

impl Executions {
    /// Records a new execution, or finds the existing one for its idempotency key.
    ///
    /// # Errors
    /// Returns [`Error::KeyReused`], [`Error::Contended`] or [`Error::Store`], or [`Error::Failed`] if the space has too
    /// many keys. Nothing was accepted in any of these cases.
    ///
    /// # Cancel safety
    /// Dropping the future may leave an unacknowledged record. The next request with the same key claims it, or the
    /// sweep removes it.
    pub async fn accept(&self, new: &NewExecution<'_>) -> Result<Accepted, Error> {
        self.accept_with(new, None, None).await
    }

    /// Like [`Executions::accept`]. With a `placement`, the delivery is stored too, so the caller need not queue it.
    /// An `upload` becomes the execution's payload in the same commit.
    pub(super) async fn accept_with(
        &self,
        new: &NewExecution<'_>,
        mut placement: Option<&Placement<'_>>,
        upload: Option<&JobBlobRecord>,
    ) -> Result<Accepted, Error> {
        let claim_at = Instant::now() + self.settings.claim_after;
        let key = new.key.as_ref().map(|key| key_of(new, key));
        let payload = new
            .key
            .as_ref()
            .map(|key| hex::encode(Sha256::digest(key.payload)));
        let mut backoff = QUEUEING_BACKOFF;
        retry_on_conflict!("the execution with this Idempotency-Key", {
            let lookup = match (&key, &payload) {
                (Some(key), Some(payload)) => loop {
                    match self.look_up_key(new, key, payload).await? {
                        KeyLookup::BeingQueued(_) if Instant::now() < claim_at => {}
                        lookup => break lookup,
                    }
                    backoff.sleep().await;
                },
                _ => KeyLookup::Free(Precondition::Absent),
            };
            let outcome = match lookup {
                KeyLookup::Resolved(accepted) => return Ok(accepted),
                KeyLookup::Free(precondition) => {
                    self.admit(new, precondition).await?;
                    let key = key.as_ref().zip(payload.as_ref());
                    let (mut record, mut transaction) =
                        self.new_record(new, ExecutionId::at(new.accepted_at), key, precondition);
                    if let Some(upload) = upload {
                        record.attach_payload(upload, &mut transaction);
                    }
                    let queued = Accepted::Known(record.execution.id, Status::Queued);
                    match placement {
                        Some(Placement::Parked(parking)) => {
                            let stored = self.store_parked(record, transaction, parking);
                            match Box::pin(stored).await {
                                Err(Error::Store(StoreError::Precondition { .. })) => continue,
                                stored => return stored.map(|()| queued),
                            }
                        }
                        Some(Placement::Queued(queueing)) => {
                            if self.store_queued(record, transaction, queueing).await? {
                                return Ok(queued);
                            }
                            // Fall back to separate steps, where a conflict on another request's key cannot fail this
                            // one.
                            placement = None;
                            continue;
                        }
                        None => self.store_new(record, transaction).await,
                    }
                }
                KeyLookup::Removed => continue,
                KeyLookup::BeingQueued(stored) => self.claim(new.space, *stored, upload).await,
            };
            match outcome {
                Ok(claim) => {
                    let record = claim.record.clone();
                    let revision = claim.revision;
                    self.recent
                        .insert(VersionedRecord { record, revision })
                        .await;
                    return Ok(Accepted::New(Box::new(claim)));
                }
                Err(StoreError::Precondition { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        })
    }

    /// Marks an execution as queued. Acknowledge it to the client only after this succeeds.
    ///
    /// # Errors
    /// Returns [`Error::GivenUp`] or [`Error::Store`].
    pub async fn mark_queued(&self, claim: Box<EnqueueClaim>) -> Result<Status, Error> {
        let EnqueueClaim {
            id,
            fencing_token,
            space,
            ..
        } = *claim;
        let status_of = |record: &Record| {
            let status = record.execution.status;
            (status != Status::Accepted && record.fencing_token == fencing_token).then_some(status)
        };
        // If the execution starts on this node in the meantime, that write makes this one unnecessary.
        self.commits.wait_for_turn().await;
        let mut status = self.recent.inspect(id, status_of).await.flatten();
        if status.is_none() {
            let changed = self.change(&space, id, Duration::ZERO, |record| {
                // Otherwise it has already begun, or was cancelled or claimed.
                let is_own = record.execution.status == Status::Accepted
                    && record.fencing_token == fencing_token;
                is_own.then(|| {
                    record.execution.status = Status::Queued;
                    Vec::new()
                })
            });
            status = changed.await?.and_then(|(record, _)| status_of(&record));
        }
        let status = status.ok_or(Error::GivenUp(id))?;
        count(Status::Accepted);
        Ok(status)
    }

    /// Removes an execution that could not be queued, with its key.
    pub async fn withdraw(&self, claim: Box<EnqueueClaim>) {
        let EnqueueClaim {
            id,
            space,
            revision,
            mut record,
            ..
        } = *claim;
        let key = execution_key(&space, id);
        let release = record.release_payload_blob();
        let keys = [Some(key.clone()), record.key].into_iter().flatten();
        let transaction = Transaction {
            preconditions: vec![(key, Precondition::At(revision))],
            writes: keys.map(Write::Delete).chain(release).collect(),
        };
        self.recent.forget(id);
        if let Err(error) = self.commits.commit(transaction).await {
            tracing::info!(execution = %id, %error, "removing a refused execution failed, the sweep will remove it");
        }
    }

    /// Looks up a queued or finished execution by idempotency key. The status is `None` if its record has expired.
    pub(super) async fn find_by_key(
        &self,
        new: &NewExecution<'_>,
    ) -> Result<Option<(ExecutionId, Option<Status>)>, Error> {
        let Some(key) = &new.key else {
            return Ok(None);
        };
        let payload = hex::encode(Sha256::digest(key.payload));
        let key = key_of(new, key);
        Ok(match self.look_up_key(new, &key, &payload).await? {
            KeyLookup::Resolved(Accepted::Known(id, status)) => Some((id, Some(status))),
            KeyLookup::Resolved(Accepted::Expired(id)) => Some((id, None)),
            _ => None,
        })
    }

    /// Returns the job that was submitted with an idempotency key, while the key and the record are kept.
    ///
    /// # Errors
    /// Returns [`Error::Store`].
    pub async fn with_key(
        &self,
        space: &Space,
        function_id: &FunctionId,
        key: &str,
    ) -> Result<Option<Execution>, Error> {
        let Some(entry) = self.store.get(&key_in(space, function_id, key)).await? else {
            return Ok(None);
        };
        let stored = self
            .read(space, entry.decode::<KeyRecord>()?.execution)
            .await?;
        Ok(stored.map(|stored| Execution {
            idempotency_key: Some(key.to_owned()),
            ..stored.record.execution
        }))
    }

    /// Makes the record of a new execution, and a transaction that writes its idempotency key. Returns `None` if the key
    /// is in use, or the execution is not admitted.
    pub(super) async fn draft_if_new(
        &self,
        new: &NewExecution<'_>,
        id: ExecutionId,
    ) -> Result<Option<(Record, Transaction)>, Error> {
        let Some(key) = &new.key else {
            let is_admitted = self.admit(new, Precondition::Absent).await.is_ok();
            return Ok(is_admitted.then(|| self.new_record(new, id, None, Precondition::Absent)));
        };
        let payload = hex::encode(Sha256::digest(key.payload));
        let key = key_of(new, key);
        match self.look_up_key(new, &key, &payload).await {
            Ok(KeyLookup::Free(precondition)) if self.admit(new, precondition).await.is_ok() => Ok(
                Some(self.new_record(new, id, Some((&key, &payload)), precondition)),
            ),
            Ok(_) | Err(Error::KeyReused(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Checks that there is storage for a result, and counts a key that is not stored yet. A manual retry is exempt,
    /// because it frees the storage of a failed job.
    async fn admit(&self, new: &NewExecution<'_>, precondition: Precondition) -> Result<(), Error> {
        if new.retry_of.is_some() {
            return Ok(());
        }
        self.check_output_capacity(new.space)?;
        if new.key.is_some() && precondition == Precondition::Absent {
            self.key_quota.admit(new.space.as_str()).await?;
        }
        Ok(())
    }

    async fn look_up_key(
        &self,
        new: &NewExecution<'_>,
        key: &str,
        payload: &str,
    ) -> Result<KeyLookup, Error> {
        let Some(entry) = self.reads.get(key).await? else {
            return Ok(KeyLookup::Free(Precondition::Absent));
        };
        let at = Precondition::At(entry.revision);
        let Ok(key_record) = entry.decode::<KeyRecord>() else {
            return Ok(KeyLookup::Free(at));
        };
        if !self
            .is_key_current(new.space, &key_record, unix_ms(new.accepted_at))
            .await?
        {
            return Ok(KeyLookup::Free(at));
        }
        let id = key_record.execution;
        if key_record.payload != payload {
            return Err(Error::KeyReused(id));
        }
        Ok(match self.read(new.space, id).await? {
            // Either the execution was removed with its key, or only its record has expired.
            None => match self.store.get(key).await? {
                Some(current) if current.revision == entry.revision => {
                    let deleted = key_record
                        .deleted_as
                        .map(|status| Accepted::Known(id, status));
                    KeyLookup::Resolved(deleted.unwrap_or(Accepted::Expired(id)))
                }
                _ => KeyLookup::Removed,
            },
            Some(stored) => match stored.record.execution.status {
                Status::Accepted => KeyLookup::BeingQueued(Box::new(stored)),
                status => KeyLookup::Resolved(Accepted::Known(id, status)),
            },
        })
    }

    /// Copies the status of an execution that is about to be deleted into its key, so that a repeated request still learns
    /// that it has failed.
    pub(super) async fn keep_status_in_key(&self, record: &Record) -> Result<(), StoreError> {
        if let Some(key) = &record.key
            && let Some(entry) = self.store.get(key).await?
            && let Ok(mut key_record) = entry.decode::<KeyRecord>()
            && key_record.execution == record.execution.id
        {
            key_record.deleted_as = Some(record.execution.status);
            let unchanged = Some(Precondition::At(entry.revision));
            // After a conflict, the key has expired or names another execution.
            store::unless_conflict(self.store.put(key, key_record.encode(), unchanged).await)?;
        }
        Ok(())
    }

    /// Whether a key is within its window, or its execution has not finished.
    pub(super) async fn is_key_current(
        &self,
        space: &Space,
        key: &KeyRecord,
        now: u64,
    ) -> Result<bool, StoreError> {
        let age = Duration::from_millis(now.saturating_sub(key.created_at_ms));
        if age < self.settings.key_window {
            return Ok(true);
        }
        let stored = self.read_intact(space, key.execution).await?;
        Ok(stored.is_some_and(|stored| !stored.record.execution.status.is_end()))
    }

    /// Makes the record of a new execution, and a transaction that writes its key.
    fn new_record(
        &self,
        new: &NewExecution<'_>,
        id: ExecutionId,
        key: Option<(&String, &String)>,
        precondition: Precondition,
    ) -> (Record, Transaction) {
        let record = Record {
            execution: Execution {
                id,
                space: new.space.clone(),
                function_id: new.function_id.clone(),
                qualifier: new.qualifier.cloned(),
                group: new.group.map(str::to_owned),
                status: Status::Accepted,
                accepted_at_ms: unix_ms(new.accepted_at),
                accepted_by: self.node_name.to_string(),
                not_before_ms: new.not_before.map(unix_ms),
                ended_at_ms: None,
                attempts_made: 0,
                attempts: Vec::new(),
                error: None,
                callback: new.callback.map(str::to_owned),
                told: Vec::new(),
                retry_of: new.retry_of,
                retried_as: None,
                cancel_requested_at_ms: None,
                idempotency_key: None,
                workflow: None,
            },
            fencing_token: 1,
            attempts_used: 0,
            expires_at_ms: unix_ms(new.expires_at),
            is_synchronous: false,
            key: key.map(|(key, _)| key.clone()),
            has_pending_notifications: false,
            parked_bytes: None,
            member: None,
            workflow_name: None,
            attempts_before_turn: None,
            input: None,
            result_bytes: None,
            payload_blob: None,
            result_blob: None,
            progress: None,
            is_delayed: false,
            stored: Bytes::new(),
        };
        let mut transaction = Transaction::default();
        if let Some((key, payload)) = key {
            let key_record = KeyRecord {
                deleted_as: None,
                execution: id,
                payload: payload.clone(),
                created_at_ms: unix_ms(new.accepted_at),
            };
            transaction.preconditions.push((key.clone(), precondition));
            let write = Write::Put(key.clone(), key_record.encode());
            transaction.writes.push(write);
        }
        (record, transaction)
    }

    /// Writes the record of a new execution together with the transaction.
    async fn store_new(
        &self,
        record: Record,
        mut transaction: Transaction,
    ) -> Result<EnqueueClaim, StoreError> {
        let space = record.execution.space.clone();
        let id = record.execution.id;
        let key = execution_key(&space, id);
        let absent = (key.clone(), Precondition::Absent);
        transaction.preconditions.push(absent);
        transaction.writes.push(Write::Put(key, record.write()));
        let revision = self.commits.commit(transaction).await?;
        Ok(EnqueueClaim {
            id,
            fencing_token: record.fencing_token,
            space,
            revision,
            record,
        })
    }

    /// Like [`Executions::store_new`], with its delivery.
    async fn store_parked(
        &self,
        mut record: Record,
        transaction: Transaction,
        parking: &Parking<'_>,
    ) -> Result<(), Error> {
        let delivery = (parking.make_delivery)(record.execution.id);
        record.workflow_name.clone_from(&parking.workflow_name);
        match parking.position {
            Some(position) => {
                self.store_grouped(record, transaction, delivery, position)
                    .await
            }
            None => self.store_delayed(record, transaction, delivery).await,
        }
    }

    /// Takes over an execution that its node did not queue in time.
    async fn claim(
        &self,
        space: &Space,
        stored: VersionedRecord,
        upload: Option<&JobBlobRecord>,
    ) -> Result<EnqueueClaim, StoreError> {
        let VersionedRecord {
            mut record,
            revision,
        } = stored;
        record.fencing_token += 1;
        let id = record.execution.id;
        let key = execution_key(space, id);
        let mut transaction = Transaction {
            preconditions: vec![(key.clone(), Precondition::At(revision))],
            writes: Vec::new(),
        };
        if let Some(upload) = upload {
            record.attach_payload(upload, &mut transaction);
        }
        transaction.writes.push(Write::Put(key, record.write()));
        let revision = self.store.commit(transaction).await?;
        tracing::info!(execution = %id, node = record.execution.accepted_by, "execution not queued in time by the node that accepted it, queueing it here");
        Ok(EnqueueClaim {
            id,
            fencing_token: record.fencing_token,
            space: space.clone(),
            revision,
            record,
        })
    }
}

/// The store key for an idempotency key, which is hashed because it is arbitrary client input.
fn key_of(new: &NewExecution<'_>, key: &IdempotencyKey<'_>) -> String {
    key_in(new.space, new.function_id, key.text)
}

fn key_in(space: &Space, function_id: &FunctionId, key: &str) -> String {
    let hash = hex::encode(Sha256::digest(key));
    format!("{KEYS}{space}/{function_id}/{hash}")
}
