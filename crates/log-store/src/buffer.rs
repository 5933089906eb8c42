//! Bounded buffers of encoded records that are waiting for the writer.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use foldhash::HashMap;
use parking_lot::Mutex;
use protocol::Version;
use serde::Serialize;

use crate::file::{BATCH_BYTES_MAX, BATCH_SPAN_MS_MAX};
use crate::record::{FunctionKey, Kind};

/// Calls are sharded by thread. One extra shard holds all other records, which keeps log lines in order.
const CALL_SHARDS: usize = 8;
/// The shard size that triggers an early write.
const FILLING_BYTES: usize = 1 << 20;
/// Shard size limits for accepting any record, an important record, and a record from a low-volume function.
const ANY_BYTES_MAX: usize = 4 << 20;
const IMPORTANT_BYTES_MAX: usize = 6 << 20;
const QUIET_BYTES_MAX: usize = 8 << 20;
const LITTLE_BYTES: usize = 16 << 10;
/// The MessagePack marker of an array whose length follows in four bytes.
const ARRAY_32: u8 = 0xdd;

/// The key by which records are batched. Node-wide counts have no function.
pub(crate) type Key = (Option<FunctionKey>, Kind, Option<Version>);

/// All unwritten records and pending removals.
#[derive(Debug, Default)]
pub(crate) struct Buffers {
    /// Locked before any shard, so that the writer takes no record together with a later request to forget its function.
    forgotten: Mutex<Vec<FunctionKey>>,
    shards: [Mutex<Shard>; CALL_SHARDS + 1],
}

/// Aligned, so that two shards share no cache line.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Shard {
    pending: HashMap<Key, Pending>,
    bytes: usize,
}

/// The waiting records of one key.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    bytes: Vec<u8>,
    /// The time of each record, and where it is in `bytes`.
    records: Vec<(u64, Range<usize>)>,
    dropped: u64,
}

/// The result of buffering a record.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BufferOutcome {
    Kept,
    /// Kept, and the shard should be written soon.
    Filling,
    Dropped,
}

/// Records that are stored as one value.
#[derive(Debug)]
pub(crate) struct Batch {
    /// The time of its newest record.
    pub(crate) last_ms: u64,
    /// A MessagePack array, oldest first.
    pub(crate) records: Vec<u8>,
    pub(crate) len: u64,
    /// The number of records dropped around the time of this batch.
    pub(crate) dropped: u64,
}

impl Buffers {
    pub(crate) fn add(
        &self,
        key: Key,
        at_ms: u64,
        record: &impl Serialize,
        is_important: bool,
    ) -> BufferOutcome {
        let mut shard = self.shard(key.1).lock();
        let Shard { pending, bytes } = &mut *shard;
        let pending = pending.entry(key).or_default();
        let start = pending.bytes.len();
        let bytes_max = if start < LITTLE_BYTES {
            QUIET_BYTES_MAX
        } else if is_important {
            IMPORTANT_BYTES_MAX
        } else {
            ANY_BYTES_MAX
        };
        if *bytes >= bytes_max {
            pending.dropped += 1;
            return BufferOutcome::Dropped;
        }
        rmp_serde::encode::write(&mut pending.bytes, record)
            .expect("a record has only texts and numbers");
        let end = pending.bytes.len();
        pending.records.push((at_ms, start..end));
        *bytes += end - start + size_of::<(u64, Range<usize>)>();
        if *bytes < FILLING_BYTES {
            BufferOutcome::Kept
        } else {
            BufferOutcome::Filling
        }
    }

    /// Counts records that could not be written.
    pub(crate) fn add_dropped(&self, key: Key, count: u64) {
        let mut shard = self.shard(key.1).lock();
        shard.pending.entry(key).or_default().dropped += count;
    }

    /// Drops the waiting records of a function, and asks the writer to remove its stored ones.
    pub(crate) fn forget(&self, function: FunctionKey) {
        let mut forgotten = self.forgotten.lock();
        for shard in &self.shards {
            let pending = &mut shard.lock().pending;
            pending.retain(|key, _| key.0.as_ref() != Some(&function));
        }
        forgotten.push(function);
    }

    /// Requeues removals that failed.
    pub(crate) fn forget_again(&self, functions: Vec<FunctionKey>) {
        let mut forgotten = self.forgotten.lock();
        forgotten.extend(functions);
        forgotten.sort();
        forgotten.dedup();
    }

    pub(crate) fn has_forgotten(&self) -> bool {
        !self.forgotten.lock().is_empty()
    }

    /// Takes the functions to remove, and the records to write after that.
    pub(crate) fn take(&self) -> (Vec<FunctionKey>, Vec<(Key, Pending)>) {
        let mut forgotten = self.forgotten.lock();
        let mut pending = Vec::new();
        for shard in &self.shards {
            let taken = std::mem::take(&mut *shard.lock());
            pending.extend(taken.pending);
        }
        (std::mem::take(&mut *forgotten), pending)
    }

    fn shard(&self, kind: Kind) -> &Mutex<Shard> {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local! {
            static OF_THREAD: usize = THREADS.fetch_add(1, Relaxed) % CALL_SHARDS;
        }
        let index = match kind {
            Kind::Calls | Kind::FailedCalls => OF_THREAD.with(|index| *index),
            _ => CALL_SHARDS,
        };
        &self.shards[index]
    }
}

impl Pending {
    /// Sorts the records by time and splits them into batches. Drops are attributed to `now_ms`. A batch belongs to one
    /// release, so it never spans a release switch.
    pub(crate) fn into_batches(mut self, now_ms: u64, switch_times_ms: &[u64]) -> Vec<Batch> {
        self.records.sort_by_key(|(at_ms, _)| *at_ms);
        let mut batches = Vec::new();
        let mut rest = &self.records[..];
        while let Some((first_ms, _)) = rest.first() {
            let later_switches = switch_times_ms.iter().filter(|at_ms| *at_ms > first_ms);
            let end_ms = later_switches.min().copied().unwrap_or(u64::MAX);
            let mut bytes = 0;
            let fitting = rest.iter().take_while(|(at_ms, range)| {
                bytes += range.len();
                bytes <= BATCH_BYTES_MAX && at_ms - first_ms <= BATCH_SPAN_MS_MAX && *at_ms < end_ms
            });
            let (records, later) = rest.split_at(fitting.count().max(1));
            batches.push(self.batch(records));
            rest = later;
        }
        if self.dropped > 0 {
            batches.push(Batch {
                last_ms: now_ms,
                dropped: self.dropped,
                ..self.batch(&[])
            });
        }
        batches
    }

    /// Makes a batch of each record, so that a later record of the same time replaces it in the file.
    pub(crate) fn into_single_batches(self) -> Vec<Batch> {
        let records = self.records.chunks(1);
        records.map(|record| self.batch(record)).collect()
    }

    fn batch(&self, records: &[(u64, Range<usize>)]) -> Batch {
        let len = u32::try_from(records.len()).expect("a batch has a few kilobytes");
        let mut bytes = vec![ARRAY_32];
        bytes.extend_from_slice(&len.to_be_bytes());
        for (_, range) in records {
            bytes.extend_from_slice(&self.bytes[range.clone()]);
        }
        Batch {
            last_ms: records.last().map_or(0, |(at_ms, _)| *at_ms),
            records: bytes,
            len: len.into(),
            dropped: 0,
        }
    }
}
