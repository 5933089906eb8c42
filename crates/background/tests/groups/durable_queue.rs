//! An at-least-once queue in memory. The real ones need threads or servers, which do not follow a paused clock.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use boxed_async::boxed_async;
use parking_lot::Mutex;
use protocol::{Effect, Space};
use queue::backend::{Backlog, memory};
use queue::{
    Audit, Delivery, DeliveryGuarantee, DeliveryId, DlqEntry, Error, Lease, LeasedDelivery,
    Location, MemoryQueue, Outcome, Permits, Queue, Slots, Stats,
};
use store::{Revision, Store, Transaction, unless_conflict};
use support::clock;
use tokio::time::Instant;

use crate::store::{Connection, Fault, unavailable};

pub(crate) const LEASE_TIMEOUT: Duration = Duration::from_mins(10);

/// A node's queue. It shares the faults of the node's store connection, like a queue in etcd.
#[derive(Debug)]
pub(crate) struct DurableQueue {
    memory: MemoryQueue,
    disk: Mutex<Disk>,
    connection: Arc<Connection>,
    is_closed: AtomicBool,
}

/// What survives a crash.
#[derive(Debug, Clone)]
pub(crate) struct Disk {
    /// In the store, a queue can accept deliveries together with a transaction.
    location: Location,
    deliveries: Vec<Delivery>,
    queued_at: HashMap<DeliveryId, Instant>,
    /// Settled deliveries, which a crash brings back until the next write removes them.
    settled: Vec<DeliveryId>,
    dead_letters: Vec<DlqEntry>,
    last_position: u64,
}

pub(crate) fn memory_queue() -> MemoryQueue {
    let limits = memory::Limits {
        len_max: 1_000,
        bytes_max: 64 << 20,
        function_share: 1.0,
        space_share: 1.0,
        lease_timeout: LEASE_TIMEOUT,
    };
    MemoryQueue::new(limits, memory::Meters::none())
}

impl DurableQueue {
    pub(crate) fn open(mut disk: Disk, connection: Arc<Connection>) -> Self {
        let memory = memory_queue();
        memory.try_enqueue(disk.deliveries.clone()).unwrap();
        disk.settled.clear();
        Self {
            memory,
            disk: Mutex::new(disk),
            connection,
            is_closed: AtomicBool::new(false),
        }
    }

    /// Returns what the node's next process will find.
    pub(crate) fn take_disk(&self) -> Disk {
        self.is_closed.store(true, Ordering::Relaxed);
        self.disk.lock().clone()
    }

    fn accept(&self, deliveries: Vec<Delivery>) -> Result<(), Error> {
        self.memory.try_enqueue(deliveries.clone())?;
        let mut disk = self.disk.lock();
        disk.sync();
        for delivery in deliveries {
            if disk.deliveries.iter().all(|known| known.id != delivery.id) {
                disk.queued_at.insert(delivery.id, Instant::now());
                disk.deliveries.push(delivery);
            }
        }
        Ok(())
    }
}

impl Disk {
    pub(crate) fn new(location: Location) -> Self {
        Self {
            location,
            deliveries: Vec::new(),
            queued_at: HashMap::new(),
            settled: Vec::new(),
            dead_letters: Vec::new(),
            last_position: 0,
        }
    }

    fn sync(&mut self) {
        let settled = std::mem::take(&mut self.settled);
        self.deliveries
            .retain(|delivery| !settled.contains(&delivery.id));
    }

    fn remove(&mut self, id: DeliveryId) -> Option<Delivery> {
        self.sync();
        self.deliveries
            .extract_if(.., |delivery| delivery.id == id)
            .next()
    }

    fn remove_dead_letter(&mut self, id: DeliveryId) -> Option<DlqEntry> {
        self.dead_letters
            .extract_if(.., |entry| entry.delivery.id == id)
            .next()
    }
}

#[boxed_async]
impl Queue for DurableQueue {
    fn guarantee(&self) -> DeliveryGuarantee {
        DeliveryGuarantee::AtLeastOnce
    }

    fn location(&self) -> Location {
        self.disk.lock().location
    }

    async fn enqueue_with(
        &self,
        deliveries: Vec<Delivery>,
        transaction: Transaction,
    ) -> Result<Option<Revision>, Error> {
        if self.location() != Location::Store {
            return Ok(None);
        }
        let commit = async {
            if self.is_closed.load(Ordering::Relaxed) {
                return Err(unavailable(Effect::Refused));
            }
            let revision = self.connection.records.commit(transaction).await?;
            self.accept(deliveries).unwrap();
            Ok(revision)
        };
        let written = self
            .connection
            .write(self.connection.next_fault(), commit)
            .await;
        unless_conflict(written).map_err(|error| match error.effect() {
            Effect::Refused => Error::Unavailable(error.to_string()),
            _ => Error::MayBeAccepted(error.to_string()),
        })
    }

