//! Background maintenance: queues upcoming timers, removes expired executions, and frees storage.
//!
//! Every node runs it. The head's revision decides which node's change succeeds.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use protocol::time::duration_ms;
use protocol::{ExecutionId, Space};
use store::{EmptyRange, Error as StoreError, Precondition, Revision, Transaction, Write};
use support::clock::{now_ms, retention_lag_ms};
use support::failure_log::FailureSummary;
use support::maintenance::Task;
use support::{Pace, periodic};
use tokio::sync::watch;

use super::list::PAGE_LEN;
use super::storage::{head_transaction, parse_head};
use super::{Workflows, keys};
use crate::head::HORIZON_MS;
use crate::{Error, Head};

/// The interval between timer scans. Well below `HORIZON_MS`, so timers are queued before they are due.
const SCAN_INTERVAL: Duration = Duration::from_secs(2);

/// The least time between two counts of all executions.
const COUNT_PAUSE: Duration = Duration::from_hours(1);

/// How long a node that has started waits for gossip to name the nodes that cannot read summaries.
const GOSSIP_WAIT: Duration = Duration::from_secs(30);

/// Executions that are handled at once, and so share commits.
const CONCURRENCY: usize = 32;

/// Keys that are deleted at once; etcd takes 128 writes in a transaction.
const DELETIONS_MAX: usize = 100;

/// When a usage recount was last requested: at startup, because a killed node loses unsent changes, or when a space
/// became full.
#[derive(Debug, Default)]
struct CountRequest {
    at_ms: AtomicU64,
    was_full: AtomicBool,
}

impl Workflows {
    /// Runs the background work, except while `paused` is true. Never returns.
    ///
    /// # Cancel safety
    /// Safe: another node, or the next start, completes the work.
    pub async fn run_maintenance(&self, paused: watch::Receiver<bool>) {
        let is_active = || !*paused.borrow() && support::clock::is_known();
        let store = &*self.args.store;
        let stored_timers = EmptyRange::new(keys::TIMERS);
        let timers = repeat("queueing the timers of workflows", || async {
            let horizon_ms = now_ms() + HORIZON_MS;
            if is_active()
                && !stored_timers
                    .is_empty_before(store, horizon_ms, keys::timers_at)
                    .await
            {
                self.queue_timers(now_ms()).await
            } else {
                Ok(())
            }
        });
        let stored_usage = EmptyRange::new(keys::USAGE);
        let usage = repeat("reading the usage of workflows", || async {
            if !self.usage.spaces().is_empty() || !stored_usage.is_empty(store).await {
                self.usage.exchange(store).await?;
            }
            self.usage.export();
            Ok(())
        });
        let room = async {
            tokio::time::sleep(GOSSIP_WAIT).await;
            let request = CountRequest::default();
            request.at_ms.store(now_ms(), Ordering::Relaxed);
            let step = || async {
                if is_active() && !self.usage.is_empty() && self.index_next().await? {
                    self.count_if_requested(&request).await?;
                    self.make_room(now_ms()).await
                } else {
                    Ok(())
                }
            };
            repeat("making room for workflows", step).await;
        };
        tokio::join!(timers, usage, Box::pin(room));
    }

    /// Removes all executions of a space, also running ones.
    ///
    /// # Errors
    /// When the store fails, or one was changed meanwhile; a repetition removes the rest. A damaged one is
    /// kept, and is an error once the others are removed.
    pub async fn delete_space(&self, space: &Space) -> Result<(), Error> {
        let mut after = None;
        let mut outcome = Ok(());
        loop {
            let entries = self.head_entries(space, after, PAGE_LEN).await?;
            if entries.is_empty() && (after.is_none() || outcome.is_err()) {
                return outcome;
            }
            // After the last page, a further pass finds those that were started or changed meanwhile.
            after = entries
                .last()
                .and_then(|last| keys::parse_newest_first(&last.key));
            let removal = for_each(entries, |entry| async move {
                self.remove(&parse_head(&entry)?, entry.revision).await
            });
            match removal.await {
                damage @ Err(Error::Store(StoreError::Damaged { .. })) => outcome = damage,
                removed => removed?,
            }
        }
    }

    pub(super) async fn queue_timers(&self, now_ms: u64) -> Result<(), Error> {
        let end = keys::timers_at(now_ms + HORIZON_MS);
        let mut after = None::<String>;
        let mut outcome = Ok(());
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
            Err(Error::NotFound(_)) => {
                return self
                    .remove_log(key, (&space, id), Precondition::Absent)
                    .await;
            }
            found => found?,
        };
        if before.is_reduced() && key == keys::timer(0, &space, id) {
            return self
                .remove_log(key, (&space, id), Precondition::At(revision))
                .await;
        }
        if keys::timer_of(&before) != key {
            // The timer changed after it was listed.
            return Ok(());
        }
        let lag_ms = retention_lag_ms();
        let has_expired = self.removal_ms(&before, now_ms) + lag_ms <= now_ms;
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

