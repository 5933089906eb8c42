//! The thread that writes the journal. It uses group commit: pending records are written together and share one sync.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::sync::{Notify, OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

use super::clock::Clock;
use super::index::{Entry, Index, JournalLocation};
use super::journal::{Journal, Segments};
use super::record::Record;
use super::replay::share;
use super::reserve::Reserve;
use super::segment::Place;
use crate::backend::embedded::Meters;
use crate::backend::{Change, DeliveryId, Error};

mod release;

use release::Release;

/// The size of one write in bytes, approximately.
const BATCH_BYTES: usize = 4 << 20;
/// How many records without a waiting caller may be written but not synced.
const UNSYNCED_MAX: usize = 1_024;
/// How long records may stay unsynced. Also the delay before a failed write is retried.
const UNSYNCED_FOR: Duration = Duration::from_secs(1);
/// The longest time that a batch waits for more callers.
const GATHER_FOR: Duration = Duration::from_millis(1);
/// Leasing stops once this many changes to existing deliveries are waiting to be written.
const BEHIND_MAX: usize = 65_536;

/// What the queue and its writer share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) index: Mutex<Index>,
    pub(super) segments: Arc<Segments>,
    pub(super) changed: Notify,
    pub(super) clock: Clock,
    pub(super) meters: Meters,
    /// The current write error, if any.
    pub(super) write_error: Mutex<Option<String>>,
    /// The bytes of the journal.
    bytes: AtomicU64,
    pending: Mutex<Pending>,
    wake: Condvar,
    /// The number of changes of existing deliveries that are not on disk.
    behind: AtomicUsize,
}

#[derive(Debug, Default)]
struct Pending {
    jobs: VecDeque<Job>,
    is_closed: bool,
    /// The number of jobs that wakes the writer; `None` while it is awake.
    awaited: Option<usize>,
}

/// A record that is waiting to be written.
#[derive(Debug)]
pub(super) struct Job {
    body: Vec<u8>,
    kind: Kind,
    /// Notifies the caller once the record is synced.
    reply: Option<oneshot::Sender<Answer>>,
    /// Whether an earlier attempt to write the record failed.
    has_failed: bool,
    _permit: Option<OwnedSemaphorePermit>,
}

/// The result of writing a record. The channel closes without one if the queue is closed first.
type Answer = Result<SharedReplies, Error>;

/// Waits until a record is on disk.
pub(super) struct OnDisk(oneshot::Receiver<Answer>);

/// The remaining callers of a sync, which are notified when the first caller drops this value. The writer thus wakes
/// only one task, which wakes the others more cheaply from inside the runtime.
#[derive(Debug)]
struct SharedReplies(Vec<oneshot::Sender<Answer>>);

/// What changes in the index when a record is on disk.
#[derive(Debug)]
enum Kind {
    /// New deliveries. They are refused if the record cannot be written.
    Put(Vec<(DeliveryId, Entry)>),
    /// Deliveries that moved to this record, and the positions of dead letters whose reasons moved with them. If the record cannot be
    /// written, they keep their old place.
    Moved(Vec<(DeliveryId, Option<u64>)>),
    /// The reason of the dead letter at this position.
    Died(u64),
    Note,
}

/// The state of the writer thread.
#[derive(Debug)]
pub(super) struct Writer {
    shared: Arc<Shared>,
    journal: Journal,
    reserve: Reserve,
    /// Jobs whose write failed. They are written before all others.
    again: VecDeque<Job>,
    /// Jobs that are written and not synced.
    unsynced: Vec<(Job, Place)>,
    unsynced_since: Option<Instant>,
    release: Release,
    /// Whether a write failure was logged and has not recovered yet.
    pub(super) fails: bool,
    /// Whether a sync succeeded since `fails` was last decided.
    has_synced: bool,
    /// The number of callers that the last sync answered, and its duration.
    last_sync: (usize, Duration),
}

impl Shared {
    pub(super) fn new(index: Index, journal: &Journal, clock: Clock, meters: Meters) -> Self {
        Self {
            index: Mutex::new(index),
            segments: journal.segments(),
            changed: Notify::new(),
            clock,
            meters,
            write_error: Mutex::default(),
            bytes: AtomicU64::new(journal.bytes()),
            pending: Mutex::default(),
            wake: Condvar::new(),
            behind: AtomicUsize::new(0),
        }
    }

