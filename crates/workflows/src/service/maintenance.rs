//! What each node does in the background: queues the timers that are about to be due, and removes what has expired.
//!
//! All nodes do the same. The revision of a head decides which one succeeds.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use config::Revision;
use config::store::{Error as StoreError, Precondition, Transaction, Write};
use futures_util::{StreamExt, stream};
use protocol::time::duration_ms;
use protocol::{ExecutionId, Space};
use support::clock::{now_ms, retention_lag_ms};
use support::failure_log::{FailureLog, FailureSummary};
use tokio::sync::watch;
use tokio::time::Instant;

use super::list::PAGE_LEN;
use super::storage::{head_transaction, parse_head};
use super::usage::{EVICTION_PERCENT, Sizes};
use super::{Workflows, keys};
use crate::head::{HORIZON_MS, RETENTION_MIN_MS};
use crate::{Error, Head};

/// The pause between two looks at the timers. It is well below the time by which they are queued early.
const SCAN_INTERVAL: Duration = Duration::from_secs(2);

/// How often one node counts all executions: usually, and while the store is nearly full.
const COUNT_INTERVALS: (Duration, Duration) = (Duration::from_secs(3600), Duration::from_secs(60));

/// Executions that are handled at once, and so share commits.
const CONCURRENCY: usize = 32;

/// Keys that are deleted at once; etcd takes 128 writes in a transaction.
const DELETIONS_MAX: usize = 100;

impl Workflows {
    /// Runs the background work, except while `paused` is true. Never returns.
    ///
    /// # Cancel safety
    /// Safe: another node, or the next start, completes the work.
    pub async fn run_maintenance(&self, paused: watch::Receiver<bool>) {
        let is_active = || !*paused.borrow() && support::clock::is_known();
        let timers = repeat("queueing the timers of workflows", || async {
            if is_active() {
                self.queue_timers(now_ms()).await
            } else {
                Ok(())
            }
        });
        let usage = repeat("reading the usage of workflows", || async {
            Ok(self.usage.exchange(&*self.args.store).await?)
        });
        let count = repeat("counting workflows", || self.count_if_due());
        tokio::join!(timers, usage, count);
    }

    /// Removes all executions of a space, also running ones.
    ///
    /// # Errors
    /// When the store fails, or one was changed meanwhile; a repetition removes the rest.
    pub async fn delete_space(&self, space: &Space) -> Result<(), Error> {
        loop {
            let entries = self
                .args
                .store
                .list_page(&keys::heads(space), None, PAGE_LEN)
                .await?;
            if entries.is_empty() {
                return Ok(());
            }
            for_each(entries, |entry| async move {
                self.remove(&parse_head(&entry)?, entry.revision).await
            })
            .await?;
        }
    }

    pub(super) async fn queue_timers(&self, now_ms: u64) -> Result<(), Error> {
        let (end, mut after, mut outcome) =
            (keys::timers_at(now_ms + HORIZON_MS), None::<String>, Ok(()));
        loop {
            let range = (after.as_deref(), end.as_str());
            let entries = self
                .args
                .store
                .list_range(keys::TIMERS, range, PAGE_LEN)
                .await?;
            let is_last = entries.len() < PAGE_LEN;
            after = entries.last().map(|entry| entry.key.clone());
            // One damaged execution does not hold up the others.
            outcome =
                outcome.and(for_each(entries, |entry| self.queue_timer(entry.key, now_ms)).await);
            if is_last {
                return outcome;
            }
        }
    }

    async fn queue_timer(&self, key: String, now_ms: u64) -> Result<(), Error> {
        let Some((space, id)) = keys::parse_timer(&key) else {
            return Ok(());
        };
        let (before, revision) = match self.versioned_head(&space, id).await {
            Err(Error::NotFound(_)) => return self.remove_log(key, &space, id).await,
            found => found?,
        };
        if keys::timer_of(&before) != key {
            // It has moved since it was listed.
            return Ok(());
        }
        let lag_ms = retention_lag_ms();
        let has_expired = before.expires_at_ms() + lag_ms <= now_ms;
        if has_expired || (before.is_settled() && lag_ms == 0) {
            return self.remove(&before, revision).await;
        }
        if before.is_settled() {
            return Ok(());
        }
        let mut head = before.clone();
        head.timer.mark_queued(now_ms);
        self.commits
            .commit(head_transaction(&head, Some((&before, revision))))
            .await?;
        self.enqueue(self.delivery(&head, Some(&before)), self.is_of_check(&head))
            .await;
        Ok(())
    }

    /// Removes a head. A timer without a head is left, which leads to the removal of its log.
    async fn remove(&self, head: &Head, revision: Revision) -> Result<(), Error> {
        let (space, key) = (&head.space, keys::head(&head.space, head.id));
        let name = head
            .name
            .as_ref()
            .map(|name| keys::name(space, &head.function_id, name));
        let deleted = [key.clone(), keys::timer_of(head)]
            .into_iter()
            .chain(keys::running(head))
            .chain(name);
        let mut writes: Vec<_> = deleted.map(Write::Delete).collect();
        writes.push(Write::Put(keys::timer(0, space, head.id), Bytes::new()));
        let preconditions = vec![(key, Precondition::At(revision))];
        self.commits
            .commit(Transaction {
                preconditions,
                writes,
            })
            .await?;
        self.usage.resize(space, head.id, head.stored_bytes(), 0);
        Ok(())
    }

