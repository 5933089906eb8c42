//! Records which instances hold a payload, in a file that survives a `kill -9` of the node.
//!
//! The next incarnation adopts warm instances at once, but holds back the slots that calls of this one may still use. A record
//! has 32 bytes: hash of the instance id (16), upper bound of the calls in flight (4), padding (4), latest possible time of the
//! last hand-over in milliseconds since 1970 (8). It is written to the page cache and not synced: it must survive the process,
//! but not the machine, whose failure ends the instances as well.
//!
//! A system call at both ends of each call would cost a twentieth of a warm call. So a record is an upper bound that covers
//! hand-overs for a while ahead. The end of a call lowers it at once only while calls are rare; after calls in quick succession
//! it is lowered soon after the last one.

use std::collections::{HashMap, HashSet};
use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use protocol::time::duration_ms;
use protocol::{InstanceId, InstanceKey};
use tokio::sync::Notify;

const RECORD_BYTES: usize = 32;

/// How long a written record covers new hand-overs; the next incarnation holds slots back for as much longer.
const COVERED: Duration = Duration::from_millis(100);

/// How long after calls in quick succession their record is lowered.
const LOWER_DELAY: Duration = Duration::from_millis(5);

/// A token bucket for calls that lower a record at once: its size, and the time until it has one more token.
const LOWERINGS_MAX: u32 = 16;
const LOWERING_INTERVAL: Duration = Duration::from_millis(10);

/// Older calls have ended: the longest `timeoutMs` is a day.
const AGE_MAX: Duration = Duration::from_secs(86_400);

/// The file and its free records; cheap to clone.
#[derive(Debug, Clone)]
pub struct Journal {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    file: File,
    records: Mutex<Records>,
    /// Entries to lower soon, each listed once.
    to_lower: Mutex<Vec<Entry>>,
    lower: Notify,
}

#[derive(Debug, Default)]
struct Records {
    free: Vec<u64>,
    end: u64,
    /// Records of the last incarnation, with their offsets. They stay in the file until their instances are adopted, so that a
    /// node killed again before that loses no call.
    inherited: HashMap<[u8; 16], (u64, InheritedCalls)>,
    /// The instances that were in a pool of the last incarnation, busy or not.
    pooled: HashSet<[u8; 16]>,
}

/// Calls of the last incarnation on one instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InheritedCalls {
    /// Calls that were in flight, at most.
    pub(crate) busy: u32,
    /// When the last payload was handed over, at the latest.
    pub(crate) handed_over_at: SystemTime,
}

/// One instance's record.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    shared: Arc<Shared>,
    offset: u64,
    calls: Arc<Mutex<Calls>>,
}

#[derive(Debug, Default)]
struct Calls {
    in_flight: u32,
    /// Calls of an earlier incarnation that may still run.
    inherited: u32,
    /// The record is free, or belongs to another instance.
    is_closed: bool,
    /// The bound in the file, and until when it covers hand-overs.
    written: u32,
    covered_until: UnixTime,
    is_to_be_lowered: bool,
    /// Whether a call began while the record waited to be lowered. It would only have to be raised again.
    is_busy: bool,
    /// The time from then on pays for lowerings at once; each one spends [`LOWERING_INTERVAL`] of it.
    lowering_earned_since: UnixTime,
}

/// Time since 1970.
type UnixTime = Duration;

fn now() -> UnixTime {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
}

fn hash(id: &InstanceId) -> [u8; 16] {
    *InstanceKey::hash([id.as_str().as_bytes()]).as_bytes()
}

