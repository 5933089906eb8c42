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
    page_len: usize,
    is_done: bool,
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
        let mut entries = store.list_page(EXECUTIONS, after, self.page_len).await?;
        self.is_done = entries.len() < self.page_len;
        if let Some(last) = entries.last() {
            self.advance(&last.key);
        }
        let wanted = &self.accepted_ms;
        entries.retain(|entry| accepted_ms(&entry.key).is_some_and(|at| wanted.contains(&at)));
        Ok(Some(entries))
    }

    /// Continues after a key. The records of a space come newest first.
    fn advance(&mut self, key: &str) {
        let (space_prefix, _) = key.rsplit_once('/').unwrap_or_default();
        let (after, page_len) = match accepted_ms(key) {
            Some(at_ms) if at_ms < self.accepted_ms.start => {
                (format!("{space_prefix}/~"), FIRST_PAGE)
            }
            Some(at_ms) if at_ms >= self.accepted_ms.end => {
                // The smallest id of that time: the time is in its upper 48 bits.
                let id = u128::from(self.accepted_ms.end) << 80;
                (format!("{space_prefix}/{:032x}", !id), FIRST_PAGE)
            }
            _ => (key.to_owned(), PAGE.min(4 * self.page_len)),
        };
        (self.after, self.page_len) = (Some(after), page_len);
    }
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
