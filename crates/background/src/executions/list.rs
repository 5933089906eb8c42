//! Lists the executions of a space, newest first. Delayed executions are stored separately, and are read only if the
//! filter can match them.

use std::cmp::Reverse;

use protocol::execution::Status;
use protocol::workflow::Workflow;
use protocol::{Execution, ExecutionId, FunctionId, Space, api};
use store::{Entry, Error as StoreError, Store};
use support::clock::now_ms;

use super::{EXECUTIONS, Error, Executions, PAGE, Record, delayed, execution_id, key_under, parse};

/// The maximum number of records that a request scans per prefix, whether or not they match.
pub(super) const SCANNED_RECORDS_MAX: usize = 5_000;

/// The most records in one read from the store.
const PAGE_LEN_MAX: usize = 5 * PAGE;

/// The range of a page is this many times as wide as the IDs in the previous page.
const RANGE_GROWTH: u128 = 8;

/// Selects executions to list. Unset fields match everything.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    pub function_id: Option<FunctionId>,
    pub group: Option<String>,
    pub status: Option<Status>,
    /// Only executions that are, or are not, waiting for their earliest start time.
    pub is_delayed: Option<bool>,
    /// Accepted at this moment or later, in milliseconds since 1970.
    pub since_ms: Option<u64>,
    /// Only jobs that become a workflow with this name when their group lets them start. They are listed as workflows.
    pub workflow_name: Option<String>,
}

/// Reads up to [`SCANNED_RECORDS_MAX`] records under a prefix, in pages.
#[derive(Debug)]
struct Pages {
    prefix: String,
    after: Option<String>,
    /// Bounds the next page, because etcd would otherwise visit all older records for each page.
    end: Option<String>,
    page_len: usize,
    remaining: usize,
    is_complete: bool,
}

impl Executions {
    /// Lists up to `max` executions of a space, newest first, starting after the cursor `after`. The result includes
    /// the next cursor. With a selective filter, a short page is not necessarily the last.
    ///
    /// # Errors
    /// Returns [`Error::Store`].
    pub async fn list(
        &self,
        space: &Space,
        filter: &Filter,
        after: Option<ExecutionId>,
        max: usize,
    ) -> Result<api::Executions, Error> {
        // Read delayed executions first, so that one that moves concurrently is seen twice rather than missed.
        let mut waiting = page(Vec::new(), None);
        if self.may_match_delayed(space, filter).await? {
            waiting = self
                .scan(delayed::RECORDS, space, filter, after, max)
                .await?;
        }
        // An execution leaves the delayed records only when it is due or has ended.
        if filter.is_delayed == Some(true) {
            return Ok(waiting);
        }
        let others = self.scan(EXECUTIONS, space, filter, after, max).await?;
        let mut executions = others.executions;
        let mut next = others.next.max(waiting.next);
        executions.extend(waiting.executions);
        // The merged list is complete only down to the newer of the two cursors.
        executions.retain(|execution| Some(execution.id) >= next);
        executions.sort_by_key(|execution| Reverse(execution.id));
        executions.dedup_by_key(|execution| execution.id);
        if executions.len() > max {
            executions.truncate(max);
            next = executions.last().map(|execution| execution.id);
        }
        Ok(page(executions, next))
    }

    async fn may_match_delayed(&self, space: &Space, filter: &Filter) -> Result<bool, Error> {
        if filter.status.is_some_and(|status| status != Status::Queued) {
            return Ok(false);
        }
        match &filter.function_id {
            Some(id) => Ok(self.delayed_usage.has_any(space, id).await?),
            None => Ok(true),
        }
    }

    /// Like [`Executions::list`], for the records under one prefix.
    async fn scan(
        &self,
        prefix: &str,
        space: &Space,
        filter: &Filter,
        after: Option<ExecutionId>,
        max: usize,
    ) -> Result<api::Executions, Error> {
        let after = after.map(|id| key_under(prefix, space, id));
        let mut pages = Pages::new(format!("{prefix}{space}/"), after, max);
        let mut executions = Vec::new();
        while let Some(entries) = pages.next_page(self.store()).await? {
            for entry in &entries {
                let Ok(Record {
                    mut execution,
                    workflow_name,
                    ..
                }) = parse(entry)
                else {
                    continue;
                };
                if filter.workflow_name.is_some() {
                    execution.workflow = workflow_name.map(unstarted_workflow);
                }
                if filter
                    .since_ms
                    .is_some_and(|since| execution.accepted_at_ms < since)
                {
                    return Ok(page(executions, None));
                }
                let id = execution.id;
                if filter.accepts(&execution) {
                    executions.push(execution);
                }
                if executions.len() == max {
                    return Ok(page(executions, Some(id)));
                }
            }
        }
        Ok(page(executions, pages.cursor()))
    }
}

impl Pages {
    fn new(prefix: String, after: Option<String>, wanted: usize) -> Self {
        Self {
            prefix,
            after,
            end: None,
            page_len: wanted.clamp(PAGE, PAGE_LEN_MAX),
            remaining: SCANNED_RECORDS_MAX,
            is_complete: false,
        }
    }

    /// Returns the next page, which may be empty, or `None` after the last one.
    async fn next_page(&mut self, store: &dyn Store) -> Result<Option<Vec<Entry>>, StoreError> {
        if self.is_complete || self.remaining == 0 {
            return Ok(None);
        }
        let len = self.page_len.min(self.remaining);
        let after = self.after.as_deref();
        let entries = match self.end.as_deref() {
            Some(end) => store.list_range(&self.prefix, (after, end), len).await?,
            None => store.list_page(&self.prefix, after, len).await?,
        };
        if entries.len() < len {
            // Older records may follow a bound, at any distance, so the next page has none.
            self.is_complete = self.end.take().is_none();
        } else {
            self.end = self.end_after(&entries);
        }
        if let Some(last) = entries.last() {
            self.after = Some(last.key.clone());
        }
        self.page_len = PAGE_LEN_MAX;
        self.remaining -= entries.len();
        Ok(Some(entries))
    }