    /// Hands a record to the writer. For a change of a delivery, the caller must hold the lock of the index, so that the records are in
    /// the order of the changes.
    pub(super) fn push(&self, job: Job) {
        if !matches!(job.kind, Kind::Put(_)) {
            self.behind.fetch_add(1, Ordering::AcqRel);
        }
        let mut pending = self.pending.lock();
        if !pending.is_closed {
            pending.jobs.push_back(job);
        }
        // Waking the thread is as expensive as the rest of this call, so wake it only once all expected jobs have
        // arrived.
        let len = pending.jobs.len();
        let is_enough = pending.awaited.take_if(|awaited| len >= *awaited);
        drop(pending);
        if is_enough.is_some() {
            self.wake.notify_one();
        }
    }

    /// The bytes of the journal.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Whether so many changes are not on disk that nothing should be leased.
    pub(super) fn is_behind(&self) -> bool {
        self.behind.load(Ordering::Acquire) >= BEHIND_MAX
    }

    /// Stops the writer after it has written all jobs.
    pub(super) fn close(&self) {
        self.pending.lock().is_closed = true;
        self.wake.notify_one();
    }
}

impl Job {
    /// New deliveries, with the permit for their bytes.
    pub(super) fn put(
        body: Vec<u8>,
        entries: Vec<(DeliveryId, Entry)>,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        Self {
            _permit: Some(permit),
            ..Self::of(body, Kind::Put(entries))
        }
    }

    /// A change of a delivery.
    pub(super) fn note(record: &Record<'_>) -> Self {
        let kind = match record {
            Record::Died(_, death) => Kind::Died(death.position),
            _ => Kind::Note,
        };
        Self::of(record.write(), kind)
    }

    fn of(body: Vec<u8>, kind: Kind) -> Self {
        Self {
            body,
            kind,
            reply: None,
            has_failed: false,
            _permit: None,
        }
    }

    /// Returns a handle that waits until the record is on disk.
    pub(super) fn on_disk(&mut self) -> OnDisk {
        let (reply, on_disk) = oneshot::channel();
        self.reply = Some(reply);
        OnDisk(on_disk)
    }
}

impl OnDisk {
    /// Waits until the record is on disk.
    ///
    /// # Errors
    /// When it could not be written, or the queue was closed before.
    pub(super) async fn wait(self) -> Result<(), Error> {
        let answer = self.0.await.unwrap_or_else(|_| Err(closed()));
        answer.map(drop)
    }
}

impl Drop for SharedReplies {
    fn drop(&mut self) {
        for reply in self.0.drain(..) {
            // Sending fails only if the caller was dropped.
            let _ = reply.send(Ok(Self(Vec::new())));
        }
    }
}

impl Writer {
    pub(super) fn new(shared: Arc<Shared>, journal: Journal, reserve: Reserve) -> Self {
        Self {
            shared,
            journal,
            reserve,
            again: VecDeque::new(),
            unsynced: Vec::new(),
            unsynced_since: None,
            release: Release::default(),
            fails: false,
            has_synced: false,
            last_sync: (0, Duration::ZERO),
        }
    }

    /// Writes until the queue is closed and all jobs are written that can be.
    pub(super) fn run(mut self) {
        loop {
            let (jobs, is_last) = self.gather();
            self.process(jobs, is_last);
            if is_last {
                return;
            }
        }
    }

    /// Writes these jobs, and releases segments that are no longer needed.
    pub(super) fn process(&mut self, jobs: Vec<Job>, is_last: bool) {
        let result = self.commit(jobs, is_last);
        match result.and_then(|()| self.release()) {
            Ok(()) => self.check_recovery(),
            Err(error) => self.record_failure(&error),
        }
        self.update_bytes_meter();
    }

    /// Waits for jobs, and also returns whether the queue has closed. Failed jobs are retried first, either after a
    /// delay or together with new jobs.
    fn gather(&mut self) -> (Vec<Job>, bool) {
        let mut pending = self.shared.pending.lock();
        while pending.jobs.is_empty() && !pending.is_closed {
            if self.release.is_due() && self.again.is_empty() {
                break;
            }
            pending.awaited = Some(1);
            if self.unsynced.is_empty() && self.again.is_empty() && !self.fails {
                self.shared.wake.wait(&mut pending);
            } else {
                let waited = self.shared.wake.wait_for(&mut pending, UNSYNCED_FOR);
                if waited.timed_out() {
                    break;
                }
            }
        }
        // The callers of the last sync tend to return one by one. Waiting for them is cheaper than another sync.
        let (callers, took) = self.last_sync;
        let awaited = |pending: &mut Pending| pending.jobs.len() < callers && !pending.is_closed;
        if callers > 1 && !pending.jobs.is_empty() {
            let patience = (took / 8).min(GATHER_FOR);
            pending.awaited = Some(callers);
            let wake = &self.shared.wake;
            wake.wait_while_for(&mut pending, awaited, patience);
        }
        pending.awaited = None;
        let mut jobs: Vec<Job> = self.again.drain(..).collect();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(job) = pending.jobs.pop_front()
        {
            bytes += job.body.len();
            jobs.push(job);
        }
        (jobs, pending.is_closed && pending.jobs.is_empty())
    }

