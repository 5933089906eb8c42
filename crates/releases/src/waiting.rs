//! Counts the work that waits for functions, which a deletion would fail, and a higher limit per group would reorder.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use boxed_async::boxed_async;
use catalog::Error;
use protocol::{Function, FunctionId, Space};

use crate::Releases;
use crate::releases::unconfirmed;

/// After this time, the work counts as unknown. Peers have 1.5 s to respond.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);

/// Counts work in the store and in the queues of the whole cluster.
#[boxed_async]
pub trait WorkCounter: fmt::Debug + Send + Sync + 'static {
    /// Counts the unfinished jobs and events of these functions: delayed, in groups, queued or running.
    async fn count(&self, space: &Space, ids: &[FunctionId]) -> WaitingWork;

    /// Counts the work that waits in a function's groups; `None` if that fails.
    async fn group_backlog(&self, space: &Space, id: &FunctionId) -> Option<usize>;
}

/// The unfinished jobs and events of some functions.
#[derive(Debug, Clone, Default)]
pub struct WaitingWork {
    /// Has only the functions with work.
    counts: BTreeMap<FunctionId, usize>,
    /// Why there may be more work, for any of the functions.
    pub uncounted: Option<String>,
}

impl WaitingWork {
    /// Adds to the count of a function.
    pub fn add(&mut self, id: &FunctionId, count: usize) {
        if count > 0 {
            *self.counts.entry(id.clone()).or_default() += count;
        }
    }

    pub(crate) fn may_exist_for(&self, id: &FunctionId) -> bool {
        self.uncounted.is_some() || self.counts.contains_key(id)
    }

    /// Tells the author of a release why the functions that it removes stay for now.
    pub(crate) fn notes(&self) -> impl Iterator<Item = String> {
        self.counts.iter().map(|(id, count)| {
            format!("function {id} stays until its unfinished jobs and events ({count}) have run, on the release that had it")
        })
    }
}

impl Releases {
    pub(crate) async fn waiting_work(&self, space: &Space, ids: &[FunctionId]) -> WaitingWork {
        let Some(counter) = self.counter.as_ref().filter(|_| !ids.is_empty()) else {
            return WaitingWork::default();
        };
        let counted = tokio::time::timeout(COUNT_TIMEOUT, counter.count(space, ids)).await;
        counted.unwrap_or_else(|_| WaitingWork {
            counts: BTreeMap::new(),
            uncounted: Some("the store did not respond in time".to_owned()),
        })
    }

    /// Checks that deleting these functions would fail no work.
    ///
    /// # Errors
    /// Asks for a confirmation if work waits, or cannot be counted.
    pub async fn require_no_waiting_work(
        &self,
        space: &Space,
        ids: &[FunctionId],
    ) -> Result<(), Error> {
        let WaitingWork { counts, uncounted } = self.waiting_work(space, ids).await;
        let counts = counts.iter();
        let mut lines: Vec<_> = counts
            .map(|(id, count)| format!("function {id} has unfinished jobs and events ({count})"))
            .collect();
        lines.extend(
            uncounted.map(|why| format!("not all waiting work could be counted, because {why}")),
        );
        if lines.is_empty() {
            return Ok(());
        }
        lines.push(
            "the deletion fails the waiting jobs, and turns the waiting events into dead letters"
                .to_owned(),
        );
        Err(unconfirmed(lines.join("; ")))
    }

    /// Checks that storing this record would keep the order of the work that waits in its groups.
    ///
    /// # Errors
    /// Asks for a confirmation if it would not, or if that work cannot be counted.
    pub async fn require_order_kept(&self, function: &Function) -> Result<(), Error> {
        let risk = self.reordering(function).await?;
        risk.map_or(Ok(()), |risk| Err(unconfirmed(risk)))
    }

    /// Describes how storing this record would reorder the work that waits in its groups, if it would.
    pub(crate) async fn reordering(&self, function: &Function) -> Result<Option<String>, Error> {
        let limit = |function: &Function| function.concurrent_per_group().unwrap_or(1);
        let new_limit = limit(function);
        let Some(counter) = self.counter.as_ref().filter(|_| new_limit > 1) else {
            return Ok(None);
        };
        let space = &function.space;
        let id = &function.function_id;
        // Groups follow the current record, even if a release runs an earlier version.
        let stored = self.catalog.read::<Function>(space.as_str(), id.as_str());
        if stored.await?.is_none_or(|stored| limit(&stored) > 1) {
            return Ok(None);
        }
        let counted = tokio::time::timeout(COUNT_TIMEOUT, counter.group_backlog(space, id)).await;
        let waiting = match counted {
            Ok(Some(0)) => return Ok(None),
            Ok(Some(count)) => count.to_string(),
            Ok(None) | Err(_) => "could not be counted".to_owned(),
        };
        Ok(Some(format!(
            "this change raises delivery.concurrentPerGroup of function {id} to {new_limit}, so the work that waits in its groups ({waiting}) will run concurrently and out of order"
        )))
    }
}
