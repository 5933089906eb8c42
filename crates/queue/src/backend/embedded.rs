//! An at-least-once queue on the node's disk. Accepted deliveries survive a crash.
//!
//! # Guarantees
//! - A delivery is synced to disk before `enqueue` returns.
//! - Its outcome is written immediately and synced within a second. Killing the process loses nothing, but a machine
//!   failure may repeat the last second of deliveries. The same applies to attempts, unless their start must be stored.
//! - Leases belong to the process, so unfinished deliveries are requeued after a restart.
//! - A batch that cannot be written is rejected, and does not reappear after a restart.
//!
//! # Layout
//! `record.rs` defines the journal's records and `segment.rs` its file format. `journal.rs` manages the files,
//! `writer.rs` is the thread that writes them, and `reserve.rs` sets space aside for a full disk. `index.rs` holds the
//! in-memory state, `replay.rs` rebuilds it at startup, and `read.rs` reads deliveries back.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use metrics::{Counter, Gauge};
use protocol::{FunctionId, Space};
use tokio::sync::Semaphore;

use super::limits::count;
use super::{
    Audit, Backlog, Bound, Change, Counters, DeadLetterShare, Delivery, DeliveryGuarantee,
    DeliveryId, DlqEntry, Error, Lease, LeasedDelivery, Limits, Location, Outcome, Permits, Queue,
    Slots, Stats,
};
use super::{clock, record};
use crate::delivery::log_throttle::LogThrottle;

mod audit;
mod disk;
mod export;
mod index;
mod journal;
mod read;
mod replay;
mod reserve;
mod segment;
#[cfg(test)]
mod tests;
mod writer;

use clock::Clock;
use disk::{Directory, Disk};
use index::{Index, Status, accepted, micros};
use journal::Journal;
use read::IndexedDlqEntry;
use record::{Death, Id, Put, Record};
use replay::Replay;
use reserve::Reserve;
use writer::{Job, OnDisk, Shared, Writer, closed};

pub use export::export;
pub use journal::OpenError;

/// The largest batch that is accepted, in bytes.
const BATCH_BYTES_MAX: usize = 64 << 20;
/// The maximum bytes waiting to be written. Callers beyond this limit wait.
const HANDOVER_BYTES_MAX: usize = 2 * BATCH_BYTES_MAX;

/// The settings of an embedded queue.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    pub limits: Limits,
    /// The journal size at which new deliveries are rejected. Finishing the existing ones may need a few more segments.
    pub disk_bytes_max: u64,
    /// The size of a file of the journal, 1 GiB at most.
    pub segment_bytes: u32,
    /// The size of the event cache, which saves reads for deliveries that are leased soon.
    pub cache_bytes: usize,
    /// The number of dead letters beyond which they count toward the backlogs.
    pub dead_len_max: usize,
    /// The size of dead letters beyond which they count toward the backlogs.
    pub dead_bytes_max: u64,
    /// How long dead letters are kept.
    pub dead_age_max: Duration,
}

/// The metrics of a queue.
#[derive(Debug, Clone)]
pub struct Meters {
    /// Deliveries that wait.
    pub backlog: Gauge,
    /// Dead letters that are kept.
    pub dead: Gauge,
    /// Bytes of the journal.
    pub bytes: Gauge,
    /// Expired leases, whose deliveries are repeated.
    pub lost: Counter,
    /// Dead letters that expired.
    pub dropped: Counter,
    /// Counts of what happens to deliveries.
    pub changes: Counters,
}

/// A queue in a directory of its own, for one process.
pub struct EmbeddedQueue {
    shared: Arc<Shared>,
    disk: Arc<dyn Disk>,
    /// Limits the bytes waiting to be written.
    handover: Arc<Semaphore>,
    disk_bytes_max: u64,
    drop_warnings: LogThrottle,
    writer: Option<std::thread::JoinHandle<()>>,
}

