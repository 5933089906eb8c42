//! An at-most-once queue in the memory of the node. Waiting deliveries are lost with the process, and those that were given up are
//! only counted.

use std::cmp::Ordering;
use std::collections::{BinaryHeap, HashMap};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use metrics::{Counter, Gauge};
use parking_lot::Mutex;
use protocol::Space;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::books::Ledger;
use super::fair_queue::{FairQueue, LaneKey, Usage};
pub use super::limits::Limits;
use super::limits::{count, room};
use super::{
    Audit, Backlog, Change, Counters, Delivery, DeliveryGuarantee, DeliveryId, DlqEntry, Error,
    Lease, Leased, Outcome, Permits, Queue, Stats,
};

/// The metrics of a queue.
#[derive(Clone)]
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
    limits: Limits,
    state: Mutex<State>,
    changed: Notify,
    meters: Meters,
}

#[derive(Debug, Default)]
struct State {
    lanes: FairQueue<Waiting>,
    /// Deliveries whose pause has not ended, the first one due on top.
    paused: BinaryHeap<Paused>,
    leased: HashMap<DeliveryId, LeasedDelivery>,
    held: Usage,
    ledger: Ledger,
    epoch: u64,
    /// No lease expires before this.
    next_expiry: Option<Instant>,
}

#[derive(Debug)]
struct Waiting {
    delivery: Arc<Delivery>,
    since: Instant,
    attempts: u32,
}

#[derive(Debug)]
struct Paused {
    until: Instant,
    waiting: Waiting,
}

/// A leased delivery.
#[derive(Debug)]
struct LeasedDelivery {
    waiting: Waiting,
    epoch: u64,
    until: Instant,
}

impl MemoryQueue {
    /// Makes an empty queue.
    pub fn new(limits: Limits, meters: Meters) -> Self {
        let state = State {
            ledger: Ledger::new(meters.changes.clone()),
            ..State::default()
        };
        Self {
            limits,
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
        let now = Instant::now();
        let mut state = self.state.lock();
        let before = state.held.len;
        let result = state.take_all(deliveries, &self.limits, now);
        self.meters.update(before, &state);
        drop(state);
        if result.is_ok() {
            self.changed.notify_one();
        }
        result
    }
}

#[async_trait]
impl Queue for MemoryQueue {
    fn guarantee(&self) -> DeliveryGuarantee {
        DeliveryGuarantee::AtMostOnce
    }

    async fn enqueue(&self, deliveries: Vec<Delivery>) -> Result<(), Error> {
        self.try_enqueue(deliveries)
    }

    async fn lease(&self, mut permits: Permits) -> Result<Vec<Leased>, Error> {
        let now = Instant::now();
        let mut state = self.state.lock();
        let before = state.held.len;
        let lost = state.drop_expired(now);
        state.ledger.note(Change::Lost, lost);
        state.end_pauses(now);
        let mut leased = Vec::with_capacity(permits.free.min(state.held.len));
        while let Some(waiting) = state.lanes.take(permits, Waiting::bytes) {
            permits.free -= 1;
            leased.push(state.lease(waiting, now, self.limits.lease_timeout));
        }
        self.meters.update(before, &state);
        drop(state);
        if lost > 0 {
            tracing::error!(
                lost,
                "delivery leases expired, the outcome of the deliveries is unknown"
            );
            self.meters.lost.increment(lost as u64);
        }
        Ok(leased)
    }

    async fn ready(&self) {
        let due = self.state.lock().next_due();
        match due {
            // A shorter pause or lease notifies `changed` when it starts, and the caller comes back.
            Some(due) => tokio::select! {
                () = self.changed.notified() => {}
                () = tokio::time::sleep_until(due) => {}
            },
            None => self.changed.notified().await,
        }
    }

    async fn extend(&self, lease: &Lease) -> Result<(), Error> {
        let until = Instant::now() + self.limits.lease_timeout;
        let mut state = self.state.lock();
        match state.leased.get_mut(&lease.id) {
            Some(entry) if entry.epoch == lease.epoch => {
                entry.until = until;
                Ok(())
            }
            _ => Err(Error::LeaseLost(*lease)),
        }
    }