    /// The bound of the page after these entries. That page is full if the older records arrived at a similar rate.
    fn end_after(&self, entries: &[Entry]) -> Option<String> {
        let newest = execution_id(&entries.first()?.key)?.as_u128();
        let oldest = execution_id(&entries.last()?.key)?.as_u128();
        let width = newest.abs_diff(oldest).saturating_mul(RANGE_GROWTH);
        let end = !oldest.saturating_sub(width);
        Some(format!("{}{end:032x}", self.prefix))
    }

    /// Where the next request continues. It comes from the key, because the last record may be unreadable.
    fn cursor(&self) -> Option<ExecutionId> {
        let after = self.after.as_deref().filter(|_| !self.is_complete)?;
        execution_id(after)
    }
}

impl Filter {
    /// Whether an execution has the function, group, status, delay and workflow name.
    pub fn accepts(&self, execution: &Execution) -> bool {
        let Self {
            function_id,
            status,
            ..
        } = self;
        function_id
            .as_ref()
            .is_none_or(|id| *id == execution.function_id)
            && (self.group.is_none() || self.group == execution.group)
            && status.is_none_or(|status| status == execution.status)
            && self.accepts_delay(execution)
            && self.workflow_name.as_ref()
                == execution.workflow.as_ref().map(|workflow| &workflow.name)
    }

    /// Whether an execution matches [`Filter::is_delayed`].
    pub fn accepts_delay(&self, execution: &Execution) -> bool {
        self.is_delayed
            .is_none_or(|is_delayed| is_delayed == execution.is_delayed(now_ms()))
    }
}

fn unstarted_workflow(name: String) -> Workflow {
    Workflow {
        name,
        version: None,
        is_waiting: false,
        details_removed: false,
        is_moving: false,
        move_error: None,
    }
}

fn page(executions: Vec<Execution>, next: Option<ExecutionId>) -> api::Executions {
    api::Executions { executions, next }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use serde_json::json;
    use store::{MemoryStore, Transaction, Write};

    use super::*;

    const PREFIX: &str = "executions/one/";
    const BEGIN_MS: u64 = 1_700_000_000_000;

    /// Stores an empty record for each of these times, and asserts that a client finds each one once, in order. Returns the
    /// number of keys that etcd would have visited.
    async fn scan_all(times_ms: impl Iterator<Item = u64>) -> usize {
        let put = |(number, at_ms): (u128, u64)| {
            let id = (u128::from(BEGIN_MS + at_ms) << 80) | (0x7000_8000 << 48) | number;
            Write::Put(format!("{PREFIX}{:032x}", !id), Bytes::new())
        };
        let transaction = Transaction {
            preconditions: Vec::new(),
            writes: (0..).zip(times_ms).map(put).collect(),
        };
        let store = MemoryStore::new();
        store.commit(transaction).await.unwrap();
        let all = store.list(PREFIX).await.unwrap().entries;
        let count_before = |key: &str| all.partition_point(|entry| entry.key.as_str() < key);
        let mut found = Vec::<String>::new();
        let mut visited = 0;
        let mut pages = Pages::new(PREFIX.to_owned(), None, 100);
        loop {
            let end = pages.end.as_deref().map_or(all.len(), count_before);
            if let Some(entries) = pages.next_page(&store).await.unwrap() {
                visited += end - found.len();
                found.extend(entries.into_iter().map(|entry| entry.key));
            } else if let Some(cursor) = pages.cursor() {
                let after = format!("{PREFIX}{:032x}", !cursor.as_u128());
                pages = Pages::new(PREFIX.to_owned(), Some(after), 100);
            } else {
                assert!(found.iter().eq(all.iter().map(|entry| &entry.key)));
                return visited;
            }
        }
    }

    #[tokio::test]
    async fn only_the_first_page_of_a_request_visits_all_older_records() {
        let visited = scan_all(0..40_000).await;
        let first_pages: usize = (0..=40_000).step_by(SCANNED_RECORDS_MAX).sum();
        assert!(visited < first_pages + 8 * 40_000, "{visited} keys visited");
    }

    #[tokio::test]
    async fn pages_contain_each_record_of_bursts_once() {
        let bursts = [(0, 4_700), (1, 3), (5_000, 1_450), (9_000_000, 200)];
        let times_ms = bursts
            .into_iter()
            .flat_map(|(at_ms, len)| std::iter::repeat_n(at_ms, len));
        scan_all(times_ms).await;
    }

    #[test]
    fn filter_selects_by_group() {
        for (wanted, group, expected) in [
            (None, Some("a"), true),
            (Some("a"), Some("a"), true),
            (Some("a"), Some("b"), false),
            (Some("a"), None, false),
        ] {
            let execution = json!({
                "id": ExecutionId::from_u128(1), "space": "default", "functionId": "f", "group": group, "status": "queued",
                "acceptedAtMs": 0, "acceptedBy": "n1", "attemptsMade": 0, "attempts": [],
            });
            let execution: Execution = serde_json::from_value(execution).unwrap();
            let filter = Filter {
                group: wanted.map(str::to_owned),
                ..Filter::default()
            };
            assert_eq!(filter.accepts(&execution), expected, "{wanted:?} {group:?}");
        }
    }
}