#[cfg(any(test, feature = "test-util"))]
impl Options {
    /// Small segments, so that tests have many, and large limits.
    pub fn for_tests() -> Self {
        Self {
            limits: Limits {
                len_max: 100_000,
                bytes_max: 1 << 30,
                function_share: 1.0,
                space_share: 1.0,
                lease_timeout: Duration::from_hours(1),
            },
            disk_bytes_max: 1 << 30,
            segment_bytes: 4_096,
            cache_bytes: 4_096,
            dead_len_max: 1_000,
            dead_bytes_max: 1 << 20,
            dead_age_max: Duration::from_hours(1),
        }
    }
}

impl EmbeddedQueue {
    /// Opens or creates the queue in a directory. This blocks while it reads all files, so do not call it on a runtime
    /// thread.
    ///
    /// # Errors
    /// Fails if another process is using the queue, on an I/O error, or if acknowledged data is damaged.
    pub fn open(path: &Path, options: Options, meters: Meters) -> Result<Self, OpenError> {
        let directory = Directory::open(path).map_err(|source| match source.kind() {
            std::io::ErrorKind::WouldBlock => OpenError::InUse(path.to_owned()),
            _ => OpenError::Io {
                path: path.to_owned(),
                source,
            },
        })?;
        Self::open_on(Arc::new(directory), options, meters)
    }

    fn open_on(disk: Arc<dyn Disk>, options: Options, meters: Meters) -> Result<Self, OpenError> {
        let clock = Clock::start();
        let index = Index::new(&options, clock.now());
        // Offsets are 32 bits wide, and a segment can exceed its size by one batch.
        let segment_bytes = options.segment_bytes.min(1 << 30);
        let mut replay = Replay::new(index);
        let (journal, dropped) =
            Journal::open(Arc::clone(&disk), segment_bytes, |place, record| {
                replay.add(place, record)
            })?;
        let mut index = replay.index;
        index.begin(meters.changes.clone(), clock.now());
        meters.update(&mut index);
        meters.bytes(0, journal.bytes());
        let Stats { waiting, dead, .. } = index.stats();
        tracing::info!(waiting, dead_letters = dead, "the queue was opened");
        if dropped > 0 {
            tracing::warn!(
                bytes = dropped,
                "the end of the queue's journal was cut off: it was an unfinished write that was never acknowledged"
            );
        }
        let shared = Arc::new(Shared::new(index, &journal, clock, meters));
        shared.changed.notify_one();
        let reserve = Reserve::new(Arc::clone(&disk));
        let writer = Writer::new(Arc::clone(&shared), journal, reserve);
        let writer = std::thread::Builder::new()
            .name("queue-journal".into())
            .spawn(move || writer.run())
            .map_err(|source| OpenError::Io {
                path: disk.path().to_owned(),
                source,
            })?;
        Ok(Self {
            shared,
            disk,
            handover: Arc::new(Semaphore::new(HANDOVER_BYTES_MAX)),
            disk_bytes_max: options.disk_bytes_max,
            drop_warnings: LogThrottle::default(),
            writer: Some(writer),
        })
    }

    /// Writes a change of a delivery to the journal, in the order of the calls.
    fn note(&self, record: &Record<'_>) {
        self.shared.push(Job::note(record));
    }

    /// Like [`EmbeddedQueue::note`]; the result waits until the change is on disk.
    fn note_on_disk(&self, record: &Record<'_>) -> OnDisk {
        let mut job = Job::note(record);
        let on_disk = job.on_disk();
        self.shared.push(job);
        on_disk
    }
}

#[boxed_async]
impl Queue for EmbeddedQueue {
    fn guarantee(&self) -> DeliveryGuarantee {
        DeliveryGuarantee::AtLeastOnce
    }

    fn location(&self) -> Location {
        Location::Disk
    }

