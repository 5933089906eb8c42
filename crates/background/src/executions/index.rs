//! Lets the sweep find executions without reading all of them.
//!
//! IDs sort by time, so the sweep reads each record while it is new, and again after a day. An execution that finishes
//! quickly therefore writes no index entry. Two indexes cover the rest:
//!
//! - `execution-ends/<time>/<space>/<id>`: finished executions that are retained, with their sizes.
//! - `execution-checks/<time>/<space>/<id>`: executions to read again at that time.
//!
//! The sweep writes these entries, except for changes that it would miss: a late finish, and the release of a delayed
//! execution.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use protocol::time::unix_ms;
use protocol::{ExecutionId, Space};
use store::{Entry, Error as StoreError, Store, Write};

use super::{EXECUTIONS, PAGE, Record, execution_id};

pub(super) const ENDS: &str = "execution-ends/";
pub(super) const CHECKS: &str = "execution-checks/";

/// The sweep reads a record until it is older than this. One that is not queued by then was abandoned by its node.
pub(super) const NEW_AGE_MAX_MS: u64 = 60_000;

/// An execution that ends at this age or later writes its own index. The rest of [`NEW_AGE_MAX_MS`] allows for the commit.
const LATE_END_MS: u64 = NEW_AGE_MAX_MS / 2;

/// How long after its start deadline an execution counts as lost. This exceeds the longest possible run.
pub(super) const LOST_AFTER_MS: u64 = 25 * 3_600_000;

/// How long a notification may be pending before another node sends it. If its own node is still trying, it is sent twice.
const NOTIFICATION_DELAY_MAX_MS: u64 = 60_000;

/// The size of an execution that an earlier version has indexed, with an empty value.
const UNKNOWN_BYTES: u64 = 1024;

/// The size of the first page per space. If the space has no new executions, the sweep reads no further.
const FIRST_PAGE: usize = 16;

/// Index entries per page. Pages are long, because etcd visits all remaining keys for each.
const INDEX_PAGE: usize = 10_000;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct IndexEntry {
    pub(super) at_ms: u64,
    pub(super) space: Space,
    pub(super) id: ExecutionId,
}

/// Scans the records of all spaces that were accepted within a time range.
#[derive(Debug)]
pub(super) struct TimeScan {
    accepted_ms: Range<u64>,
    after: Option<String>,
    /// Bounds the next page, because etcd would otherwise visit all older records for each page.
    slice: Option<Slice>,
    page_len: usize,
    is_done: bool,
}

/// The records of one space that were accepted within a part of a scan's time range.
#[derive(Debug)]
struct Slice {
    space_prefix: String,
    accepted_ms: Range<u64>,
}

impl IndexEntry {
    pub(super) fn of(record: &Record, at_ms: u64) -> Self {
        let space = record.execution.space.clone();
        let id = record.execution.id;
        Self { at_ms, space, id }
    }

    /// When the sweep sends the notifications of an execution that ended at this time.
    pub(super) fn of_notification(record: &Record, ended_at_ms: u64) -> Self {
        Self::of(record, ended_at_ms + NOTIFICATION_DELAY_MAX_MS)
    }

    pub(super) fn put_check(&self) -> Write {
        Write::Put(self.key(CHECKS), Bytes::new())
    }

    pub(super) fn put_end(&self, bytes: u64) -> Write {
        Write::Put(self.key(ENDS), bytes.to_string().into())
    }

    pub(super) fn delete(&self, index: &str) -> Write {
        Write::Delete(self.key(index))
    }

    fn key(&self, index: &str) -> String {
        let Self { at_ms, space, id } = self;
        format!("{index}{at_ms:016}/{space}/{id}")
    }

    fn parse(entry: &Entry) -> Option<Self> {
        let mut segments = entry.key.split('/').skip(1);
        Some(Self {
            at_ms: segments.next()?.parse().ok()?,
            space: segments.next()?.parse().ok()?,
            id: segments.next()?.parse().ok()?,
        })
    }
}

impl TimeScan {
    pub(super) fn new(accepted_ms: Range<u64>) -> Self {
        Self {
            is_done: accepted_ms.is_empty(),
            accepted_ms,
            after: None,
            slice: None,
            page_len: FIRST_PAGE,
        }
    }

