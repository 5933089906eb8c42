//! An at-most-once queue in memory. Waiting deliveries are lost when the process exits, and permanent failures are
//! counted but not kept.

use std::fmt;
use std::sync::Arc;

use boxed_async::boxed_async;
use metrics::{Counter, Gauge};
use parking_lot::Mutex;
use protocol::Space;
use tokio::sync::Notify;

use super::clock::Clock;
use super::counters::Ledger;
use super::lease_table::{Entry, LeaseTable, Status, micros};
pub use super::limits::Limits;
use super::limits::{count, room_of};
use super::record;
use super::{
    Audit, Backlog, Change, Counters, Delivery, DeliveryGuarantee, DeliveryId, DlqEntry, Error,
    Lease, LeasedDelivery, Outcome, Permits, Queue, Slots, Stats,
};

/// The metrics of a queue.
#[derive(Debug, Clone)]
pub struct Meters {
    /// Deliveries that wait.
    pub backlog: Gauge,
    /// Deliveries whose lease was lost, so that their outcome is unknown.
    pub lost: Counter,
    /// Counts of what happens to deliveries.
    pub changes: Counters,
}

/// A queue in memory. It does not repeat a delivery whose lease was lost, as that may have run.
pub struct MemoryQueue {
    clock: Clock,
    state: Mutex<State>,
    changed: Notify,
    meters: Meters,
}

struct State {
    table: LeaseTable<Arc<Delivery>>,
    ledger: Ledger,
}

impl MemoryQueue {
    pub fn new(limits: Limits, meters: Meters) -> Self {
        let clock = Clock::start();
        let state = State {
            table: LeaseTable::new(limits, 0, clock.now()),
            ledger: Ledger::new(meters.changes.clone()),
        };
        Self {
            clock,
            state: Mutex::new(state),
            changed: Notify::new(),
            meters,
        }
    }

    /// [`Queue::enqueue`] without `async`.
    ///
    /// # Errors
    /// [`Error::Full`]; nothing was accepted.
    pub fn try_enqueue(&self, deliveries: Vec<Delivery>) -> Result<(), Error> {
        self.change(|state, now| state.accept(deliveries, now))?;
        self.changed.notify_one();
        Ok(())
    }

    /// Updates the state, and adjusts the gauge by the difference, since other nodes in this process share the gauge.
    fn change<T>(&self, change: impl FnOnce(&mut State, u64) -> T) -> T {
        let mut state = self.state.lock();
        let before = count(state.table.stats().waiting);
        let result = change(&mut state, self.clock.now());
        let after = count(state.table.stats().waiting);
        self.meters.backlog.increment(after - before);
        result
    }

    /// Wakes the caller of [`Queue::ready`] after an attempt has started or ended, since its function may have another one now.
    fn notify_if_waiting(&self) {
        if self.stats().waiting > 0 {
            self.changed.notify_one();
        }
    }
}

#[boxed_async]
impl Queue for MemoryQueue {
    fn guarantee(&self) -> DeliveryGuarantee {
        DeliveryGuarantee::AtMostOnce
    }

    async fn enqueue(&self, deliveries: Vec<Delivery>) -> Result<(), Error> {
        self.try_enqueue(deliveries)
    }

    async fn lease_with(
        &self,
        permits: Permits,
        slots: &dyn Slots,
    ) -> Result<Vec<LeasedDelivery>, Error> {
        let (lost, taken, now) = self.change(|state, now| {
            let expired = state.table.expired(now);
            for lease in &expired {
                state.end(lease.id, Change::Lost);
            }
            (expired.len(), state.table.take(permits, slots, now), now)
        });
        if lost > 0 {
            tracing::error!(
                lost,
                "delivery leases expired, the outcome of the deliveries is unknown"
            );
            self.meters.lost.increment(lost as u64);
        }
        let leased = taken.into_iter().map(|entry| LeasedDelivery {
            lease: entry.lease,
            age: entry.kept.age_after(now.saturating_sub(entry.since)),
            delivery: entry.kept,
            attempts: entry.attempts,
            handling: entry.handling,
        });
        Ok(leased.collect())
    }