    /// Writes jobs, and syncs if a caller is waiting or a sync is due. On failure, every caller receives the error.
    fn commit(&mut self, jobs: Vec<Job>, is_last: bool) -> io::Result<()> {
        let must_sync = is_last || jobs.iter().any(|job| job.reply.is_some());
        let written = self.write(jobs).and_then(|()| {
            let since = self.unsynced_since;
            let is_time = since.is_some_and(|since| since.elapsed() >= UNSYNCED_FOR);
            if must_sync || is_time || self.unsynced.len() >= UNSYNCED_MAX {
                self.sync()?;
            }
            Ok(())
        });
        if let Err(error) = &written {
            self.refuse(error);
        }
        written
    }

    fn write(&mut self, mut jobs: Vec<Job>) -> io::Result<()> {
        let is_put = |job: &mut Job| matches!(job.kind, Kind::Put(_));
        if jobs.iter_mut().any(is_put)
            // Retry failed jobs before accepting new deliveries, because they finish deliveries and so free disk
            // space.
            && let Err(error) = self.reserve.restore(jobs[0].has_failed)
        {
            self.record_failure(&error);
            for job in jobs.extract_if(.., |job| is_put(job)) {
                self.refuse_put(job, &error);
            }
        }
        if jobs.is_empty() {
            return Ok(());
        }
        let rolled = self.roll_if_full();
        fault_point!("embedded.write.before");
        let placed = rolled.and_then(|()| {
            let bodies = jobs.iter().map(|job| job.body.as_slice());
            self.journal.append(bodies)
        });
        match placed {
            Ok(places) => {
                fault_point!("embedded.write.after");
                self.unsynced.extend(jobs.into_iter().zip(places));
                self.unsynced_since.get_or_insert_with(Instant::now);
                Ok(())
            }
            Err(error) => {
                let unplaced = jobs.into_iter().map(|job| (job, Place::default()));
                self.unsynced.extend(unplaced);
                Err(error)
            }
        }
    }

    fn roll_if_full(&mut self) -> io::Result<()> {
        if !self.journal.wants_roll() {
            return Ok(());
        }
        if !self.journal.is_broken() {
            self.sync()?;
        }
        self.journal.roll()?;
        fault_point!("embedded.roll.after");
        Ok(())
    }

    /// Syncs, updates the index, and answers the callers.
    fn sync(&mut self) -> io::Result<()> {
        let began = Instant::now();
        self.journal.sync()?;
        fault_point!("embedded.sync.after");
        self.unsynced_since = None;
        if self.unsynced.is_empty() {
            return Ok(());
        }
        self.has_synced = true;
        let now = self.shared.clock.now();
        let mut replies = Vec::new();
        let mut notes = 0;
        let mut accepted = 0;
        let mut index = self.shared.index.lock();
        // Update this before `arriving_bytes` shrinks, so that the disk limit always counts these bytes.
        self.update_bytes_meter();
        for (job, place) in self.unsynced.drain(..) {
            notes += usize::from(!matches!(job.kind, Kind::Put(_) | Kind::Moved(_)));
            match job.kind {
                Kind::Put(entries) => {
                    index.arriving_bytes -= job.body.len() as u64;
                    let share = share(place, entries.len());
                    for (id, entry) in entries {
                        if index.lease_table.entries.contains_key(&id) {
                            // Enqueued a second time before the first one was written.
                            index
                                .lease_table
                                .release_room(&entry.lane, entry.room as usize);
                            continue;
                        }
                        let kept = JournalLocation { place, share };
                        index.insert(id, Entry { kept, ..entry }, now);
                        accepted += 1;
                    }
                }
                Kind::Moved(moved) => {
                    let share = share(place, moved.len());
                    for (id, position) in moved {
                        index.relocate(id, JournalLocation { place, share });
                        if let Some(position) = position {
                            index.place_text(position, place);
                        }
                    }
                }
                Kind::Died(position) => index.place_text(position, place),
                Kind::Note => {}
            }
            replies.extend(job.reply);
        }
        index.ledger.note(Change::Accepted, accepted);
        self.shared.meters.update(&mut index);
        drop(index);
        let was_behind = self.shared.is_behind();
        self.shared.behind.fetch_sub(notes, Ordering::AcqRel);
        self.last_sync = (replies.len(), began.elapsed());
        if !replies.is_empty() || was_behind {
            self.shared.changed.notify_one();
        }
        fault_point!("embedded.answer.before");
        let mut replies = replies.into_iter();
        if let Some(first) = replies.next() {
            // If the first caller is gone, dropping the value still notifies the others.
            let _ = first.send(Ok(SharedReplies(replies.collect())));
        }
        fault_point!("embedded.answer.after");
        self.write_sync_mark()?;
        fault_point!("embedded.mark.after");
        Ok(())
    }