    async fn enqueue(&self, mut deliveries: Vec<Delivery>) -> Result<(), Error> {
        {
            let index = self.shared.index.lock();
            deliveries.retain(|delivery| !index.lease_table.entries.contains_key(&delivery.id));
        }
        if deliveries.is_empty() {
            return Ok(());
        }
        let now = self.shared.clock.now();
        let body = Record::Put(Put::accepted(&deliveries, now)).write();
        if body.len() > BATCH_BYTES_MAX {
            return Err(Error::TooLarge {
                bytes: body.len(),
                max: BATCH_BYTES_MAX,
            });
        }
        let bytes = u32::try_from(body.len()).unwrap_or(u32::MAX);
        let permit = Arc::clone(&self.handover).acquire_many_owned(bytes).await;
        let permit = permit.map_err(|_| closed())?;
        let on_disk = {
            let mut index = self.shared.index.lock();
            let arriving = index.arriving_bytes + u64::from(bytes);
            if self.shared.bytes() + arriving > self.disk_bytes_max {
                return Err(Error::Full(Bound::Disk(self.disk_bytes_max)));
            }
            let lanes = index.admit(&deliveries)?;
            index.arriving_bytes = arriving;
            self.shared.meters.update(&mut index);
            let entries = deliveries.into_iter().zip(lanes).zip(record::since(now));
            let entries =
                entries.map(|((delivery, (lane, _)), since)| accepted(lane, delivery, since));
            let mut job = Job::put(body, entries.collect(), permit);
            let on_disk = job.on_disk();
            self.shared.push(job);
            on_disk
        };
        fault_point!("embedded.accept.pushed");
        let accepted = on_disk.wait().await;
        fault_point!("embedded.accept.on_disk");
        accepted
    }

    async fn lease_with(
        &self,
        permits: Permits,
        slots: &dyn Slots,
    ) -> Result<Vec<LeasedDelivery>, Error> {
        if self.shared.is_behind() {
            return Ok(Vec::new());
        }
        let now = self.shared.clock.now();
        let (taken, lost) = {
            let mut index = self.shared.index.lock();
            let lost = index.lease_table.expire(now);
            let taken = index.lease_table.take(permits, slots, now);
            self.trim(&mut index, now);
            self.shared.meters.update(&mut index);
            (taken, lost)
        };
        if lost > 0 {
            self.shared.meters.lost.increment(lost as u64);
            tracing::warn!(lost, "delivery leases expired, repeating the deliveries");
        }
        Ok(self.read(taken).await)
    }

    async fn ready(&self) {
        let due = self.shared.index.lock().next_due();
        match due.map(|due| self.shared.clock.instant(due)) {
            // A new, earlier deadline notifies `changed`, and the caller then waits again.
            Some(due) => tokio::select! {
                () = self.shared.changed.notified() => {}
                () = tokio::time::sleep_until(due) => {}
            },
            None => self.shared.changed.notified().await,
        }
    }

    async fn start(&self, lease: &Lease, must_store: bool) -> Result<(), Error> {
        let on_disk = {
            let mut index = self.shared.index.lock();
            let attempts = index.lease_table.start(lease);
            let attempts = attempts.ok_or(Error::LeaseLost(*lease))?;
            let mut job = Job::note(&Record::Leased(vec![(Id(lease.id), attempts)]));
            let on_disk = must_store.then(|| job.on_disk());
            self.shared.push(job);
            fault_point!("embedded.lease.noted");
            if index.stats().waiting > 0 {
                self.shared.changed.notify_one();
            }
            on_disk
        };
        match on_disk {
            Some(on_disk) => on_disk.wait().await,
            None => Ok(()),
        }
    }

    async fn extend(&self, lease: &Lease) -> Result<(), Error> {
        let now = self.shared.clock.now();
        if self.shared.index.lock().lease_table.extend(lease, now) {
            Ok(())
        } else {
            Err(Error::LeaseLost(*lease))
        }
    }