    async fn ready(&self) {
        let due = self.state.lock().table.next_due();
        match due {
            // A new, earlier deadline notifies `changed`, and the caller then waits again.
            Some(due) => tokio::select! {
                () = self.changed.notified() => {}
                () = tokio::time::sleep_until(self.clock.instant(due)) => {}
            },
            None => self.changed.notified().await,
        }
    }

    async fn start(&self, lease: &Lease, _must_store: bool) -> Result<(), Error> {
        let started = self.state.lock().table.start(lease);
        started.ok_or(Error::LeaseLost(*lease))?;
        self.notify_if_waiting();
        Ok(())
    }

    async fn extend(&self, lease: &Lease) -> Result<(), Error> {
        let is_held = self.state.lock().table.extend(lease, self.clock.now());
        is_held.ok_or(Error::LeaseLost(*lease))
    }

    async fn settle(&self, lease: &Lease, outcome: Outcome) -> Result<(), Error> {
        if !self.change(|state, now| state.settle(lease, &outcome, now)) {
            return Err(Error::LeaseLost(*lease));
        }
        self.notify_if_waiting();
        Ok(())
    }

    async fn cancel(&self, id: DeliveryId) -> Result<bool, Error> {
        let is_cancelled = self.change(|state, _| state.end(id, Change::Cancelled));
        if is_cancelled {
            self.notify_if_waiting();
        }
        Ok(is_cancelled)
    }

    async fn list_dlq(&self, _after: u64, _max: usize) -> Result<Vec<DlqEntry>, Error> {
        Ok(Vec::new())
    }

    async fn list_dlq_of(&self, _: &Space, _: u64, _: usize) -> Result<Vec<DlqEntry>, Error> {
        Ok(Vec::new())
    }

    async fn find_in_dlq(&self, _id: DeliveryId) -> Result<Option<DlqEntry>, Error> {
        Ok(None)
    }

    async fn redrive(&self, _id: DeliveryId) -> Result<bool, Error> {
        Ok(false)
    }

    async fn purge(&self, _id: DeliveryId) -> Result<bool, Error> {
        Ok(false)
    }

    fn stats(&self) -> Stats {
        self.state.lock().table.stats()
    }

    fn backlogs(&self) -> Vec<Backlog> {
        self.state.lock().table.backlogs()
    }

    fn waiting_of(&self, space: &Space) -> usize {
        self.state.lock().table.waiting_of(space)
    }

    fn has_waiting(&self, id: DeliveryId) -> bool {
        self.state.lock().table.has_waiting(id)
    }

    fn promote(&self, id: DeliveryId) -> bool {
        let mut state = self.state.lock();
        let is_waiting = state.table.promote(id, self.clock.now());
        if is_waiting {
            self.changed.notify_one();
        }
        is_waiting
    }

    async fn audit(&self) -> Result<Audit, Error> {
        let state = self.state.lock();
        Ok(Audit {
            counts: state.ledger.counts(),
            held: state.table.count() as u64,
        })
    }
}

impl fmt::Debug for MemoryQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryQueue")
            .field("stats", &self.stats())
            .finish_non_exhaustive()
    }
}

impl State {
    /// Accepts all deliveries or none, skipping duplicates.
    fn accept(&mut self, deliveries: Vec<Delivery>, now: u64) -> Result<(), Error> {
        let admitted = self.table.admit(&deliveries, None)?;
        for ((delivery, (lane, room)), since) in
            deliveries.into_iter().zip(admitted).zip(record::since(now))
        {
            let id = delivery.id;
            if self.table.entries.contains_key(&id) {
                self.table.release_room(&lane, room);
                continue;
            }
            let delay = delivery
                .not_before
                .map(|moment| moment.duration_since(support::clock::now()));
            let entry = Entry {
                lane,
                room: room_of(delivery.stored_len()),
                kept: Arc::new(delivery),
                attempts: 0,
                status: Status::Waiting,
                since,
                due: now + delay.and_then(Result::ok).map_or(0, micros),
                cached: None,
            };
            self.table.insert(id, entry, now);
            self.ledger.note(Change::Accepted, 1);
        }
        Ok(())
    }