    async fn settle(&self, lease: &Lease, outcome: Outcome) -> Result<(), Error> {
        let now = Instant::now();
        let mut state = self.state.lock();
        let before = state.held.len;
        let Some(entry) = state.end_lease(lease) else {
            return Err(Error::LeaseLost(*lease));
        };
        state.ledger.note(outcome.change(), 1);
        if let Outcome::Retry { after, counts } = outcome {
            let mut waiting = entry.waiting;
            waiting.attempts -= u32::from(!counts);
            state.pause(waiting, now + after);
        }
        self.meters.update(before, &state);
        // The function may have another lease now.
        let has_waiting = state.held.len > 0;
        drop(state);
        if has_waiting {
            self.changed.notify_one();
        }
        Ok(())
    }

    async fn cancel(&self, id: DeliveryId) -> Result<bool, Error> {
        let mut state = self.state.lock();
        let before = state.held.len;
        let is_cancelled = state.cancel(id);
        state
            .ledger
            .note(Change::Cancelled, usize::from(is_cancelled));
        self.meters.update(before, &state);
        let must_notify = is_cancelled && state.held.len > 0;
        drop(state);
        if must_notify {
            self.changed.notify_one();
        }
        Ok(is_cancelled)
    }

    async fn list_dlq(&self, _after: u64, _max: usize) -> Result<Vec<DlqEntry>, Error> {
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
        let state = self.state.lock();
        Stats {
            waiting: state.held.len,
            waiting_bytes: state.held.bytes,
            leased: state.leased.len(),
            dead: 0,
        }
    }

    fn backlogs(&self) -> Vec<Backlog> {
        let state = self.state.lock();
        let paused = state.paused.iter().map(|paused| &paused.waiting);
        let waiting = state.lanes.items().chain(paused).map(|item| (item, false));
        let leased = state.leased.values().map(|leased| (&leased.waiting, true));
        Backlog::sum(waiting.chain(leased).map(|(item, is_leased)| {
            let delivery = &item.delivery;
            (
                &delivery.space,
                &delivery.function_id,
                is_leased,
                delivery.accepted_at,
            )
        }))
    }

    fn waiting_of(&self, space: &Space) -> usize {
        self.state.lock().lanes.waiting_of(space)
    }

    async fn audit(&self) -> Result<Audit, Error> {
        let state = self.state.lock();
        let held = state.lanes.len() + state.paused.len() + state.leased.len();
        Ok(Audit {
            books: state.ledger.books(),
            held: held as u64,
        })
    }
}

impl fmt::Debug for MemoryQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryQueue")
            .field("limits", &self.limits)
            .field("stats", &self.stats())
            .finish_non_exhaustive()
    }
}

impl State {
    /// Accepts all of these or none.
    fn take_all(
        &mut self,
        deliveries: Vec<Delivery>,
        limits: &Limits,
        now: Instant,
    ) -> Result<(), Error> {
        let added = limits.admit(&mut self.held, &mut self.lanes, &deliveries)?;
        self.ledger.note(Change::Accepted, deliveries.len());
        let wall = SystemTime::now();
        for (delivery, (key, _)) in deliveries.into_iter().zip(added) {
            let delay = delivery
                .not_before
                .and_then(|moment| moment.duration_since(wall).ok());
            let waiting = Waiting {
                delivery: Arc::new(delivery),
                since: now,
                attempts: 0,
            };
            match delay {
                Some(delay) => self.paused.push(Paused {
                    until: now + delay,
                    waiting,
                }),
                None => self.lanes.push(&key, waiting),
            }
        }
        Ok(())
    }

    fn lease(&mut self, mut waiting: Waiting, now: Instant, lease_timeout: Duration) -> Leased {
        self.held.remove(waiting.bytes());
        self.epoch += 1;
        let until = now + lease_timeout;
        let attempts = waiting.attempts;
        waiting.attempts += 1;
        let leased = Leased {
            lease: Lease {
                id: waiting.delivery.id,
                epoch: self.epoch,
            },
            delivery: Arc::clone(&waiting.delivery),
            attempts,
            age: now.saturating_duration_since(waiting.since),
        };
        self.next_expiry = Some(self.next_expiry.map_or(until, |next| next.min(until)));
        let entry = LeasedDelivery {
            waiting,
            epoch: self.epoch,
            until,
        };
        self.leased.insert(leased.lease.id, entry);
        leased
    }

    fn end_lease(&mut self, lease: &Lease) -> Option<LeasedDelivery> {
        let is_held = |entry: &LeasedDelivery| entry.epoch == lease.epoch;
        self.leased.get(&lease.id).filter(|entry| is_held(entry))?;
        let entry = self.leased.remove(&lease.id)?;
        self.lanes.end_lease(&LaneKey::of(&entry.waiting.delivery));
        Some(entry)
    }