    async fn settle(&self, lease: &Lease, outcome: Outcome) -> Result<(), Error> {
        let now = self.shared.clock.now();
        let mut index = self.shared.index.lock();
        let id = Id(lease.id);
        let change = outcome.change();
        if let Some(attempts) = index.lease_table.record(lease, &outcome, now) {
            self.note(&Record::Leased(vec![(id, attempts)]));
        }
        let (is_held, record) = match outcome {
            Outcome::Delivered | Outcome::Void | Outcome::Failed => {
                (index.end(lease), Some(Record::Ended(id)))
            }
            Outcome::Retry { after, .. } => {
                let due = now.saturating_add(micros(after));
                let is_held = index.lease_table.requeue(lease, due, now);
                (is_held, Some(Record::Again(id, due)))
            }
            Outcome::Wait { .. } => (index.lease_table.put_back(lease), None),
            Outcome::DeadLetter { reason, answer } => {
                let death = index.move_to_dlq(lease, now, reason, answer);
                let record = death.map(|death| Record::Died(id, Death::clone(&death)));
                (record.is_some(), record)
            }
        };
        if !is_held {
            return Err(Error::LeaseLost(*lease));
        }
        index.ledger.note(change, 1);
        fault_point!("embedded.settle.before_note");
        if let Some(record) = &record {
            self.note(record);
        }
        fault_point!("embedded.settle.noted");
        if change == Change::DeadLettered {
            fault_point!("embedded.death.noted");
        }
        self.trim(&mut index, now);
        self.shared.meters.update(&mut index);
        // The function may now be eligible for another lease.
        let has_waiting = index.stats().waiting > 0;
        drop(index);
        if has_waiting {
            self.shared.changed.notify_one();
        }
        Ok(())
    }

    async fn cancel(&self, id: DeliveryId) -> Result<bool, Error> {
        let cancel = |index: &mut Index, id| {
            let is_cancelled = index.cancel(id);
            let cancelled = usize::from(is_cancelled);
            index.ledger.note(Change::Cancelled, cancelled);
            is_cancelled
        };
        self.end_by_id(id, cancel).await
    }

    async fn list_dlq(&self, after: u64, max: usize) -> Result<Vec<DlqEntry>, Error> {
        let letters = {
            let index = self.shared.index.lock();
            let later = index.dead.range(after.saturating_add(1)..).take(max);
            let letters =
                later.filter_map(|(position, dead)| IndexedDlqEntry::of(&index, *position, dead));
            letters.collect()
        };
        self.read_dlq(letters).await
    }

    async fn list_dlq_of(
        &self,
        space: &Space,
        after: u64,
        max: usize,
    ) -> Result<Vec<DlqEntry>, Error> {
        let letters = {
            let index = self.shared.index.lock();
            let later = index.dead.range(after.saturating_add(1)..);
            let own = later.filter(|(_, dead)| dead.space() == space).take(max);
            let letters =
                own.filter_map(|(position, dead)| IndexedDlqEntry::of(&index, *position, dead));
            letters.collect()
        };
        self.read_dlq(letters).await
    }

    async fn find_in_dlq(&self, id: DeliveryId) -> Result<Option<DlqEntry>, Error> {
        let letter = {
            let index = self.shared.index.lock();
            index.entry(id).and_then(|entry| match entry.status {
                Status::Dead(position) => {
                    IndexedDlqEntry::of(&index, position, index.dead.get(&position)?)
                }
                Status::Waiting | Status::Leased => None,
            })
        };
        let letter = letter.into_iter().collect();
        Ok(self.read_dlq(letter).await?.pop())
    }

    async fn redrive(&self, id: DeliveryId) -> Result<bool, Error> {
        let now = self.shared.clock.now();
        let on_disk = {
            let mut index = self.shared.index.lock();
            if !index.redrive(id, now).map_err(Error::Full)? {
                return Ok(false);
            }
            index.ledger.note(Change::Redriven, 1);
            self.shared.meters.update(&mut index);
            self.note_on_disk(&Record::Redriven(Id(id), now))
        };
        fault_point!("embedded.redrive.noted");
        on_disk.wait().await?;
        fault_point!("embedded.redrive.on_disk");
        Ok(true)
    }

    async fn purge(&self, id: DeliveryId) -> Result<bool, Error> {
        self.end_by_id(id, Index::purge).await
    }

    fn stats(&self) -> Stats {
        self.shared.index.lock().stats()
    }