    /// Ends a lease; false when it was lost.
    fn settle(&mut self, lease: &Lease, outcome: &Outcome, now: u64) -> bool {
        self.table.record(lease, outcome, now);
        let is_held = match *outcome {
            Outcome::Wait { .. } => self.table.put_back(lease),
            Outcome::Retry { after, .. } => self.table.requeue(lease, now + micros(after), now),
            _ => self.table.end_lease(lease) && self.table.remove(lease.id).is_some(),
        };
        self.ledger.note(outcome.change(), usize::from(is_held));
        is_held
    }

    /// Removes a delivery that waits or is leased; false when there is none.
    fn end(&mut self, id: DeliveryId, change: Change) -> bool {
        let is_removed = self.table.withdraw(id) && self.table.remove(id).is_some();
        self.ledger.note(change, usize::from(is_removed));
        is_removed
    }
}

impl Meters {
    /// Metrics that are not exported.
    pub fn none() -> Self {
        Self {
            backlog: Gauge::noop(),
            lost: Counter::noop(),
            changes: Counters::none(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use std::sync::atomic::AtomicU64;
    use std::sync::atomic::Ordering::Relaxed;

    use super::super::conformance;
    use super::*;
    use crate::audit;

    #[tokio::test(start_paused = true)]
    async fn passes_queue_conformance_suite() {
        let make = |limits| async move { MemoryQueue::new(limits, Meters::none()) };
        Box::pin(conformance::all(make)).await;
    }

    /// The gauge of the audit task shows a delivery that was forgotten, until it is back.
    #[tokio::test(start_paused = true)]
    async fn audit_reports_a_forgotten_delivery() {
        let queue = Arc::new(MemoryQueue::new(conformance::limits(), Meters::none()));
        let sent = conformance::deliveries("f", 3);
        queue.enqueue(sent.clone()).await.unwrap();
        let (drift, pending, done) = Default::default();
        let meters = audit::Meters {
            drift: Gauge::from_arc(Arc::<AtomicU64>::clone(&drift)),
            pending: Gauge::from_arc(Arc::<AtomicU64>::clone(&pending)),
            done: Counter::from_arc(Arc::<AtomicU64>::clone(&done)),
            failed: Counter::noop(),
        };
        let mut auditing = tokio::task::JoinSet::new();
        auditing.spawn(audit::run(audit::Args {
            queue: queue.clone(),
            interval: Duration::from_mins(1),
            node: "n1".into(),
            backend: "memory",
            meters,
        }));
        let next_audit = async |audits: u64| {
            tokio::time::sleep(Duration::from_mins(1)).await;
            assert_eq!(done.load(Relaxed), audits);
            [&drift, &pending].map(|gauge| f64::from_bits(gauge.load(Relaxed)))
        };
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(next_audit(2).await, [0.0, 3.0]);
        let forgotten = queue.state.lock().table.entries.remove(&sent[1].id);
        assert_eq!(next_audit(3).await, [1.0, 3.0]);
        assert!(queue.cancel(sent[0].id).await.unwrap());
        assert_eq!(next_audit(4).await, [1.0, 2.0]);
        let id = sent[1].id;
        let entry = forgotten.unwrap();
        queue.state.lock().table.entries.insert(id, entry);
        assert_eq!(next_audit(5).await, [0.0, 2.0]);
    }

    /// A queue that was filled has no lanes left when it is empty again.
    #[tokio::test(start_paused = true)]
    async fn an_empty_queue_has_no_lanes_left() {
        let queue = MemoryQueue::new(conformance::limits(), Meters::none());
        for function in 0..100 {
            let function = format!("f{function}");
            let deliveries = conformance::deliveries(&function, 3);
            queue.enqueue(deliveries).await.unwrap();
        }
        let permits = Permits {
            free: 1_000,
            total: 1_000,
        };
        for leased in queue.lease(permits).await.unwrap() {
            queue
                .settle(&leased.lease, Outcome::Delivered)
                .await
                .unwrap();
        }
        assert_eq!(queue.stats(), Stats::default());
        let table = format!("{:?}", queue.state.lock().table);
        let no_lanes = "FairQueue { lanes: {}, order: [], spaces: {}, leased: 0, borrowed: 0, without_permit: 0 }";
        assert!(table.contains(no_lanes), "{table}");
    }
}