    /// Marks in the journal that all of it is synced, unless the next record is about to do so.
    fn write_sync_mark(&mut self) -> io::Result<()> {
        if !self.shared.pending.lock().jobs.is_empty() {
            return Ok(());
        }
        let mark = Record::Mark.write();
        self.journal.append(std::iter::once(mark.as_slice()))?;
        Ok(())
    }

    /// Truncates the journal to its synced length and rejects the new deliveries. Changes to existing deliveries are
    /// retried later.
    fn refuse(&mut self, error: &io::Error) {
        if let Err(error) = self.journal.truncate_unsynced() {
            tracing::error!(%error, "truncating the queue's journal failed: refused events may be delivered after a restart");
        }
        self.reserve.release_if_full(error);
        self.unsynced_since = None;
        self.release.abandon();
        for (mut job, _) in std::mem::take(&mut self.unsynced) {
            match job.kind {
                Kind::Put(_) => self.refuse_put(job, error),
                Kind::Moved(_) => {}
                Kind::Died(_) | Kind::Note => {
                    if let Some(reply) = job.reply.take() {
                        let _ = reply.send(Err(unavailable(error)));
                    }
                    job.has_failed = true;
                    self.again.push_back(job);
                }
            }
        }
    }

    fn refuse_put(&self, job: Job, error: &io::Error) {
        if let Kind::Put(entries) = job.kind {
            let mut index = self.shared.index.lock();
            index.arriving_bytes -= job.body.len() as u64;
            for (_, entry) in entries {
                index
                    .lease_table
                    .release_room(&entry.lane, entry.room as usize);
            }
            self.shared.meters.update(&mut index);
        }
        if let Some(reply) = job.reply {
            let _ = reply.send(Err(unavailable(error)));
        }
    }

    fn update_bytes_meter(&self) {
        let bytes = self.journal.bytes();
        let before = self.shared.bytes.swap(bytes, Ordering::Relaxed);
        self.shared.meters.bytes(before, bytes);
    }

    fn record_failure(&mut self, error: &io::Error) {
        self.has_synced = false;
        *self.shared.write_error.lock() = Some(unavailable(error).to_string());
        if !std::mem::replace(&mut self.fails, true) {
            tracing::error!(
                %error, not_written = self.again.len(),
                "the journal of the queue cannot be written: events are refused; check the disk of the data directory"
            );
        }
    }

    /// After a failure, finds out whether events can be accepted again, even if none arrives. Only a successful write proves that;
    /// creating the reserve is one.
    fn check_recovery(&mut self) {
        let has_written = std::mem::take(&mut self.has_synced) || !self.reserve.is_there();
        if self.fails && has_written && self.again.is_empty() && self.reserve.restore(false).is_ok()
        {
            self.fails = false;
            *self.shared.write_error.lock() = None;
            tracing::info!("the journal of the queue is writable again");
        }
    }
}

impl Drop for Writer {
    /// Releases all waiting callers when the thread exits, even after a panic.
    fn drop(&mut self) {
        let mut pending = self.shared.pending.lock();
        pending.is_closed = true;
        pending.jobs.clear();
    }
}

/// The error for a caller whose record was dropped.
pub(super) fn closed() -> Error {
    Error::Unavailable("it is closed".into())
}

fn unavailable(error: &io::Error) -> Error {
    let reason = match error.kind() {
        io::ErrorKind::StorageFull => "the disk of the data directory is full",
        io::ErrorKind::QuotaExceeded => "the disk quota of the data directory is used up",
        _ => return Error::Unavailable(format!("its journal cannot be written: {error}")),
    };
    Error::Unavailable(format!("its journal cannot be written: {reason}"))
}