    async fn remove_log(&self, timer: String, space: &Space, id: ExecutionId) -> Result<(), Error> {
        let delete = |writes| {
            let preconditions = vec![(keys::head(space, id), Precondition::Absent)];
            self.commits.commit(Transaction {
                preconditions,
                writes,
            })
        };
        let mut writes = Vec::new();
        for prefix in [keys::log(space, id), keys::archives(space, id)] {
            loop {
                let room = DELETIONS_MAX - writes.len();
                let entries = self.args.store.list_page(&prefix, None, room).await?;
                writes.extend(entries.into_iter().map(|entry| Write::Delete(entry.key)));
                if writes.len() < DELETIONS_MAX {
                    break;
                }
                delete(std::mem::take(&mut writes)).await?;
            }
        }
        writes.push(Write::Delete(timer));
        Ok(delete(writes).await.map(drop)?)
    }

    /// Counts, unless another node has done so recently.
    async fn count_if_due(&self) -> Result<(), Error> {
        if self.usage.is_empty() {
            return Ok(());
        }
        let (store, now_ms) = (&self.args.store, now_ms());
        let interval = if self.usage.is_tight() {
            COUNT_INTERVALS.1
        } else {
            COUNT_INTERVALS.0
        };
        let last = store.get(keys::COUNTED).await?;
        let last_ms = last
            .as_ref()
            .and_then(|last| String::from_utf8_lossy(&last.value).parse().ok());
        // The absolute difference, so that a clock that was set back stops nothing.
        if last_ms.is_some_and(|last_ms| now_ms.abs_diff(last_ms) < duration_ms(interval)) {
            return Ok(());
        }
        let precondition =
            last.map_or(Precondition::Absent, |last| Precondition::At(last.revision));
        store
            .put(keys::COUNTED, now_ms.to_string().into(), Some(precondition))
            .await?;
        self.count(now_ms).await
    }

    /// Corrects the usage of each space, and removes the oldest ended executions of those that are nearly full.
    pub(super) async fn count(&self, now_ms: u64) -> Result<(), Error> {
        let (store, mut after) = (&*self.args.store, None::<String>);
        let mut ended = HashMap::<Space, Vec<_>>::new();
        let listing = async {
            let mut sizes = Sizes::new();
            loop {
                let entries = store
                    .list_page(keys::HEADS, after.as_deref(), 4 * PAGE_LEN)
                    .await?;
                for head in entries.iter().filter_map(|entry| parse_head(entry).ok()) {
                    let of_space = sizes.entry(head.space.clone()).or_default();
                    of_space.insert(head.id, head.stored_bytes());
                    if let Some(at_ms) = head
                        .ended_at_ms
                        .filter(|at_ms| head.is_settled() && at_ms + RETENTION_MIN_MS <= now_ms)
                    {
                        ended.entry(head.space.clone()).or_default().push((
                            at_ms,
                            head.id,
                            head.stored_bytes(),
                        ));
                    }
                }
                let Some(last) = entries.last() else { break };
                after = Some(last.key.clone());
            }
            Ok(sizes)
        };
        let bytes = self.usage.recount(store, listing).await?;
        let total = bytes.values().sum();
        for (space, mut ended) in ended {
            if self.usage.excess(bytes[&space], total, EVICTION_PERCENT.0) > 0 {
                ended.sort_unstable();
                self.evict(
                    &space,
                    &ended,
                    self.usage.excess(bytes[&space], total, EVICTION_PERCENT.1),
                )
                .await?;
            }
        }
        Ok(())
    }

    async fn evict(
        &self,
        space: &Space,
        ended: &[(u64, ExecutionId, u64)],
        mut excess: u64,
    ) -> Result<(), Error> {
        let oldest = ended.iter().take_while(|(_, _, bytes)| {
            let is_needed = excess > 0;
            excess = excess.saturating_sub(*bytes);
            is_needed
        });
        let ids: Vec<_> = oldest.map(|(_, id, _)| *id).collect();
        tracing::warn!(%space, executions = ids.len(), "removing ended workflows before their retention ends (workflows.bytes_max)");
        let removed = for_each(ids, |id| async move {
            let (head, revision) = self.versioned_head(space, id).await?;
            self.remove(&head, revision).await
        });
        removed.await
    }
}

/// Handles all items, and returns the first error, except that another node came first.
async fn for_each<T, F: Future<Output = Result<(), Error>>>(
    items: Vec<T>,
    handle: impl FnMut(T) -> F,
) -> Result<(), Error> {
    let (mut handled, mut outcome) = (
        stream::iter(items)
            .map(handle)
            .buffer_unordered(CONCURRENCY),
        Ok(()),
    );
    while let Some(result) = handled.next().await {
        match ignore_race(result) {
            // Each further one would wait for the store as well.
            Err(error @ Error::Store(StoreError::Unavailable { .. })) => return Err(error),
            result => outcome = outcome.and(result),
        }
    }
    outcome
}

fn ignore_race(result: Result<(), Error>) -> Result<(), Error> {
    match result {
        Err(Error::NotFound(_) | Error::Store(StoreError::Precondition { .. })) => Ok(()),
        result => result,
    }
}

async fn repeat<F: Future<Output = Result<(), Error>>>(task: &str, mut run: impl FnMut() -> F) {
    let mut failures = FailureLog::default();
    loop {
        match ignore_race(run().await) {
            // The store reports its own outage.
            Ok(()) | Err(Error::Store(StoreError::Unavailable { .. })) => {
                failures.reset(Instant::now());
            }
            Err(error) => {
                if let Some(FailureSummary { times, seconds }) = failures.record(Instant::now()) {
                    tracing::warn!(task, %error, times, seconds, "maintenance of workflows failed, retrying");
                }
            }
        }
        tokio::time::sleep(support::with_jitter(SCAN_INTERVAL)).await;
    }
}