    fn check_dead_letters(&self, space: &Space, function_id: &FunctionId) -> Result<(), Error> {
        self.shared
            .index
            .lock()
            .dead_usage
            .check(space, function_id)
    }

    fn fullest_dead_letter_share(&self) -> Option<DeadLetterShare> {
        self.shared.index.lock().dead_usage.fullest()
    }

    fn problem(&self) -> Option<String> {
        self.shared.write_error.lock().clone()
    }

    fn backlogs(&self) -> Vec<Backlog> {
        self.shared.index.lock().lease_table.backlogs()
    }

    fn waiting_of(&self, space: &Space) -> usize {
        self.shared.index.lock().lease_table.waiting_of(space)
    }

    fn has_waiting(&self, id: DeliveryId) -> bool {
        self.shared.index.lock().lease_table.has_waiting(id)
    }

    fn promote(&self, id: DeliveryId) -> bool {
        let mut index = self.shared.index.lock();
        let is_waiting = index.lease_table.promote(id, self.shared.clock.now());
        if is_waiting {
            self.shared.changed.notify_one();
        }
        is_waiting
    }

    fn batch_bytes_max(&self) -> usize {
        BATCH_BYTES_MAX
    }

    async fn audit(&self) -> Result<Audit, Error> {
        self.run_audit().await
    }
}

impl EmbeddedQueue {
    async fn end_by_id(
        &self,
        id: DeliveryId,
        end: impl FnOnce(&mut Index, DeliveryId) -> bool + Send,
    ) -> Result<bool, Error> {
        let on_disk = {
            let mut index = self.shared.index.lock();
            if !end(&mut index, id) {
                return Ok(false);
            }
            self.shared.meters.update(&mut index);
            self.note_on_disk(&Record::Ended(Id(id)))
        };
        fault_point!("embedded.cancel.noted");
        // Cancelling a lease may make its function eligible for another.
        self.shared.changed.notify_one();
        on_disk.wait().await?;
        fault_point!("embedded.cancel.on_disk");
        Ok(true)
    }

    /// Deletes the expired dead letters.
    fn trim(&self, index: &mut Index, now: u64) {
        let dropped = index.trim_dead(now);
        for id in &dropped {
            self.note(&Record::Ended(Id(*id)));
        }
        if !dropped.is_empty() {
            self.shared.meters.dropped.increment(dropped.len() as u64);
            self.drop_warnings.warn(|more| {
                tracing::warn!(
                    dropped = dropped.len(),
                    more,
                    "dead letters expired (queue.dead_age_max)"
                );
            });
        }
    }
}

impl Drop for EmbeddedQueue {
    /// Waits until all changes are on disk.
    fn drop(&mut self) {
        self.shared.close();
        if let Some(writer) = self.writer.take()
            && writer.join().is_err()
        {
            tracing::error!("the writer of the queue's journal panicked");
        }
    }
}

impl Meters {
    /// Metrics that are not exported.
    pub fn none() -> Self {
        Self {
            backlog: Gauge::noop(),
            dead: Gauge::noop(),
            bytes: Gauge::noop(),
            lost: Counter::noop(),
            dropped: Counter::noop(),
            changes: Counters::none(),
        }
    }

    /// Changes the gauges by the difference, as other nodes in this process add to the same gauges.
    fn update(&self, index: &mut Index) {
        let stats = index.stats();
        let before = std::mem::replace(&mut index.reported, stats);
        let growth = |field: fn(&Stats) -> usize| count(field(&stats)) - count(field(&before));
        self.backlog.increment(growth(|stats| stats.waiting));
        self.dead.increment(growth(|stats| stats.dead));
    }

    #[expect(
        clippy::cast_precision_loss,
        reason = "disks are smaller than 2^52 bytes"
    )]
    fn bytes(&self, before: u64, now: u64) {
        self.bytes.increment(now as f64 - before as f64);
    }
}

impl fmt::Debug for EmbeddedQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EmbeddedQueue")
            .field("stats", &self.stats())
            .finish_non_exhaustive()
    }
}