    /// Returns the next page, which may be empty, or `None` when the scan is complete.
    pub(super) async fn next_page(
        &mut self,
        store: &dyn Store,
    ) -> Result<Option<Vec<Entry>>, StoreError> {
        if self.is_done {
            return Ok(None);
        }
        let after = self.after.as_deref();
        let mut entries = match &self.slice {
            Some(slice) => {
                let end = key_after(&slice.space_prefix, slice.accepted_ms.start);
                store
                    .list_range(EXECUTIONS, (after, end.as_str()), self.page_len)
                    .await?
            }
            None => store.list_page(EXECUTIONS, after, self.page_len).await?,
        };
        match (self.slice.take(), entries.get(self.page_len - 1)) {
            (_, Some(last)) => self.advance(&entries[0].key, &last.key),
            (Some(slice), None) => self.leave(slice),
            (None, None) => self.is_done = true,
        }
        let wanted = &self.accepted_ms;
        entries.retain(|entry| accepted_ms(&entry.key).is_some_and(|at| wanted.contains(&at)));
        Ok(Some(entries))
    }

    /// Continues after a full page, given its first and last key. The records of a space come newest first.
    fn advance(&mut self, first: &str, last: &str) {
        let (space_prefix, _) = last.rsplit_once('/').unwrap_or_default();
        match accepted_ms(last) {
            Some(at_ms) if at_ms < self.accepted_ms.start => self.leave_space(space_prefix),
            Some(at_ms) if at_ms >= self.accepted_ms.end => {
                self.after = Some(key_after(space_prefix, self.accepted_ms.end));
                self.page_len = FIRST_PAGE;
            }
            at_ms => {
                self.after = Some(last.to_owned());
                self.page_len = PAGE.min(4 * self.page_len);
                let page_ms = accepted_ms(first)
                    .zip(at_ms)
                    .map_or(0, |(first_ms, at_ms)| first_ms.abs_diff(at_ms));
                self.slice = at_ms.map(|at_ms| self.slice_before(space_prefix, at_ms, page_ms));
            }
        }
    }

    /// Continues after a slice that has no further records.
    fn leave(&mut self, slice: Slice) {
        let Range { start, end } = slice.accepted_ms;
        if start > self.accepted_ms.start {
            self.after = Some(key_after(&slice.space_prefix, start));
            self.slice = Some(self.slice_before(&slice.space_prefix, start, end - start));
        } else {
            self.leave_space(&slice.space_prefix);
        }
    }

    fn leave_space(&mut self, space_prefix: &str) {
        self.after = Some(format!("{space_prefix}/~"));
        self.page_len = FIRST_PAGE;
    }

    /// The next slice, after a page that covered `page_ms`. Slices grow until they fill a page.
    fn slice_before(&self, space_prefix: &str, end_ms: u64, page_ms: u64) -> Slice {
        let start_ms = end_ms.saturating_sub(4 * (page_ms + 1));
        Slice {
            space_prefix: space_prefix.to_owned(),
            accepted_ms: start_ms.max(self.accepted_ms.start)..end_ms,
        }
    }
}

/// A key that follows the records of a space which were accepted at this time or later, and precedes its other records.
fn key_after(space_prefix: &str, at_ms: u64) -> String {
    // The smallest ID of that time: the time is in its upper 48 bits.
    let id = u128::from(at_ms) << 80;
    format!("{space_prefix}/{:032x}~", !id)
}

/// The index updates that accompany a write of this record. Most executions need none.
pub(super) fn writes(record: &Record) -> Vec<Write> {
    let execution = &record.execution;
    let lost = || IndexEntry::of(record, record.expires_at_ms + LOST_AFTER_MS);
    let mut writes = Vec::new();
    let Some(ended_at_ms) = execution.ended_at_ms else {
        if record.is_delayed {
            writes.push(lost().put_check());
        }
        return writes;
    };
    if execution.not_before_ms.is_some() && !record.is_delayed {
        writes.push(lost().delete(CHECKS));
    }
    if ended_at_ms >= execution.accepted_at_ms + LATE_END_MS {
        let put = if record.has_pending_notifications {
            IndexEntry::of_notification(record, ended_at_ms).put_check()
        } else {
            IndexEntry::of(record, ended_at_ms).put_end(record.retained_bytes(record.write().len()))
        };
        writes.retain(|write| write.key() != put.key());
        writes.push(put);
    }
    writes
}

