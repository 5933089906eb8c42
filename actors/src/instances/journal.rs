//! Records which instances are running calls, in a file that survives a `kill -9` of the node.
//!
//! A restarted node adopts warm instances at once, but holds back the slots that earlier calls may still use. A record
//! is 32 bytes: the hash of the instance ID (16), an upper bound on the calls in flight (4), padding (4), and an upper
//! bound on the time of the last dispatch in Unix milliseconds (8). Writes are not synced, because a machine failure
//! also kills the instances.
//!
//! A system call before and after each call would add 5% to a warm call. A record is therefore an upper bound that also
//! covers calls in the near future. While calls are rare, each lowers the bound as it finishes. After a burst, the
//! bound is lowered shortly after the last call.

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

/// How long a written record covers new calls. A restarted node holds slots back this much longer.
const COVERED: Duration = Duration::from_millis(100);

/// The delay before a record is lowered after a burst of calls.
const LOWER_DELAY: Duration = Duration::from_millis(5);

/// The size and refill interval of the token bucket that limits immediate writes of a lower bound.
const LOWERINGS_MAX: u32 = 16;
const LOWERING_INTERVAL: Duration = Duration::from_millis(10);

/// Older calls must have finished, since `timeoutMs` is at most a day.
const AGE_MAX: Duration = Duration::from_hours(24);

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
    /// Records from before the restart, with their offsets. They stay in the file until their instances are adopted, in
    /// case the node is killed again.
    inherited: HashMap<[u8; 16], (u64, InheritedCalls)>,
    /// The instances that were pooled before the restart, busy or not.
    pooled: HashSet<[u8; 16]>,
}

/// The calls that one instance was running when the node restarted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct InheritedCalls {
    /// An upper bound on the calls in flight.
    pub(crate) busy: u32,
    /// An upper bound on when the last payload was sent.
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
    /// Calls from before a restart that may still be running.
    inherited: u32,
    /// The record is free, or belongs to another instance.
    is_closed: bool,
    /// The bound in the file, which covers new calls up to `covered_until`.
    written: u32,
    covered_until: UnixTime,
    is_to_be_lowered: bool,
    /// Whether a call began while the record waited to be lowered. It would only have to be raised again.
    is_busy: bool,
    /// The state of the token bucket. Tokens accrue from this time, and each write advances it by
    /// [`LOWERING_INTERVAL`].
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
            // A valid timestamp can be up to `COVERED` in the future.
            inherited.handed_over_at <= now + COVERED && age.unwrap_or_default() < AGE_MAX
        };
        let mut records = Records::default();
        let mut recent = Vec::new();
        for record in old.as_chunks::<RECORD_BYTES>().0 {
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

    /// The calls that were in flight on an instance before the restart, if any.
    pub(crate) fn inherited(&self, id: &InstanceId) -> Option<InheritedCalls> {
        self.shared
            .records
            .lock()
            .inherited
            .get(&hash(id))
            .map(|(_, inherited)| *inherited)
    }

    /// Whether an instance was pooled before the restart, and thus had started successfully.
    pub(crate) fn was_pooled(&self, id: &InstanceId) -> bool {
        self.shared.records.lock().pooled.contains(&hash(id))
    }

    /// Opens the record of an instance, reusing the one from before the restart if it exists.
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

    /// Frees the inherited record of an instance that is not adopted.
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
    /// Records a call before its payload is sent.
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

    /// Records that a call has finished.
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

    /// Records that all calls from before the restart have finished.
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
