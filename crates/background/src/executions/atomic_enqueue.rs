//! Stores a new execution directly as `queued`, which saves the write that confirms its delivery. Such a record must
//! never exist without a delivery (ADR 0023):
//!
//! - If the queue shares the store's etcd, both are written in one transaction.
//! - A single node writes the delivery first. Its delivery loop waits for the record, and skips the delivery if none
//!   arrives.

use protocol::execution::Status;
use protocol::{Effect, ExecutionId, Failure, Space};
use queue::{Delivery, Location};
use store::{Error as StoreError, Precondition, Revision, Transaction, Write};

use super::{Error, Executions, Record, VersionedRecord, concurrent_change, count, execution_key};
use crate::quota_queue::QuotaQueue;

/// How a new execution is queued.
pub(super) struct AtomicEnqueue<'a> {
    pub(super) queue: &'a QuotaQueue,
    pub(super) make_delivery: &'a (dyn Fn(ExecutionId) -> Delivery + Sync),
}

impl AtomicEnqueue<'_> {
    /// Whether this combination of queue and store supports an atomic enqueue.
    pub(super) fn is_possible(&self, executions: &Executions) -> bool {
        match self.queue.inner().location() {
            Location::Store => true,
            // A write to etcd can take effect after the delivery loop has stopped waiting for it.
            Location::Disk => executions.store.etcd().is_none(),
            Location::Other => false,
        }
    }
}

impl Executions {
    /// Stores and queues a new execution, together with the transaction; false if a precondition failed.
    ///
    /// # Cancel safety
    /// After the future is dropped, the execution either runs or does not exist.
    pub(super) async fn store_queued(
        &self,
        mut record: Record,
        mut transaction: Transaction,
        queueing: &AtomicEnqueue<'_>,
    ) -> Result<bool, Error> {
        let queue = queueing.queue;
        let id = record.execution.id;
        record.execution.status = Status::Queued;
        let key = execution_key(&record.execution.space, id);
        transaction.writes.push(Write::Put(key, record.write()));
        let delivery = (queueing.make_delivery)(id);
        // The delivery waits for this lock before it looks for the record.
        let slot = self.recent.slot(id);
        let mut recent = slot.lock().await;
        let written = if queue.inner().location() == Location::Store {
            write_together(queue, delivery, transaction).await
        } else {
            self.write_in_order(queue, delivery, transaction).await
        };
        let Some(revision) = written? else {
            return Ok(false);
        };
        *recent = Some(VersionedRecord { record, revision });
        count(Status::Accepted);
        Ok(true)
    }

    /// Confirms that a missing record will never arrive, before its delivery is dropped. A single node may still be
    /// writing it after a client disconnect or a disk failure, so this check is ordered after the pending writes.
    pub(super) async fn confirm_unrecorded(
        &self,
        space: &Space,
        id: ExecutionId,
    ) -> Result<(), Error> {
        if self.store.etcd().is_some() {
            return Ok(());
        }
        let absent = Transaction {
            preconditions: vec![(execution_key(space, id), Precondition::Absent)],
            writes: Vec::new(),
        };
        match self.commits.commit(absent).await {
            Ok(_) => Ok(()),
            Err(StoreError::Precondition { .. }) => Err(concurrent_change().into()),
            Err(error) => Err(error.into()),
        }
    }

    async fn write_in_order(
        &self,
        queue: &QuotaQueue,
        delivery: Delivery,
        transaction: Transaction,
    ) -> Result<Option<Revision>, Failure> {
        let delivery_id = delivery.id;
        queue.enqueue(vec![delivery]).await?;
        let error = match self.commits.commit(transaction).await {
            Ok(revision) => return Ok(Some(revision)),
            Err(error) => error,
        };
        if error.effect() == Effect::Refused {
            self.remove_waiting(delivery_id).await;
        }
        match error {
            StoreError::Precondition { .. } => Ok(None),
            error => Err(Failure::from(&error)),
        }
    }
}

async fn write_together(
    queue: &QuotaQueue,
    delivery: Delivery,
    transaction: Transaction,
) -> Result<Option<Revision>, Failure> {
    let deliveries = vec![delivery];
    let _permits = queue.admit_queued(&deliveries).await?;
    let written = queue.inner().enqueue_with(deliveries, transaction).await;
    written.map_err(|error| Failure::from(&error))
}
