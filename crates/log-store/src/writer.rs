//! The thread that owns the file. Writes the buffers about once a second and recovers from disk errors.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use metrics::Gauge;
use support::Backoff;
use support::clock::{now_ms, retention_ms};
use support::failure_log::FailureLog;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::buffer::{Batch, Key, Pending};
use crate::file::{self, Change, Series, Sizes};
use crate::record::{FunctionKey, Kind};
use crate::reserve::SizeLimit;
use crate::salvage;
use crate::store::{Error, Shared};

const WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before an early write, triggered by a failed call or a filling buffer. Limits the commit rate.
const EARLY_WRITE_DELAY: Duration = Duration::from_millis(100);
/// How often expired records are removed.
const SWEEP_INTERVAL: Duration = Duration::from_mins(1);
const COMPACTION_INTERVAL: Duration = Duration::from_hours(1);
/// The file is compacted when it exceeds 1.5 times its limit by this much.
const SLACK_BYTES: u64 = 16 << 20;

/// A request to the writer.
#[derive(Debug)]
pub(crate) enum Request {
    WriteSoon,
    /// Replies with whether all records were written. An error means that the file must not be searched.
    Flush(oneshot::Sender<Result<bool, Error>>),
    Close(oneshot::Sender<()>),
}

/// Why the file cannot be used.
#[derive(Debug)]
struct Fault {
    why: String,
    /// Whether the file is corrupt and must be replaced.
    is_damage: bool,
}

pub(crate) struct Writer {
    shared: Arc<Shared>,
    sizes: Sizes,
    size_limit: SizeLimit,
    next_number: u64,
    sweep_at: Instant,
    compact_at: Instant,
    retry_at: Instant,
    backoff: Backoff,
    failures: FailureLog,
    last_fault: String,
    stored_bytes: Gauge,
}

