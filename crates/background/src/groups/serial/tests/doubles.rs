//! A store that counts operations and fails a chosen commit, and a queue that shares that store, as on etcd.

use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use parking_lot::Mutex;
use protocol::{Effect, Space};
use queue::backend::{Audit, Backlog, DlqEntry, Error, Lease, Stats};
use queue::{
    Delivery, DeliveryGuarantee, DeliveryId, LeasedDelivery, Location, MemoryQueue, Outcome,
    Permits, Queue, Slots,
};
use store::{
    Entry, Error as StoreError, Listing, MemoryStore, Revision, Store, Transaction, Watch,
    unless_conflict,
};

/// The operations that a node has sent to the store.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct Cost {
    pub(super) commits: usize,
    pub(super) writes: usize,
    pub(super) reads: usize,
    /// The reads for which etcd visits all keys of a group.
    pub(super) scans: usize,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Fault {
    /// The number of commits that succeed first.
    pub(super) after: usize,
    /// Whether the failed commit takes effect.
    pub(super) is_stored: bool,
    /// Whether the node never reaches the store again.
    pub(super) is_crash: bool,
}

/// One node's connection to the store.
#[derive(Debug, Default)]
pub(super) struct Connection {
    pub(super) records: Arc<MemoryStore>,
    pub(super) cost: Mutex<Cost>,
    pub(super) fault: Mutex<Option<Fault>>,
    pub(super) has_crashed: Mutex<bool>,
}

#[derive(Debug)]
pub(super) struct TestQueue {
    pub(super) deliveries: MemoryQueue,
    pub(super) store: Arc<Connection>,
    pub(super) location: Location,
    pub(super) guarantee: DeliveryGuarantee,
}

impl Connection {
    fn reach(&self, count: impl FnOnce(&mut Cost)) -> Result<&MemoryStore, StoreError> {
        if *self.has_crashed.lock() {
            return Err(unavailable(Effect::Refused));
        }
        count(&mut self.cost.lock());
        Ok(&self.records)
    }

    fn due_fault(&self) -> Option<Fault> {
        let mut fault = self.fault.lock();
        let due = fault.take_if(|fault| fault.after == 0);
        if let Some(later) = &mut *fault {
            later.after -= 1;
        }
        due
    }
}

#[boxed_async]
impl Store for Connection {
    async fn get(&self, key: &str) -> Result<Option<Entry>, StoreError> {
        self.reach(|cost| cost.reads += 1)?.get(key).await
    }

    async fn list(&self, prefix: &str) -> Result<Listing, StoreError> {
        self.reach(|cost| cost.reads += 1)?.list(prefix).await
    }

    async fn list_page(
        &self,
        prefix: &str,
        after: Option<&str>,
        max: usize,
    ) -> Result<Vec<Entry>, StoreError> {
        let is_scan = prefix.starts_with("groups/") && prefix.ends_with('/');
        let records = self.reach(|cost| {
            cost.reads += 1;
            cost.scans += usize::from(is_scan);
        })?;
        records.list_page(prefix, after, max).await
    }

    async fn list_range(
        &self,
        prefix: &str,
        range: (Option<&str>, &str),
        max: usize,
    ) -> Result<Vec<Entry>, StoreError> {
        let records = self.reach(|cost| cost.reads += 1)?;
        records.list_range(prefix, range, max).await
    }

    async fn count(&self, prefix: &str) -> Result<usize, StoreError> {
        self.reach(|_| {})?.count(prefix).await
    }

    async fn commit(&self, transaction: Transaction) -> Result<Revision, StoreError> {
        let records = self.reach(|cost| {
            cost.commits += 1;
            cost.writes += transaction.writes.len();
        })?;
        let Some(fault) = self.due_fault() else {
            return records.commit(transaction).await;
        };
        *self.has_crashed.lock() = fault.is_crash;
        if fault.is_stored {
            records.try_commit(transaction).await?;
        }
        Err(unavailable(Effect::Interrupted))
    }

    fn watch(&self, prefix: &str, after: Revision) -> Watch {
        self.records.watch(prefix, after)
    }

    fn staleness(&self) -> Duration {
        Duration::ZERO
    }
}

#[boxed_async]
impl Queue for TestQueue {
    fn guarantee(&self) -> DeliveryGuarantee {
        self.guarantee
    }

    fn location(&self) -> Location {
        self.location
    }

    async fn enqueue(&self, deliveries: Vec<Delivery>) -> Result<(), Error> {
        self.deliveries.enqueue(deliveries).await
    }

    /// Loses the deliveries if the outcome of the commit is unknown.
    async fn enqueue_with(
        &self,
        deliveries: Vec<Delivery>,
        transaction: Transaction,
    ) -> Result<Option<Revision>, Error> {
        let committed = unless_conflict(self.store.commit(transaction).await);
        let revision = committed.map_err(|error| Error::MayBeAccepted(error.to_string()))?;
        if revision.is_some() {
            self.deliveries.enqueue(deliveries).await?;
        }
        Ok(revision)
    }

    async fn lease_with(
        &self,
        permits: Permits,
        slots: &dyn Slots,
    ) -> Result<Vec<LeasedDelivery>, Error> {
        self.deliveries.lease_with(permits, slots).await
    }

    async fn ready(&self) {
        self.deliveries.ready().await;
    }

    async fn start(&self, lease: &Lease, must_store: bool) -> Result<(), Error> {
        self.deliveries.start(lease, must_store).await
    }

    async fn extend(&self, lease: &Lease) -> Result<(), Error> {
        self.deliveries.extend(lease).await
    }

    async fn settle(&self, lease: &Lease, outcome: Outcome) -> Result<(), Error> {
        self.deliveries.settle(lease, outcome).await
    }

    async fn cancel(&self, id: DeliveryId) -> Result<bool, Error> {
        self.deliveries.cancel(id).await
    }

    async fn list_dlq(&self, after: u64, max: usize) -> Result<Vec<DlqEntry>, Error> {
        self.deliveries.list_dlq(after, max).await
    }

    async fn list_dlq_of(
        &self,
        space: &Space,
        after: u64,
        max: usize,
    ) -> Result<Vec<DlqEntry>, Error> {
        self.deliveries.list_dlq_of(space, after, max).await
    }

    async fn find_in_dlq(&self, id: DeliveryId) -> Result<Option<DlqEntry>, Error> {
        self.deliveries.find_in_dlq(id).await
    }

    async fn redrive(&self, id: DeliveryId) -> Result<bool, Error> {
        self.deliveries.redrive(id).await
    }

    async fn purge(&self, id: DeliveryId) -> Result<bool, Error> {
        self.deliveries.purge(id).await
    }

    fn stats(&self) -> Stats {
        self.deliveries.stats()
    }

    fn waiting_of(&self, space: &Space) -> usize {
        self.deliveries.waiting_of(space)
    }

    fn has_waiting(&self, id: DeliveryId) -> bool {
        self.deliveries.has_waiting(id)
    }

    fn promote(&self, id: DeliveryId) -> bool {
        self.deliveries.promote(id)
    }

    fn backlogs(&self) -> Vec<Backlog> {
        self.deliveries.backlogs()
    }

    async fn audit(&self) -> Result<Audit, Error> {
        self.deliveries.audit().await
    }
}

fn unavailable(effect: Effect) -> StoreError {
    let why = "an injected fault".to_owned();
    StoreError::Unavailable { why, effect }
}
