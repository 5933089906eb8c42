//! The loops of the [`GroupDispatcher`]. They advance groups that this node changed, fire the timers that other nodes
//! left at `group-timers/<time>/<name>`, and apply raised limits.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use catalog::Registry;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use protocol::{FunctionId, Space};
use serde::{Deserialize, Serialize};
use store::{EmptyRange, Error as StoreError, Precondition, Transaction, Write};
use support::clock::{self, now_ms};
use support::failure_log::{FailureLog, FailureSummary};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::check::Check;
use super::{Error, GroupDispatcher, GroupId, function_prefix, to_json};
use crate::damaged;

const TIMERS: &str = "group-timers/";

/// How long a node may take for a step before another node repeats it.
pub(super) const LEASE_MS: u64 = 10_000;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Timers that one transaction leases. etcd accepts 128 operations, and each needs two.
const BATCH_LEN: usize = 40;

/// Groups that a node advances at once.
const ADVANCES_MAX: usize = 256;

/// Keys per page, when the groups of a function are listed.
const PAGE_LEN: usize = 1_000;

/// The `delivery.concurrentPerGroup` of the functions that have one.
type Limits = HashMap<(Space, FunctionId), u32>;

/// The action to take when a timer fires.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Timer {
    /// A member has joined or left the group.
    Advance(GroupId),
    /// A released member may have lost its delivery.
    Check(Check),
    /// These keys are no longer needed.
    Remove(Vec<String>),
}

impl Timer {
    pub(super) fn encode(&self) -> Bytes {
        to_json(self)
    }
}

impl GroupDispatcher {
    /// Advances groups. Fires no timers while `paused` is true. Never returns.
    pub(crate) async fn run(&self, paused: &watch::Receiver<bool>) {
        tokio::join!(
            Box::pin(self.follow_wakeups()),
            Box::pin(self.follow_timers(paused)),
            Box::pin(self.follow_limits()),
        );
    }

    async fn follow_wakeups(&self) {
        let wakeups = &self.groups.wakeups;
        let mut advances = FuturesUnordered::new();
        let mut failures = FailureLog::default();
        loop {
            while advances.len() < ADVANCES_MAX
                && let Some((group, timers)) = wakeups.take()
            {
                advances.push(async move {
                    let outcome = Box::pin(self.advance(&group, timers)).await;
                    wakeups.finish(group);
                    outcome
                });
            }
            tokio::select! {
                () = wakeups.pushed.notified() => {}
                Some(outcome) = advances.next() => {
                    if let Err(error) = outcome {
                        report(&error, &mut failures);
                    }
                }
            }
        }
    }