impl Writer {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        let now = Instant::now();
        Self {
            next_number: shared.first_number,
            shared,
            sizes: Sizes::new(),
            size_limit: SizeLimit::default(),
            sweep_at: now + SWEEP_INTERVAL,
            compact_at: now,
            retry_at: now,
            backoff: Backoff::capped(Duration::from_secs(1), Duration::from_mins(1)),
            failures: FailureLog::default(),
            last_fault: String::new(),
            stored_bytes: metrics::gauge!("hearth_log_store_bytes"),
        }
    }

    /// Runs until it is asked to close or all handles are dropped.
    pub(crate) fn run(mut self, requests: &Receiver<Request>) {
        let mut write_at = Instant::now();
        let closed = loop {
            let wait = write_at.saturating_duration_since(Instant::now());
            let reply = match requests.recv_timeout(wait) {
                Ok(Request::WriteSoon) => {
                    write_at = write_at.min(Instant::now() + EARLY_WRITE_DELAY);
                    continue;
                }
                Ok(Request::Flush(reply)) => Some(reply),
                Err(RecvTimeoutError::Timeout) => None,
                Ok(Request::Close(reply)) => break Some(reply),
                Err(RecvTimeoutError::Disconnected) => break None,
            };
            let written = self.write_unless_paused();
            write_at = Instant::now() + WRITE_INTERVAL;
            if let Some(reply) = reply {
                // An error means that the search has given up.
                let _ = reply.send(written);
            }
        };
        if let Err(Fault { why, .. }) = self.write() {
            tracing::warn!(error = why, "the last logs and calls were not written");
        }
        self.close();
        if let Some(reply) = closed {
            let _ = reply.send(());
        }
    }

    fn write_unless_paused(&mut self) -> Result<bool, Error> {
        if Instant::now() >= self.retry_at {
            let Err(fault) = self.write() else {
                if self.failures.reset(Instant::now()).is_some() {
                    tracing::info!("logs and calls are written again");
                }
                self.backoff.reset();
                return Ok(true);
            };
            self.recover(fault);
        }
        if self.is_open() && !self.shared.buffers.has_forgotten() {
            Ok(false)
        } else {
            Err(Error::Unavailable(self.last_fault.clone()))
        }
    }

    fn write(&mut self) -> Result<(), Fault> {
        if !self.is_open() {
            self.open()?;
        }
        self.shared.is_write_requested.store(false, Relaxed);
        let (forgotten, pending) = self.shared.buffers.take();
        let batches = self.batches(pending);
        if let Some(sink) = self.shared.sink.get() {
            crate::export::offer_lines(sink.as_ref(), &batches);
        }
        let is_sweep = Instant::now() >= self.sweep_at;
        if forgotten.is_empty() && batches.is_empty() && !is_sweep {
            return Ok(());
        }
        let change = self.change(&forgotten, &batches, is_sweep);
        let shared = &self.shared;
        let sizes = &mut self.sizes;
        let committed = guarded(|| match &*shared.database.read() {
            Some(database) => file::commit(database, sizes, &change),
            None => Ok(()),
        });
        if let Err(fault) = committed {
            self.shared.buffers.forget_again(forgotten);
            for (key, batch) in batches {
                self.shared.count_dropped(key.1, batch.len);
                let dropped = batch.len + batch.dropped;
                self.shared.buffers.add_dropped(key, dropped);
            }
            return Err(fault);
        }
        self.report_size();
        if is_sweep {
            self.sweep_at = Instant::now() + SWEEP_INTERVAL;
            self.compact_if_large()?;
        }
        Ok(())
    }

    /// Leaves out the records of calls that ended after their function was deleted.
    fn batches(&self, pending: Vec<(Key, Pending)>) -> Vec<(Key, Batch)> {
        let mut batches = Vec::new();
        let now_ms = now_ms();
        let switch_times_ms = match self.shared.functions.get() {
            Some(functions) => functions.switch_times_ms(),
            None => Vec::new(),
        };
        for (key, pending) in pending {
            let (space, function) = names(&key);
            if self.shared.exists(space, function) {
                let cut = if key.1.is_counts() {
                    pending.into_single_batches()
                } else {
                    pending.into_batches(now_ms, &switch_times_ms)
                };
                batches.extend(cut.into_iter().map(|batch| (key.clone(), batch)));
            }
        }
        batches
    }

    fn change<'a>(
        &mut self,
        forgotten: &[FunctionKey],
        batches: &'a [(Key, Batch)],
        is_sweep: bool,
    ) -> Change<'a> {
        let stored_bytes: u64 = self.sizes.values().sum();
        let mut change = Change {
            expired_ms: is_sweep.then(|| self.shared.expired_ms()),
            retention_ms: retention_ms(),
            bytes_max: self.size_limit.refresh(&self.shared.args, stored_bytes),
            ..Change::default()
        };
        for (space, function) in forgotten {
            let series = |kind: u8| (space.to_string(), function.to_string(), kind);
            let stored = self.sizes.range(series(0)..=series(u8::MAX));
            change.removed.extend(stored.map(|(key, _)| key.clone()));
        }
        for (key, batch) in batches {
            let (space, function) = names(key);
            let series: Series = (space.to_owned(), function.to_owned(), key.1 as u8);
            let has_release = matches!(key.1, Kind::Calls | Kind::FailedCalls);
            let functions = self.shared.functions.get().filter(|_| has_release);
            let release =
                functions.and_then(|all| all.release(space, function, key.2, batch.last_ms));
            // All counts of a process have one number, so that they replace only each other.
            let number = if key.1.is_counts() {
                self.shared.first_number
            } else {
                self.next_number
            };
            change.added.push((series, release, number, batch));
            self.next_number += 1;
        }
        change
    }

    /// Compacts an oversized file. The database reuses free pages but does not release them, for example after the
    /// limit is lowered.
    fn compact_if_large(&mut self) -> Result<(), Fault> {
        let args = &self.shared.args;
        let used = std::fs::metadata(&args.path).map_or(0, |file| file.blocks() * 512);
        let allowed = (args.bytes_max / 2).saturating_mul(3);
        if used <= allowed.saturating_add(SLACK_BYTES) || Instant::now() < self.compact_at {
            return Ok(());
        }
        self.compact_at = Instant::now() + COMPACTION_INTERVAL;
        guarded(|| {
            if let Some(database) = &mut *self.shared.database.write() {
                database.compact(redb::CompactionMode::Balanced)?;
            }
            Ok(())
        })
    }

    /// Pauses writes and reopens the database, which rejects all writes after a failed one. Reopening also lets
    /// searches continue.
    fn recover(&mut self, fault: Fault) {
        if self.failures.record(Instant::now()).is_some() {
            let file = self.shared.args.path.display();
            tracing::warn!(%file, error = fault.why, "cannot write logs and calls, retrying");
        }
        if self.is_open() {
            self.close();
            if fault.is_damage {
                self.replace_damaged(&fault);
            }
            // The next write tries again, and reports why.
            let _ = self.open();
        }
        self.retry_at = Instant::now() + self.backoff.next_pause();
        self.last_fault = fault.why;
    }

    fn open(&mut self) -> Result<(), Fault> {
        let path = &self.shared.args.path;
        let (database, sizes) = match guarded(|| file::open(path)) {
            Err(fault) if fault.is_damage => {
                self.replace_damaged(&fault);
                guarded(|| file::open(path))?
            }
            opened => opened?,
        };
        *self.shared.database.write() = Some(database);
        self.sizes = sizes;
        self.report_size();
        Ok(())
    }

    fn close(&self) {
        let database = self.shared.database.write().take();
        // The next open repairs a file that was not closed.
        let _ = catch_unwind(AssertUnwindSafe(|| drop(database)));
    }

    /// Salvages a damaged file into a new one. Renames it first, so that it cannot crash the node more than once.
    fn replace_damaged(&self, fault: &Fault) {
        let path = &self.shared.args.path;
        let damaged = path.with_extension("damaged");
        let batches_kept = guarded(|| {
            support::files::rename(path, &damaged)?;
            let (database, mut sizes) = file::open(path)?;
            Ok(salvage::copy(&damaged, &database, &mut sizes))
        });
        let is_removed = std::fs::remove_file(&damaged).is_ok();
        let file = path.display();
        let batches_kept = batches_kept.unwrap_or_default();
        tracing::warn!(%file, error = fault.why, batches_kept, is_removed, "file of logs and calls is damaged, keeping what can be read");
    }

    fn is_open(&self) -> bool {
        self.shared.database.read().is_some()
    }

    fn report_size(&self) {
        let bytes: u64 = self.sizes.values().sum();
        self.stored_bytes.set(bytes as f64);
    }
}

fn names(key: &Key) -> (&str, &str) {
    let function = key.0.as_ref();
    function.map_or(("", ""), |(space, id)| (space.as_str(), id.as_str()))
}

/// Runs an operation of the database, which may panic on a damaged file.
fn guarded<T>(operation: impl FnOnce() -> Result<T, redb::Error>) -> Result<T, Fault> {
    let result = catch_unwind(AssertUnwindSafe(operation)).map_err(|_| Fault {
        why: "the database panicked".to_owned(),
        is_damage: true,
    })?;
    result.map_err(|error| Fault {
        why: error.to_string(),
        is_damage: match &error {
            redb::Error::Io(error) => matches!(
                error.kind(),
                ErrorKind::InvalidData | ErrorKind::UnexpectedEof
            ),
            redb::Error::Corrupted(_)
            | redb::Error::UpgradeRequired(_)
            | redb::Error::TableTypeMismatch { .. } => true,
            _ => false,
        },
    })
}