/// Reads the entries of an index before a time, with their sizes.
pub(super) async fn read(
    store: &dyn Store,
    index: &str,
    before_ms: u64,
) -> Result<BTreeMap<IndexEntry, u64>, StoreError> {
    let end = format!("{index}{:016}", before_ms.min(9_999_999_999_999_999));
    let mut all = BTreeMap::new();
    let mut after = None::<String>;
    loop {
        let range = (after.as_deref(), end.as_str());
        let entries = store.list_range(index, range, INDEX_PAGE).await?;
        all.extend(entries.iter().filter_map(|entry| {
            let bytes = serde_json::from_slice(&entry.value).unwrap_or(UNKNOWN_BYTES);
            Some((IndexEntry::parse(entry)?, bytes))
        }));
        match entries.last() {
            Some(last) if entries.len() == INDEX_PAGE => after = Some(last.key.clone()),
            _ => return Ok(all),
        }
    }
}

/// Reads the oldest entry of an index.
pub(super) async fn first(
    store: &dyn Store,
    index: &str,
) -> Result<Option<IndexEntry>, StoreError> {
    let entries = store.list_page(index, None, 1).await?;
    Ok(entries.first().and_then(IndexEntry::parse))
}

fn accepted_ms(key: &str) -> Option<u64> {
    execution_id(key).map(|id| unix_ms(id.created_at()))
}

#[cfg(test)]
mod tests {
    use store::MemoryStore;

    use super::*;

    const BEGIN_MS: u64 = 1_700_000_000_000;

    /// Stores an empty record for each of these times, which count from [`BEGIN_MS`].
    async fn store_with(times_ms: impl Iterator<Item = u64>) -> MemoryStore {
        let put = |(number, at_ms): (u128, u64)| {
            let id = (u128::from(BEGIN_MS + at_ms) << 80) | (0x7000_8000 << 48) | number;
            Write::Put(format!("{EXECUTIONS}one/{:032x}", !id), Bytes::new())
        };
        let transaction = store::Transaction {
            preconditions: Vec::new(),
            writes: (0..).zip(times_ms).map(put).collect(),
        };
        let store = MemoryStore::new();
        store.commit(transaction).await.unwrap();
        store
    }

    /// Returns the number of records found, and the number of keys that etcd would have visited.
    async fn scan_from(store: &MemoryStore, from_ms: u64) -> (usize, usize) {
        let all = store.list(EXECUTIONS).await.unwrap().entries;
        let count_before = |key: &str| all.partition_point(|entry| entry.key.as_str() < key);
        let mut scan = TimeScan::new(BEGIN_MS + from_ms..u64::MAX);
        let mut found = 0;
        let mut visited = 0;
        while !scan.is_done {
            let end = scan.slice.as_ref().map_or(all.len(), |slice| {
                count_before(&key_after(&slice.space_prefix, slice.accepted_ms.start))
            });
            visited += end - scan.after.as_deref().map_or(0, count_before);
            found += scan.next_page(store).await.unwrap().unwrap().len();
        }
        (found, visited)
    }

    #[tokio::test]
    async fn scan_visits_a_bounded_number_of_keys_for_each_record() {
        let store = store_with(0..20_000).await;
        for (from_ms, expected) in [(0, 20_000), (10_000, 10_000)] {
            let (found, visited) = scan_from(&store, from_ms).await;
            assert_eq!(found, expected);
            assert!(visited < 20_000 + 5 * found, "{visited} keys visited");
        }
    }

    #[tokio::test]
    async fn scan_finds_each_record_of_bursts_once() {
        let bursts = [(0, 700), (1, 3), (5_000, 450), (9_000_000, 16)];
        let times_ms = bursts
            .into_iter()
            .flat_map(|(at_ms, len)| std::iter::repeat_n(at_ms, len));
        let store = store_with(times_ms).await;
        for (from_ms, expected) in [(0, 1_169), (1, 469), (5_000, 466), (5_001, 16)] {
            assert_eq!(scan_from(&store, from_ms).await.0, expected);
        }
    }
}