impl Journal {
    /// Opens the journal and keeps the recent records of the last incarnation.
    ///
    /// # Errors
    /// When the file cannot be read or written.
    pub fn open_file(path: &Path) -> std::io::Result<Self> {
        let old = match std::fs::read(path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(error),
        };
        let now = SystemTime::now();
        let is_recent = |inherited: &InheritedCalls| {
            let age = now.duration_since(inherited.handed_over_at);
            // A record covers hand-overs for a while ahead.
            inherited.handed_over_at <= now + COVERED && age.unwrap_or_default() < AGE_MAX
        };
        let mut records = Records::default();
        let mut recent = Vec::new();
        for record in old.chunks_exact(RECORD_BYTES) {
            records.pooled.extend(record.first_chunk::<16>().copied());
            let Some((id, inherited)) =
                read_record(record).filter(|(_, inherited)| is_recent(inherited))
            else {
                continue;
            };
            records.inherited.insert(id, (records.end, inherited));
            records.end += RECORD_BYTES as u64;
            recent.extend_from_slice(record);
        }
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)?;
        file.write_all_at(&recent, 0)?;
        file.set_len(records.end)?;
        let shared = Shared {
            file,
            records: Mutex::new(records),
            to_lower: Mutex::default(),
            lower: Notify::new(),
        };
        Ok(Self {
            shared: Arc::new(shared),
        })
    }

    /// The calls of the last incarnation on an instance, if any were in flight.
    pub(crate) fn inherited(&self, id: &InstanceId) -> Option<InheritedCalls> {
        self.shared
            .records
            .lock()
            .inherited
            .get(&hash(id))
            .map(|(_, inherited)| *inherited)
    }

    /// Whether an instance was in a pool of the last incarnation, and so had completed its start.
    pub(crate) fn was_pooled(&self, id: &InstanceId) -> bool {
        self.shared.records.lock().pooled.contains(&hash(id))
    }

    /// Opens the record of an instance; a record of the last incarnation is continued.
    pub(crate) fn open(&self, id: &InstanceId) -> Entry {
        let hash = hash(id);
        let mut records = self.shared.records.lock();
        if let Some((offset, inherited)) = records.inherited.remove(&hash) {
            let calls = Calls {
                inherited: inherited.busy,
                written: inherited.busy,
                ..Calls::default()
            };
            return Entry {
                shared: Arc::clone(&self.shared),
                offset,
                calls: Arc::new(Mutex::new(calls)),
            };
        }
        let offset = records.free.pop().unwrap_or_else(|| {
            let offset = records.end;
            records.end += RECORD_BYTES as u64;
            offset
        });
        let mut record = [0; RECORD_BYTES];
        record[..16].copy_from_slice(&hash);
        self.shared.write(&record, offset);
        Entry {
            shared: Arc::clone(&self.shared),
            offset,
            calls: Arc::default(),
        }
    }

    /// Frees the record of an instance that is gone; calls that still hold its entry no longer write to it.
    pub(crate) fn close(&self, entry: &Entry) {
        let mut calls = entry.calls.lock();
        if !std::mem::replace(&mut calls.is_closed, true) {
            self.shared.free(entry.offset);
        }
    }

    /// Lowers the records that could not be lowered at once; runs until it is dropped.
    pub(crate) async fn lower_records_later(self) {
        loop {
            self.shared.lower.notified().await;
            tokio::time::sleep(LOWER_DELAY).await;
            self.lower();
        }
    }

    fn lower(&self) {
        let entries = std::mem::take(&mut *self.shared.to_lower.lock());
        for entry in entries {
            let mut calls = entry.calls.lock();
            if std::mem::take(&mut calls.is_busy) {
                entry.lower_later();
                continue;
            }
            calls.is_to_be_lowered = false;
            if calls.is_written_high() {
                entry.write_count(&mut calls);
            }
        }
    }

    /// Frees the record that the last incarnation left of an instance that is not adopted.
    pub(crate) fn forget(&self, id: &InstanceId) {
        let record = self.shared.records.lock().inherited.remove(&hash(id));
        if let Some((offset, _)) = record {
            self.shared.free(offset);
        }
    }
}

impl Shared {
    fn free(&self, offset: u64) {
        self.write(&[0; RECORD_BYTES], offset);
        self.records.lock().free.push(offset);
    }

    fn write(&self, bytes: &[u8], offset: u64) {
        // A full disk must not fail an invocation. Without the record, the next incarnation may reuse this call's slot too early.
        if let Err(error) = self.file.write_all_at(bytes, offset) {
            tracing::warn!(%error, "writing the journal of busy instances failed");
        }
    }
}

impl Entry {
    /// Notes that a payload is about to be handed over.
    pub(crate) fn begin(&self) {
        let now = now();
        let mut calls = self.calls.lock();
        calls.in_flight += 1;
        calls.is_busy = calls.is_to_be_lowered;
        if calls.count() <= calls.written && now <= calls.covered_until {
            return;
        }
        calls.covered_until = now + COVERED;
        let covered_until_ms = duration_ms(calls.covered_until);
        let mut bytes = [0; 16];
        bytes[..4].copy_from_slice(&calls.count().to_be_bytes());
        bytes[8..].copy_from_slice(&covered_until_ms.to_be_bytes());
        self.write(&mut calls, &bytes);
    }

    /// Notes that a call ended.
    pub(crate) fn end(&self) {
        let mut calls = self.calls.lock();
        calls.in_flight = calls.in_flight.saturating_sub(1);
        if calls.is_to_be_lowered || !calls.is_written_high() {
            return;
        }
        if calls.may_lower(now()) {
            self.write_count(&mut calls);
        } else {
            calls.is_to_be_lowered = true;
            self.lower_later();
        }
    }

    fn lower_later(&self) {
        self.shared.to_lower.lock().push(self.clone());
        self.shared.lower.notify_one();
    }

    /// Notes that all calls of earlier incarnations have ended.
    pub(crate) fn settle(&self) {
        let mut calls = self.calls.lock();
        calls.inherited = 0;
        self.write_count(&mut calls);
    }

    fn write_count(&self, calls: &mut Calls) {
        let count = calls.count().to_be_bytes();
        self.write(calls, &count);
    }

    fn write(&self, calls: &mut Calls, bytes: &[u8]) {
        calls.written = calls.count();
        if !calls.is_closed {
            self.shared.write(bytes, self.offset + 16);
        }
    }
}

impl Calls {
    fn count(&self) -> u32 {
        self.in_flight.saturating_add(self.inherited)
    }