    fn pause(&mut self, waiting: Waiting, until: Instant) {
        let bytes = waiting.bytes();
        // It was accepted before, so it is not refused now, even if it exceeds a limit.
        self.held.add(bytes);
        self.lanes.reserve(&LaneKey::of(&waiting.delivery), bytes);
        self.paused.push(Paused { until, waiting });
    }

    fn end_pauses(&mut self, now: Instant) {
        while self.paused.peek().is_some_and(|paused| paused.until <= now) {
            let Some(Paused { waiting, .. }) = self.paused.pop() else {
                return;
            };
            self.lanes.push(&LaneKey::of(&waiting.delivery), waiting);
        }
    }

    /// Drops deliveries whose lease expired, and returns their number.
    fn drop_expired(&mut self, now: Instant) -> usize {
        if self.next_expiry.is_none_or(|next| now < next) {
            return 0;
        }
        let expired: Vec<Lease> = self
            .leased
            .iter()
            .filter(|(_, entry)| entry.until <= now)
            .map(|(id, entry)| Lease {
                id: *id,
                epoch: entry.epoch,
            })
            .collect();
        for lease in &expired {
            self.end_lease(lease);
        }
        self.next_expiry = self.leased.values().map(|entry| entry.until).min();
        expired.len()
    }

    fn next_due(&self) -> Option<Instant> {
        let paused = self.paused.peek().map(|paused| paused.until);
        paused.into_iter().chain(self.next_expiry).min()
    }

    fn cancel(&mut self, id: DeliveryId) -> bool {
        if let Some(epoch) = self.leased.get(&id).map(|entry| entry.epoch) {
            return self.end_lease(&Lease { id, epoch }).is_some();
        }
        let matches = |waiting: &Waiting| waiting.delivery.id == id;
        let removed = match self.lanes.remove(matches) {
            Some(removed) => Some(removed),
            None => {
                let (cancelled, rest): (Vec<_>, Vec<_>) = std::mem::take(&mut self.paused)
                    .into_iter()
                    .partition(|paused| matches(&paused.waiting));
                self.paused = rest.into();
                let waiting = cancelled.into_iter().next().map(|paused| paused.waiting);
                waiting.map(|waiting| (LaneKey::of(&waiting.delivery), waiting))
            }
        };
        let Some((key, waiting)) = removed else {
            return false;
        };
        self.held.remove(waiting.bytes());
        self.lanes.release(&key, waiting.bytes());
        true
    }
}

impl Waiting {
    fn bytes(&self) -> usize {
        room(&self.delivery)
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

    /// Changes the gauge by the difference, as other nodes in this process add to the same gauge.
    fn update(&self, before: usize, state: &State) {
        self.backlog
            .increment(count(state.held.len) - count(before));
    }
}

impl fmt::Debug for Meters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Meters")
    }
}

impl PartialEq for Paused {
    fn eq(&self, other: &Self) -> bool {
        self.until == other.until
    }
}

impl Eq for Paused {}

impl PartialOrd for Paused {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The one that is due first is the greatest, so that it is on top of the heap.
impl Ord for Paused {
    fn cmp(&self, other: &Self) -> Ordering {
        other.until.cmp(&self.until)
    }
}

#[cfg(test)]
mod tests {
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
            interval: Duration::from_secs(60),
            node: "n1".into(),
            backend: "memory",
            meters,
        }));
        let next_audit = async |audits: u64| {
            tokio::time::sleep(Duration::from_secs(60)).await;
            assert_eq!(done.load(Relaxed), audits);
            [&drift, &pending].map(|gauge| f64::from_bits(gauge.load(Relaxed)))
        };
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(next_audit(2).await, [0.0, 3.0]);
        let forgotten = queue
            .state
            .lock()
            .lanes
            .remove(|waiting| waiting.delivery.ordinal == 1);
        assert_eq!(next_audit(3).await, [1.0, 3.0]);
        assert!(queue.cancel(sent[0].id).await.unwrap());
        assert_eq!(next_audit(4).await, [1.0, 2.0]);
        let (lane, waiting) = forgotten.unwrap();
        queue.state.lock().lanes.push(&lane, waiting);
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
        assert_eq!(
            format!("{:?}", queue.state.lock().lanes),
            "FairQueue { lanes: {}, order: [], spaces: {} }"
        );
    }
}