    /// When an execution is removed. A pause holds its deliveries, so the retention of an unsettled one begins after the pause.
    fn removal_ms(&self, head: &Head, now_ms: u64) -> u64 {
        let registry = self.args.registry.load();
        let function = registry.function(&head.space, &head.function_id);
        let held_until_ms = function
            .and_then(|registered| registered.function.age_start_ms(now_ms))
            .or_else(|| (!registry.is_loaded).then_some(now_ms))
            .filter(|_| !head.is_settled());
        let kept_until_ms = held_until_ms.map_or(0, |at_ms| at_ms + head.retention_ms());
        head.expires_at_ms().max(kept_until_ms)
    }

    /// Removes a head, and leaves a timer that triggers the removal of its log.
    async fn remove(&self, head: &Head, revision: Revision) -> Result<(), Error> {
        let space = &head.space;
        let key = keys::head(&head.space, head.id);
        let deleted = keys::derived(head).into_keys().chain([key.clone()]);
        let mut writes: Vec<_> = deleted.map(Write::Delete).collect();
        writes.push(Write::Put(keys::timer(0, space, head.id), Bytes::new()));
        let preconditions = vec![(key, Precondition::At(revision))];
        self.commits
            .commit(Transaction {
                preconditions,
                writes,
            })
            .await?;
        self.usage.resize(space, head.stored_bytes(), 0);
        Ok(())
    }

    /// Removes a log while its head, which is removed or reduced, meets `precondition`.
    async fn remove_log(
        &self,
        timer: String,
        (space, id): (&Space, ExecutionId),
        precondition: Precondition,
    ) -> Result<(), Error> {
        let delete = |writes| {
            let preconditions = vec![(keys::head(space, id), precondition)];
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

    /// Recounts usage, unless some node has done so recently or since the request.
    async fn count_if_requested(&self, request: &CountRequest) -> Result<(), Error> {
        let store = &self.args.store;
        let now_ms = now_ms();
        let is_full = !self.usage.spaces_above(100).is_empty();
        let was_full = request.was_full.swap(is_full, Ordering::Relaxed);
        if is_full && !was_full {
            request.at_ms.store(now_ms, Ordering::Relaxed);
        }
        let requested_ms = request.at_ms.load(Ordering::Relaxed);
        let last = store.get(keys::COUNTED).await?;
        let last_ms = last.as_ref().and_then(|last| last.decode().ok());
        let is_recent = |last_ms: u64| {
            last_ms >= requested_ms || now_ms.abs_diff(last_ms) < duration_ms(COUNT_PAUSE)
        };
        if last_ms.is_some_and(is_recent) {
            return Ok(());
        }
        let precondition =
            last.map_or(Precondition::Absent, |last| Precondition::At(last.revision));
        store
            .put(keys::COUNTED, now_ms.to_string().into(), Some(precondition))
            .await?;
        self.count().await
    }

    /// Corrects the usage of each space. Changes during the count are added as usual: most are of the newest heads, which it has read.
    pub(super) async fn count(&self) -> Result<(), Error> {
        for space in self.usage.spaces() {
            self.usage.exchange(&*self.args.store).await?;
            let recorded = self.usage.bytes_of(&space);
            let mut counted = 0_u64;
            let mut after = None;
            loop {
                let entries = self.head_entries(&space, after, 4 * PAGE_LEN).await?;
                let heads = entries.iter().filter_map(|entry| parse_head(entry).ok());
                counted += heads.map(|head| head.stored_bytes()).sum::<u64>();
                after = entries
                    .last()
                    .and_then(|last| keys::parse_newest_first(&last.key));
                if after.is_none() {
                    break;
                }
            }
            self.usage.resize(&space, recorded, counted);
        }
        Ok(())
    }
}

/// Handles all items and returns the first error, ignoring races with other nodes.
pub(super) async fn for_each<T, F: Future<Output = Result<(), Error>>>(
    items: Vec<T>,
    handle: impl FnMut(T) -> F,
) -> Result<(), Error> {
    let mut handled = stream::iter(items)
        .map(handle)
        .buffer_unordered(CONCURRENCY);
    let mut outcome = Ok(());
    while let Some(result) = handled.next().await {
        match ignore_race(result) {
            // Stop early, because every remaining item would also wait for the store.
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
    let step = || {
        let running = run();
        async move {
            match ignore_race(running.await) {
                // The store reports its own outage.
                Err(Error::Store(StoreError::Unavailable { .. })) => Ok(()),
                result => result,
            }
        }
    };
    let log = |error: Error, FailureSummary { times, seconds }| {
        tracing::warn!(task, %error, times, seconds, "maintenance of workflows failed, retrying");
    };
    periodic(Task::Workflows, Pace::Jittered(SCAN_INTERVAL), step, log).await;
}