    async fn enqueue(&self, deliveries: Vec<Delivery>) -> Result<(), Error> {
        let why = "injected fault".to_owned();
        match self.connection.next_fault() {
            Some((Fault::Down, _)) => Err(Error::Unavailable(why)),
            Some((Fault::LostRequests, _)) => Err(Error::MayBeAccepted(why)),
            Some((Fault::LostResponses, _)) => {
                self.accept(deliveries).and(Err(Error::MayBeAccepted(why)))
            }
            _ => self.accept(deliveries),
        }
    }

    async fn lease_with(
        &self,
        permits: Permits,
        slots: &dyn Slots,
    ) -> Result<Vec<LeasedDelivery>, Error> {
        let mut leases = self.memory.lease_with(permits, slots).await?;
        let disk = self.disk.lock();
        for leased in &mut leases {
            // A restart does not reset the age.
            leased.age = leased.age.max(disk.queued_at[&leased.lease.id].elapsed());
        }
        Ok(leases)
    }

    async fn ready(&self) {
        self.memory.ready().await;
    }

    async fn start(&self, lease: &Lease, must_store: bool) -> Result<(), Error> {
        self.memory.start(lease, must_store).await
    }

    async fn extend(&self, lease: &Lease) -> Result<(), Error> {
        self.memory.extend(lease).await
    }

    async fn settle(&self, lease: &Lease, outcome: Outcome) -> Result<(), Error> {
        self.memory.settle(lease, outcome.clone()).await?;
        let mut disk = self.disk.lock();
        match outcome {
            Outcome::Retry { .. } | Outcome::Wait { .. } => {}
            Outcome::Delivered | Outcome::Void | Outcome::Failed => disk.settled.push(lease.id),
            Outcome::DeadLetter { reason, answer } => {
                disk.last_position += 1;
                let entry = DlqEntry {
                    position: disk.last_position,
                    delivery: disk.remove(lease.id).unwrap(),
                    attempts: 1,
                    died_at: clock::now(),
                    reason,
                    answer,
                };
                disk.dead_letters.push(entry);
            }
        }
        Ok(())
    }

    async fn cancel(&self, id: DeliveryId) -> Result<bool, Error> {
        self.disk.lock().remove(id);
        self.memory.cancel(id).await
    }

    async fn list_dlq(&self, after: u64, max: usize) -> Result<Vec<DlqEntry>, Error> {
        let disk = self.disk.lock();
        let later = disk
            .dead_letters
            .iter()
            .filter(|entry| entry.position > after);
        Ok(later.take(max).cloned().collect())
    }

    async fn list_dlq_of(&self, _: &Space, after: u64, max: usize) -> Result<Vec<DlqEntry>, Error> {
        self.list_dlq(after, max).await
    }

    async fn find_in_dlq(&self, id: DeliveryId) -> Result<Option<DlqEntry>, Error> {
        let disk = self.disk.lock();
        Ok(disk
            .dead_letters
            .iter()
            .find(|entry| entry.delivery.id == id)
            .cloned())
    }

    async fn redrive(&self, id: DeliveryId) -> Result<bool, Error> {
        let Some(entry) = self.disk.lock().remove_dead_letter(id) else {
            return Ok(false);
        };
        self.accept(vec![Delivery {
            is_redriven: true,
            ..entry.delivery
        }])?;
        Ok(true)
    }

    async fn purge(&self, id: DeliveryId) -> Result<bool, Error> {
        Ok(self.disk.lock().remove_dead_letter(id).is_some())
    }

    fn stats(&self) -> Stats {
        self.memory.stats()
    }

    fn waiting_of(&self, space: &Space) -> usize {
        self.memory.waiting_of(space)
    }

    fn has_waiting(&self, id: DeliveryId) -> bool {
        self.memory.has_waiting(id)
    }

    fn promote(&self, id: DeliveryId) -> bool {
        self.memory.promote(id)
    }

    fn backlogs(&self) -> Vec<Backlog> {
        self.memory.backlogs()
    }

    async fn audit(&self) -> Result<Audit, Error> {
        self.memory.audit().await
    }
}
