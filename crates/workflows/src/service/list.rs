//! Lists the workflows of a space by their heads, and the failed ones by an index.

use std::collections::VecDeque;

use futures_util::{StreamExt, TryStreamExt, stream};
use protocol::time::unix_ms;
use protocol::workflow::RUNNING_PREFIX;
use protocol::{ExecutionId, FunctionId, Space, Version};
use store::{Entry, Error as StoreError};
use support::clock::now_ms;

use super::storage::{damaged, parse_head};
use super::{Workflows, keys};
use crate::{Error, Head, Status};

/// Heads per page read from the store.
pub(super) const PAGE_LEN: usize = 500;

/// Heads that one request reads at most, whether they match the filter or not.
const SCANNED_MAX: usize = 5_000;

/// A listing first searches this window of start times, because etcd scans every key in a range regardless of the
/// limit.
const WINDOW_MS: u64 = 6 * 3_600_000;

/// The least entries per page of the index of failed workflows.
const INDEX_PAGE_LEN_MIN: usize = 100;

/// Heads that are read at once for a page of the index.
const READS_MAX: usize = 32;

/// Workflows that may match a filter, newest first. The head is missing if it is damaged, or the index is outdated.
type Candidates = Vec<(ExecutionId, Option<Head>)>;

/// Selects the workflows of a list. Times are in milliseconds since 1970.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    /// Filters by function.
    pub function_id: Option<FunctionId>,
    /// Filters by group.
    pub group: Option<String>,
    /// Filters by version. A `None` element means `$LATEST`.
    pub versions: Option<Vec<Option<Version>>>,
    /// Filters by name. Requires `function_id`.
    pub name: Option<String>,
    /// Filters by status.
    pub statuses: Option<Vec<Status>>,
    /// Started at this time or later.
    pub since_ms: Option<u64>,
    /// Started before this time.
    pub until_ms: Option<u64>,
}

/// A page of workflows. A short page is not necessarily the last.
#[derive(Debug, Default)]
pub struct Page {
    /// The workflows.
    pub heads: Vec<Head>,
    /// The `after` of the next page.
    pub next: Option<ExecutionId>,
}

