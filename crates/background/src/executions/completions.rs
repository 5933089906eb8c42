//! Wakes the requests that wait for jobs and workflows to finish. See ADR 0023.
//!
//! A node watches the records of all executions, but only while its clients wait for any. A request subscribes to an
//! execution before it reads the record, so it cannot miss the end. A wake-up is only a hint to read the record again.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use protocol::{ExecutionId, Space};
use store::retry::OUTAGE_BACKOFF;
use store::{Change, Revision, Store, WatchEvent};
use tokio::sync::Notify;
use workflows::{HEADS_PREFIX, Head};

use super::{EXECUTIONS, execution_id, parse};

#[cfg(test)]
mod tests;

/// After this time the watches are closed, and replaced if requests still wait. A watch that resumed from an old
/// revision would otherwise have to list all executions.
const WATCH_PERIOD: Duration = Duration::from_mins(1);

/// The most executions that a node's requests can wait for. Each takes about 200 bytes.
const SUBSCRIPTIONS_MAX: usize = 250_000;

/// The executions that the requests to this node wait for.
#[derive(Debug)]
pub struct Completions {
    store: Arc<dyn Store>,
    /// An execution is removed when it may have finished.
    subscriptions: Mutex<HashMap<(Space, ExecutionId), Subscription>>,
    /// Notified whenever a request subscribes.
    subscribed: Notify,
}

#[derive(Debug, Default)]
struct Subscription {
    /// Whether a waiter has read the execution as unfinished. The subscription then outlives its waiters, so that a
    /// client that asks for the same executions again causes no reads.
    is_unfinished: bool,
    waiters: Vec<Weak<Notify>>,
}

/// One request that waits for any of several executions.
#[derive(Debug)]
pub struct Waiter<'a> {
    completions: &'a Completions,
    space: &'a Space,
    ids: &'a [ExecutionId],
    woken: Arc<Notify>,
}

impl Completions {
    pub(super) fn new(store: Arc<dyn Store>) -> Self {
        Self {
            store,
            subscriptions: Mutex::default(),
            subscribed: Notify::new(),
        }
    }

    /// Creates a waiter for these executions. Returns `None` if the node's requests already wait for too many.
    pub fn waiter<'a>(&'a self, space: &'a Space, ids: &'a [ExecutionId]) -> Option<Waiter<'a>> {
        let has_capacity = self.subscriptions.lock().len() + ids.len() <= SUBSCRIPTIONS_MAX;
        has_capacity.then(|| Waiter {
            completions: self,
            space,
            ids,
            woken: Arc::default(),
        })
    }

    /// Watches the store while requests wait. Never returns.
    pub async fn run(self: Arc<Self>) {
        loop {
            self.subscribed.notified().await;
            let revision = self.current_revision().await;
            // Those who wait have read their records at an earlier revision.
            self.wake_all();
            let watching = async {
                tokio::join!(
                    self.follow(EXECUTIONS, revision),
                    self.follow(HEADS_PREFIX, revision)
                )
            };
            let _ = tokio::time::timeout(WATCH_PERIOD, watching).await;
        }
    }

    async fn current_revision(&self) -> Revision {
        let mut backoff = OUTAGE_BACKOFF;
        loop {
            // Errors are not logged, because the waiting requests report them.
            if let Ok(revision) = self.store.revision().await {
                return revision;
            }
            backoff.sleep().await;
        }
    }

    async fn follow(&self, prefix: &str, after: Revision) {
        let mut watch = self.store.watch(prefix, after);
        while let Some(event) = watch.recv().await {
            match event {
                WatchEvent::Reset(_) => self.wake_all(),
                WatchEvent::Changes { changes, .. } => {
                    for change in &changes {
                        self.apply(prefix, change);
                    }
                }
            }
        }
    }

    fn apply(&self, prefix: &str, change: &Change) {
        let Some(key) = parse_key(prefix, change.key()) else {
            return;
        };
        let is_subscribed = self.subscriptions.lock().contains_key(&key);
        if !is_subscribed || leaves_unfinished(change) {
            return;
        }
        let removed = self.subscriptions.lock().remove(&key);
        if let Some(subscription) = removed {
            subscription.wake();
        }
    }

    fn wake_all(&self) {
        let subscriptions = std::mem::take(&mut *self.subscriptions.lock());
        subscriptions.into_values().for_each(Subscription::wake);
    }
}

impl Waiter<'_> {
    /// Subscribes to the executions, and returns those that the caller must read. The others are unfinished.
    pub fn subscribe(&self) -> Vec<ExecutionId> {
        let mut unknown = Vec::new();
        let mut subscriptions = self.completions.subscriptions.lock();
        for &id in self.ids {
            let subscription = subscriptions.entry((self.space.clone(), id)).or_default();
            if !subscription.has(&self.woken) {
                subscription.waiters.push(Arc::downgrade(&self.woken));
            }
            if !subscription.is_unfinished {
                unknown.push(id);
            }
        }
        self.completions.subscribed.notify_one();
        unknown
    }

    /// Notes that an execution was unfinished in a read that began after [`Waiter::subscribe`].
    pub fn note_unfinished(&self, id: ExecutionId) {
        let mut subscriptions = self.completions.subscriptions.lock();
        // A subscription without this waiter was created after a change, which the read may have missed.
        if let Some(subscription) = subscriptions.get_mut(&(self.space.clone(), id))
            && subscription.has(&self.woken)
        {
            subscription.is_unfinished = true;
        }
    }

    /// Waits until one of the executions may have finished since [`Waiter::subscribe`].
    pub async fn changed(&self) {
        self.woken.notified().await;
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let own = Arc::downgrade(&self.woken);
        let mut subscriptions = self.completions.subscriptions.lock();
        for &id in self.ids {
            let key = (self.space.clone(), id);
            let Some(subscription) = subscriptions.get_mut(&key) else {
                continue;
            };
            subscription.waiters.retain(|waiter| !waiter.ptr_eq(&own));
            if subscription.waiters.is_empty() && !subscription.is_unfinished {
                subscriptions.remove(&key);
            }
        }
    }
}

impl Subscription {
    fn has(&self, woken: &Arc<Notify>) -> bool {
        let mut waiters = self.waiters.iter();
        waiters.any(|waiter| std::ptr::eq(waiter.as_ptr(), Arc::as_ptr(woken)))
    }

    fn wake(self) {
        for woken in self.waiters.iter().filter_map(Weak::upgrade) {
            woken.notify_one();
        }
    }
}

/// Parses the key of a job's record or of a workflow's head. They differ only in their prefix.
fn parse_key(prefix: &str, key: &str) -> Option<(Space, ExecutionId)> {
    let (space, _) = key.strip_prefix(prefix)?.split_once('/')?;
    Some((space.parse().ok()?, execution_id(key)?))
}

/// Whether an execution is certainly unfinished after a change. A job is deleted when it becomes a workflow.
fn leaves_unfinished(change: &Change) -> bool {
    let Change::Put(entry) = change else {
        return false;
    };
    if entry.key.starts_with(EXECUTIONS) {
        return parse(entry).is_ok_and(|record| !record.execution.status.is_end());
    }
    // The summary of a finished workflow is not a head.
    let head = serde_json::from_slice::<Head>(&entry.value);
    head.is_ok_and(|head| head.status == workflows::Status::Running)
}
