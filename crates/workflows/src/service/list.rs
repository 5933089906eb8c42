//! Lists the workflows of a space by their heads.

use std::collections::VecDeque;

use protocol::workflow::RUNNING_PREFIX;
use protocol::{ExecutionId, FunctionId, Space, Version};

use super::storage::parse_head;
use super::{Workflows, keys};
use crate::{Error, Head, Status};

/// Heads per page read from the store.
pub(super) const PAGE_LEN: usize = 500;

/// Heads that one request reads at most, whether they match the filter or not.
const SCANNED_MAX: usize = 5_000;

/// Selects the workflows of a list. Times are in milliseconds since 1970.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    /// Of this function only.
    pub function_id: Option<FunctionId>,
    /// Of these versions only; `None` among them is `$LATEST`.
    pub versions: Option<Vec<Option<Version>>>,
    /// With this name only. It needs a function.
    pub name: Option<String>,
    /// With one of these statuses only.
    pub statuses: Option<Vec<Status>>,
    /// Started at this time or later.
    pub since_ms: Option<u64>,
    /// Started before this time.
    pub until_ms: Option<u64>,
}

/// A page of workflows. One with fewer than were asked for need not be the last.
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
    /// The store's.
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
        let mut heads = Vec::new();
        for _ in 0..SCANNED_MAX / PAGE_LEN {
            let key = after.map(|id| keys::head(space, id));
            let entries = self
                .args
                .store
                .list_page(&keys::heads(space), key.as_deref(), PAGE_LEN)
                .await?;
            for entry in &entries {
                if heads.len() == len_max {
                    return Ok(Page { heads, next: after });
                }
                let head = parse_head(entry)?;
                if filter
                    .since_ms
                    .is_some_and(|since| head.started_at_ms < since)
                {
                    return Ok(Page { heads, next: None });
                }
                after = Some(head.id);
                heads.extend(filter.accepts(&head).then_some(head));
            }
            if entries.len() < PAGE_LEN {
                return Ok(Page { heads, next: None });
            }
        }
        Ok(Page { heads, next: after })
    }

    /// Like [`Workflows::list`], oldest first. The store lists in one direction, so this reads all newer heads.
    ///
    /// # Errors
    /// The store's.
    pub async fn list_oldest(
        &self,
        space: &Space,
        filter: &Filter,
        after: Option<ExecutionId>,
        len_max: usize,
    ) -> Result<Page, Error> {
        let (mut oldest, mut has_more, mut from) = (VecDeque::new(), false, None);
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
    /// The store's.
    pub async fn has_running(&self) -> Result<bool, Error> {
        let first = self.args.store.list_page(RUNNING_PREFIX, None, 1).await?;
        Ok(!first.is_empty())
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
            && self.until_ms.is_none_or(|until| head.started_at_ms < until)
    }
}