    /// Whether the written bound is at least twice the number of calls; a smaller difference is not worth a write.
    fn is_written_high(&self) -> bool {
        self.written > 0 && self.count() <= self.written / 2
    }

    fn may_lower(&mut self, now: UnixTime) -> bool {
        let earliest = now.saturating_sub(LOWERING_INTERVAL * LOWERINGS_MAX);
        let next = self.lowering_earned_since.max(earliest) + LOWERING_INTERVAL;
        let may = next <= now;
        if may {
            self.lowering_earned_since = next;
        }
        may
    }
}

fn read_record(record: &[u8]) -> Option<([u8; 16], InheritedCalls)> {
    let id: [u8; 16] = record.get(..16)?.try_into().ok()?;
    let busy = u32::from_be_bytes(record.get(16..20)?.try_into().ok()?);
    let at_ms = u64::from_be_bytes(record.get(24..32)?.try_into().ok()?);
    let handed_over_at = UNIX_EPOCH.checked_add(Duration::from_millis(at_ms))?;
    (busy > 0 && id != [0; 16]).then_some((
        id,
        InheritedCalls {
            busy,
            handed_over_at,
        },
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(text: &str) -> InstanceId {
        text.parse().unwrap()
    }

    fn busy(journal: &Journal, text: &str) -> Option<u32> {
        journal.inherited(&id(text)).map(|inherited| inherited.busy)
    }

    #[test]
    fn restarted_node_sees_unfinished_calls() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("busy");
        let journal = Journal::open_file(&path).unwrap();
        let ended = journal.open(&id("ended"));
        let running = journal.open(&id("running"));
        ended.begin();
        running.begin();
        running.begin();
        ended.end();
        running.end();
        drop(journal);

        let journal = Journal::open_file(&path).unwrap();
        assert_eq!(
            (busy(&journal, "ended"), busy(&journal, "running")),
            (None, Some(1))
        );
    }

    #[test]
    fn node_killed_twice_keeps_unfinished_calls() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("busy");
        Journal::open_file(&path)
            .unwrap()
            .open(&id("running"))
            .begin();
        let killed_before_adoption = Journal::open_file(&path).unwrap();
        drop(killed_before_adoption);

        let journal = Journal::open_file(&path).unwrap();
        assert_eq!(busy(&journal, "running"), Some(1));
        let entry = journal.open(&id("running"));
        entry.begin();
        let killed_with_another_call = Journal::open_file(&path).unwrap();
        assert_eq!(busy(&killed_with_another_call, "running"), Some(2));

        entry.end();
        entry.settle();
        assert_eq!(busy(&Journal::open_file(&path).unwrap(), "running"), None);
    }

    #[test]
    fn instance_that_is_not_adopted_is_removed_from_journal() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("busy");
        Journal::open_file(&path).unwrap().open(&id("left")).begin();
        Journal::open_file(&path).unwrap().forget(&id("left"));
        assert_eq!(busy(&Journal::open_file(&path).unwrap(), "left"), None);
    }

    #[test]
    fn late_call_does_not_write_to_reused_record() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("busy");
        let journal = Journal::open_file(&path).unwrap();
        let died = journal.open(&id("died"));
        died.begin();
        journal.close(&died);
        let next = journal.open(&id("next"));
        assert_eq!(next.offset, died.offset, "the record is used again");
        next.begin();
        died.end();
        died.begin();
        assert_eq!(busy(&Journal::open_file(&path).unwrap(), "next"), Some(1));
    }

    #[test]
    fn rapid_calls_stay_covered_and_are_lowered_afterwards() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("busy");
        let journal = Journal::open_file(&path).unwrap();
        let entry = journal.open(&id("quick"));
        for _ in 0..1000 {
            entry.begin();
            assert!(busy(&Journal::open_file(&path).unwrap(), "quick") >= Some(1));
            entry.end();
        }
        journal.lower();
        let is_kept = busy(&Journal::open_file(&path).unwrap(), "quick") == Some(1);
        assert_eq!(is_kept, entry.calls.lock().is_to_be_lowered);
        journal.lower();
        assert_eq!(busy(&Journal::open_file(&path).unwrap(), "quick"), None);
    }

    #[test]
    fn damaged_journal_does_not_prevent_start() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("busy");
        std::fs::write(&path, [0xff; 77]).unwrap();
        let journal = Journal::open_file(&path).unwrap();
        journal.open(&id("first")).begin();
        assert_eq!(busy(&Journal::open_file(&path).unwrap(), "first"), Some(1));
    }

    #[test]
    fn next_incarnation_knows_idle_instances_of_pools() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("busy");
        let ids = ["idle", "stopped", "starting"].map(crate::fixtures::instance_id);
        let journal = Journal::open_file(&path).unwrap();
        journal.open(&ids[0]).settle();
        journal.close(&journal.open(&ids[1]));
        let next = Journal::open_file(&path).unwrap();
        assert_eq!(ids.map(|id| next.was_pooled(&id)), [true, false, false]);
    }
}