impl Workflows {
    /// Lists up to `len_max` workflows, newest first, that were started before the one of `after`.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub async fn list(
        &self,
        space: &Space,
        filter: &Filter,
        mut after: Option<ExecutionId>,
        len_max: usize,
    ) -> Result<Page, Error> {
        if let (Some(function_id), Some(name)) = (&filter.function_id, &filter.name) {
            let id = self
                .id_of_name(space, function_id, name)
                .await?
                .or_else(|| name.parse().ok());
            return self.page_of_one(space, id, filter).await;
        }
        let uses_index = filter.selects_only_failures() && self.is_indexed().await?;
        let len = if uses_index {
            len_max
                .saturating_add(1)
                .clamp(INDEX_PAGE_LEN_MIN, PAGE_LEN)
        } else {
            PAGE_LEN
        };
        let mut heads = Vec::new();
        for _ in 0..SCANNED_MAX / PAGE_LEN {
            let candidates = if uses_index {
                self.failed_candidates(space, filter, after, len).await?
            } else {
                self.all_candidates(space, after, len).await?
            };
            let is_last = candidates.len() < len;
            for (id, head) in candidates {
                if heads.len() == len_max {
                    return Ok(Page { heads, next: after });
                }
                after = Some(id);
                let Some(head) = head else { continue };
                if filter
                    .since_ms
                    .is_some_and(|since| head.started_at_ms < since)
                {
                    return Ok(Page { heads, next: None });
                }
                heads.extend(filter.accepts(&head).then_some(head));
            }
            if is_last {
                return Ok(Page { heads, next: None });
            }
        }
        Ok(Page { heads, next: after })
    }

    /// Like [`Workflows::list`], oldest first. The store lists in one direction, so this reads all newer heads.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub async fn list_oldest(
        &self,
        space: &Space,
        filter: &Filter,
        after: Option<ExecutionId>,
        len_max: usize,
    ) -> Result<Page, Error> {
        let mut oldest = VecDeque::new();
        let mut has_more = false;
        let mut from = None;
        loop {
            let page = self.list(space, filter, from, SCANNED_MAX).await?;
            for head in page.heads.into_iter().filter(|head| Some(head.id) > after) {
                oldest.push_front(head);
                has_more |= oldest.len() > len_max;
                oldest.truncate(len_max);
            }
            from = page.next.filter(|next| Some(*next) > after);
            if from.is_none() {
                let next = oldest.back().map(|head| head.id).filter(|_| has_more);
                return Ok(Page {
                    heads: oldest.into(),
                    next,
                });
            }
        }
    }

    /// Whether any space has a workflow that has not ended.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub async fn has_running(&self) -> Result<bool, Error> {
        let first = self.args.store.list_page(RUNNING_PREFIX, None, 1).await?;
        Ok(!first.is_empty())
    }

    /// Up to `len` stored heads, newest first, that were started before the one of `after`.
    pub(super) async fn head_entries(
        &self,
        space: &Space,
        after: Option<ExecutionId>,
        len: usize,
    ) -> Result<Vec<Entry>, Error> {
        // The embedded store never yields, so a full scan would otherwise block the thread and delay timers.
        tokio::task::yield_now().await;
        let store = &self.args.store;
        let prefix = keys::heads(space);
        let from_ms = after.map_or_else(now_ms, |id| unix_ms(id.created_at()));
        let end = keys::heads_since(space, from_ms.saturating_sub(WINDOW_MS));
        let after = after.map(|id| keys::head(space, id));
        let range = (after.as_deref(), end.as_str());
        let mut entries = store.list_range(&prefix, range, len).await?;
        if entries.len() < len {
            let last = entries.last().map(|entry| entry.key.clone()).or(after);
            let rest = len - entries.len();
            entries.extend(store.list_page(&prefix, last.as_deref(), rest).await?);
        }
        Ok(entries)
    }

    async fn all_candidates(
        &self,
        space: &Space,
        after: Option<ExecutionId>,
        len: usize,
    ) -> Result<Candidates, Error> {
        let mut candidates = Vec::new();
        for entry in self.head_entries(space, after, len).await? {
            let id = keys::parse_newest_first(&entry.key).ok_or_else(|| damaged(&entry.key))?;
            candidates.push((id, parse_head(&entry).ok()));
        }
        Ok(candidates)
    }

    async fn failed_candidates(
        &self,
        space: &Space,
        filter: &Filter,
        after: Option<ExecutionId>,
        len: usize,
    ) -> Result<Candidates, Error> {
        let prefix = keys::failed(space, filter.function_id.as_ref());
        let after = after.map(|id| keys::newest_first(&prefix, id));
        let entries = self
            .args
            .store
            .list_page(&prefix, after.as_deref(), len)
            .await?;
        let read = |entry: Entry| async move {
            let id = keys::parse_newest_first(&entry.key).ok_or_else(|| damaged(&entry.key))?;
            let found = match self.indexed_head(space, id, entry.key).await {
                Err(Error::Store(StoreError::Damaged { .. })) => None,
                found => found?,
            };
            Ok::<_, Error>((id, found.map(|(head, _)| head)))
        };
        stream::iter(entries)
            .map(read)
            .buffered(READS_MAX)
            .try_collect()
            .await
    }

    async fn page_of_one(
        &self,
        space: &Space,
        id: Option<ExecutionId>,
        filter: &Filter,
    ) -> Result<Page, Error> {
        let mut page = Page::default();
        if let Some(id) = id {
            match self.head(space, id).await {
                Ok(head) => page.heads.extend(filter.accepts(&head).then_some(head)),
                Err(Error::NotFound(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(page)
    }
}

impl Filter {
    fn selects_only_failures(&self) -> bool {
        let statuses = self.statuses.as_ref();
        statuses.is_some_and(|statuses| statuses.iter().all(|status| status.is_failure()))
    }

    fn accepts(&self, head: &Head) -> bool {
        head.durable.is_some()
            && self
                .function_id
                .as_ref()
                .is_none_or(|id| *id == head.function_id)
            && self
                .versions
                .as_ref()
                .is_none_or(|versions| versions.contains(&head.version))
            && self
                .statuses
                .as_ref()
                .is_none_or(|statuses| statuses.contains(&head.status))
            && self
                .since_ms
                .is_none_or(|since| head.started_at_ms >= since)
            && (self.group.is_none() || self.group == head.notify().group)
            && self.until_ms.is_none_or(|until| head.started_at_ms < until)
    }
}