    async fn follow_timers(&self, paused: &watch::Receiver<bool>) {
        let mut failures = FailureLog::default();
        let store = &*self.groups.store;
        let timers = EmptyRange::new(TIMERS);
        let key_at = |at_ms| key(at_ms, "");
        loop {
            let is_active = !*paused.borrow() && clock::is_known();
            if is_active && !timers.is_empty_before(store, now_ms(), key_at).await {
                match self.fire_timers(now_ms()).await {
                    Ok(true) => continue,
                    Ok(false) => {}
                    Err(error) => report(&error, &mut failures),
                }
            } else if let Err(error) = self.groups.postpone_first_checks(now_ms()).await {
                report(&error.into(), &mut failures);
            }
            self.groups.states.evict_unused();
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Leases a batch of due timers by moving them ahead, and fires them; true if more may be due.
    pub(super) async fn fire_timers(&self, now_ms: u64) -> Result<bool, Error> {
        self.groups.postpone_first_checks(now_ms).await?;
        let store = &self.groups.store;
        let end = key(now_ms, "");
        let due = store.list_range(TIMERS, (None, end.as_str()), BATCH_LEN);
        let due = due.await?;
        if due.is_empty() {
            return Ok(false);
        }
        let mut lease = Transaction::default();
        let mut firing = Vec::new();
        let mut has_malformed = false;
        for entry in due {
            let unchanged = (entry.key.clone(), Precondition::At(entry.revision));
            lease.preconditions.push(unchanged);
            let Ok(timer) = entry.decode::<Timer>() else {
                has_malformed = true;
                lease.writes.extend(damaged::set_aside(entry));
                continue;
            };
            let leased = key(
                now_ms + LEASE_MS,
                &format!("{:016x}", rand::random::<u64>()),
            );
            firing.push(self.fire_timer(leased.clone(), timer, now_ms));
            let moved = [Write::Delete(entry.key), Write::Put(leased, entry.value)];
            lease.writes.extend(moved);
        }
        // Bypass group commit, where each conflict between nodes would slow down unrelated writes.
        if !store.try_commit(lease).await? {
            return Ok(true);
        }
        let outcomes = join_all(firing).await;
        if has_malformed {
            // Any group may have depended on such a timer to advance.
            let registry = self.node.registry();
            let functions = Vec::from_iter(registry.iter().map(|known| &known.function));
            for function in functions {
                self.wake_function(&function.space, &function.function_id)
                    .await?;
            }
        }
        for outcome in outcomes {
            outcome?;
        }
        Ok(true)
    }

    async fn fire_timer(&self, leased: String, timer: Timer, now_ms: u64) -> Result<(), Error> {
        let groups = &self.groups;
        match timer {
            Timer::Advance(group) => groups.wakeups.push(group, Some(leased)),
            Timer::Check(check) => Box::pin(self.check_member(leased, check, now_ms)).await?,
            Timer::Remove(mut keys) => {
                keys.push(leased);
                groups.commits.commit(deletion(keys)).await?;
            }
        }
        Ok(())
    }

    /// Advances all groups of a function whose limit was raised or removed, or that was deleted.
    async fn follow_limits(&self) {
        let mut registry = self.node.registry();
        let mut known = limits_of(&registry);
        let mut failures = FailureLog::default();
        loop {
            sleep(POLL_INTERVAL).await;
            let current = self.node.registry();
            if Arc::ptr_eq(&current, &registry) {
                continue;
            }
            let limits = limits_of(&current);
            match self.wake_raised(&known, &limits).await {
                Ok(()) => (registry, known) = (current, limits),
                Err(error) => report(&error, &mut failures),
            }
        }
    }

    async fn wake_raised(&self, before: &Limits, now: &Limits) -> Result<(), Error> {
        for (function, limit) in before {
            if !now.contains_key(function) {
                let (space, function_id) = function;
                self.groups
                    .record_lift(&*self.node, space, function_id)
                    .await?;
            }
            if now.get(function).is_none_or(|new| new > limit) {
                self.wake_function(&function.0, &function.1).await?;
            }
        }
        for (function, limit) in now {
            if *limit > 1 && !before.contains_key(function) {
                self.wake_function(&function.0, &function.1).await?;
            }
        }
        Ok(())
    }

    async fn wake_function(&self, space: &Space, function_id: &FunctionId) -> Result<(), Error> {
        let groups = &self.groups;
        let prefix = function_prefix(space, function_id);
        let mut after = None::<String>;
        loop {
            let page = groups.store.list_page(&prefix, after.as_deref(), PAGE_LEN);
            let page = page.await?;
            if page.is_empty() {
                return Ok(());
            }
            for entry in &page {
                let hash = entry.key[prefix.len()..].split('/').next();
                let group = GroupId {
                    space: space.clone(),
                    function_id: function_id.clone(),
                    hash: hash.unwrap_or_default().to_owned(),
                };
                after = Some(group.key("~").max(entry.key.clone()));
                groups.wakeups.push(group, None);
            }
        }
    }
}

/// The key of a timer. With an empty name, it sorts before all timers of this time.
pub(super) fn key(at_ms: u64, name: &str) -> String {
    format!("{TIMERS}{at_ms:016}/{name}")
}

pub(super) fn deletion(keys: Vec<String>) -> Transaction {
    Transaction {
        preconditions: Vec::new(),
        writes: keys.into_iter().map(Write::Delete).collect(),
    }
}

fn limits_of(registry: &Registry) -> Limits {
    let limits = registry.iter().filter_map(|registered| {
        let function = &registered.function;
        let limit = function.concurrent_per_group()?;
        Some((
            (function.space.clone(), function.function_id.clone()),
            limit,
        ))
    });
    limits.collect()
}

fn report(error: &Error, failures: &mut FailureLog) {
    // The store reports its own outage.
    if !matches!(error, Error::Store(StoreError::Unavailable { .. }))
        && let Some(FailureSummary { times, seconds }) = failures.record(Instant::now())
    {
        tracing::warn!(%error, times, seconds, "advancing a group failed, retrying");
    }
}
