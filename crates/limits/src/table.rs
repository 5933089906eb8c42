//! The limits that this node applies now, each with a task that settles it with the store.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use config::settings::QuotasSettings;
use foldhash::fast::RandomState;
use parking_lot::RwLock;
use store::{Change, Follower, Store, WatchEvent};
use support::failure_log::{FailureLog, FailureSummary};
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::bucket::Rate;
use crate::concurrency::{ConcurrencyLimit, ExternalUsage, Permit};
use crate::error::Error;
use crate::rate::{RateLimit, RateLimitStatus, Verdict};
use crate::subject::{LimitExceeded, LimitKind, Subject};

mod jobs;

/// The prefix of the buckets.
const RATES_PREFIX: &str = "limits/rate/";

/// The prefix of the shares.
const SHARES_PREFIX: &str = "limits/at-once/";

/// How many limits are settled at the same time.
const SETTLEMENTS_MAX: usize = 32;

/// The minimum delay between settlements of one limit, which batches releases.
const SETTLE_PAUSE: Duration = Duration::from_millis(5);

/// The parameters of [`Limits::start`].
pub struct Args {
    /// The config store.
    pub store: Arc<dyn Store>,
    /// The `[quotas]` settings.
    pub settings: QuotasSettings,
    /// How many nodes there are, this one included.
    pub nodes: Arc<dyn Fn() -> u32 + Send + Sync>,
    /// Tracks background tasks.
    pub tracker: TaskTracker,
    /// Cancels background tasks.
    pub stop: CancellationToken,
}

/// All limits, as one node applies them; cheap to clone.
#[derive(Clone)]
pub struct Limits(Arc<Inner>);

struct Inner {
    args: Args,
    /// Identifies this process in the shares records.
    own_id: String,
    rates: Table<Subject, SettledRate>,
    concurrency: Table<(&'static str, Subject), ConcurrencyLimit>,
    begun: Instant,
    settling: Semaphore,
}

/// A rate limit, and the signals of its settlements.
struct SettledRate {
    /// The configured rate, before the burst is adjusted.
    rate: Rate,
    limit: RateLimit,
    settle_requested: Notify,
    settled: Notify,
}

impl SettledRate {
    /// Counts one call, if this node can decide it.
    fn take(&self, subject: &Subject) -> Result<Option<RateLimitStatus>, LimitExceeded> {
        let verdict = self.limit.try_take();
        if self.limit.is_low() || verdict == Verdict::Unknown {
            self.settle_requested.notify_one();
        }
        match verdict {
            Verdict::Allowed => Ok(Some(self.limit.rate_limit_status())),
            Verdict::Unknown => Ok(None),
            Verdict::Refused => Err(self.exceeded(subject)),
        }
    }

    fn exceeded(&self, subject: &Subject) -> LimitExceeded {
        LimitExceeded {
            rate_limit_status: Some(self.limit.rate_limit_status()),
            retry_after: self.limit.retry_after(),
            ..exceeded(subject, LimitKind::Rate(self.rate))
        }
    }
}

/// The active limits. Read on the warm path, so it uses a fast, randomly seeded hash.
struct Table<K, T>(RwLock<HashMap<K, Arc<T>, RandomState>>);

impl std::fmt::Debug for Args {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Args").finish_non_exhaustive()
    }
}

impl std::fmt::Debug for Limits {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Limits").finish_non_exhaustive()
    }
}

impl Limits {
    /// Starts to watch what other nodes need. Without configured limits, nothing else is read from the store.
    pub fn start(args: Args) -> Self {
        let tracker = args.tracker.clone();
        let stop = args.stop.clone();
        let limits = Self(Arc::new(Inner {
            args,
            own_id: format!("{:016x}", rand::random::<u64>()),
            rates: Table::default(),
            concurrency: Table::default(),
            begun: Instant::now(),
            settling: Semaphore::new(SETTLEMENTS_MAX),
        }));
        let following = limits.clone();
        let following = async move { following.follow_shares().await };
        tracker.spawn(stop.run_until_cancelled_owned(following));
        limits
    }

    /// Counts one call; `None` if only the next settlement can decide it.
    ///
    /// # Errors
    /// [`LimitExceeded`]; nothing was counted then.
    pub fn try_take(
        &self,
        subject: &Subject,
        rate: Rate,
    ) -> Result<Option<RateLimitStatus>, LimitExceeded> {
        let limit = self.rate_limit(subject, rate)?;
        limit.take(subject)
    }

    /// Counts one call. If this node cannot decide it, this waits for a settlement, at most `quotas.wait`.
    ///
    /// # Errors
    /// [`LimitExceeded`]; nothing was counted then.
    ///
    /// # Cancel safety
    /// A call that is dropped may have been counted.
    pub async fn take(
        &self,
        subject: &Subject,
        rate: Rate,
    ) -> Result<RateLimitStatus, LimitExceeded> {
        let limit = self.rate_limit(subject, rate)?;
        let until = Instant::now() + self.0.args.settings.wait;
        loop {
            let settled = limit.settled.notified();
            if let Some(rate_limit_status) = limit.take(subject)? {
                return Ok(rate_limit_status);
            }
            if timeout_at(until, settled).await.is_err() {
                return Err(limit.exceeded(subject));
            }
        }
    }

    /// Tries to acquire one of `max` permits. Returns `None` if this node's share is exhausted.
    ///
    /// # Errors
    /// [`LimitExceeded`] if this node already tracks the maximum number of limits.
    pub fn try_enter(&self, subject: &Subject, max: u32) -> Result<Option<Permit>, LimitExceeded> {
        if max == 0 {
            return Err(exceeded(subject, LimitKind::Concurrent(max)));
        }
        let limit = self.concurrency_limit(subject, LimitKind::Concurrent(max), max, || None)?;
        Ok(limit.try_enter(1))
    }

    /// Acquires one of `max` permits, waiting up to `quotas.wait` for one to be released.
    ///
    /// # Errors
    /// [`LimitExceeded`].
    ///
    /// # Cancel safety
    /// Safe: a dropped call holds no permit.
    pub async fn enter(&self, subject: &Subject, max: u32) -> Result<Permit, LimitExceeded> {
        let what = LimitKind::Concurrent(max);
        let limit = self.concurrency_limit(subject, what, max, || None)?;
        self.enter_one(&limit, subject, what, 1).await
    }

    /// Reserves queue capacity for `count` deliveries out of `max`. Hold the permit until they are enqueued. `queued`
    /// counts this node's existing deliveries.
    ///
    /// # Errors
    /// [`LimitExceeded`].
    pub async fn enqueue(
        &self,
        subject: &Subject,
        max: u32,
        count: u32,
        queued: impl FnOnce() -> ExternalUsage,
    ) -> Result<Permit, LimitExceeded> {
        let what = LimitKind::Queued(max);
        let limit = self.concurrency_limit(subject, what, max, || Some(queued()))?;
        self.enter_one(&limit, subject, what, count).await
    }

    async fn enter_one(
        &self,
        limit: &Arc<ConcurrencyLimit>,
        subject: &Subject,
        what: LimitKind,
        count: u32,
    ) -> Result<Permit, LimitExceeded> {
        if let Some(permit) = limit.try_enter(count) {
            return Ok(permit);
        }
        let settings = &self.0.args.settings;
        let until = Instant::now() + settings.wait;
        let entered = limit.enter(count, until, settings.waiting_max).await;
        entered.ok_or_else(|| exceeded(subject, what))
    }

    fn rate_limit(&self, subject: &Subject, rate: Rate) -> Result<Arc<SettledRate>, LimitExceeded> {
        let is_current = |limit: &SettledRate| limit.rate == rate;
        let existing = self.0.rates.get(subject);
        if let Some(limit) = existing.filter(|limit| is_current(limit)) {
            return Ok(limit);
        }
        let interval = self.0.args.settings.settle_interval;
        let key = format!("{RATES_PREFIX}{}", subject.key());
        let created = self
            .0
            .rates
            .make(subject, self.limits_max(), is_current, || SettledRate {
                rate,
                limit: RateLimit::new(key.clone(), rate, interval, (self.0.args.nodes)()),
                settle_requested: Notify::new(),
                settled: Notify::new(),
            });
        let (limit, is_new) = created.ok_or_else(|| exceeded(subject, LimitKind::Rate(rate)))?;
        if is_new {
            let limits = self.clone();
            let limit = Arc::clone(&limit);
            let subject = subject.clone();
            self.spawn(async move { limits.settle_rate(&subject, &key, &limit).await });
        }
        Ok(limit)
    }

    fn concurrency_limit(
        &self,
        subject: &Subject,
        what: LimitKind,
        max: u32,
        external_usage: impl FnOnce() -> Option<ExternalUsage>,
    ) -> Result<Arc<ConcurrencyLimit>, LimitExceeded> {
        let limit_key = (what.kind(), subject.clone());
        if let Some(limit) = self.0.concurrency.get(&limit_key) {
            limit.set_max(max);
            return Ok(limit);
        }
        let own_id = self.0.own_id.clone();
        let key = format!("{SHARES_PREFIX}{}/{}", what.kind(), subject.key());
        let created = self.0.concurrency.make(
            &limit_key,
            self.limits_max(),
            |_| true,
            || ConcurrencyLimit::new(key.clone(), own_id, max, external_usage()),
        );
        let (limit, is_new) = created.ok_or_else(|| exceeded(subject, what))?;
        if is_new {
            let limits = self.clone();
            let limit = Arc::clone(&limit);
            self.spawn(async move { limits.settle_shares(&limit_key, &key, &limit).await });
        }
        Ok(limit)
    }

    /// How many limits each table may have.
    fn limits_max(&self) -> usize {
        self.0.args.settings.limits_max
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let args = &self.0.args;
        let task = args.stop.clone().run_until_cancelled_owned(task);
        args.tracker.spawn(task);
    }

    /// Settles a rate until it is no longer used.
    async fn settle_rate(&self, subject: &Subject, key: &str, limit: &Arc<SettledRate>) {
        let args = &self.0.args;
        let mut ticks = self.settlement_ticks();
        let mut failures = SettlementFailures::default();
        let mut passed_since = Instant::now();
        while self.0.rates.has(subject, limit) {
            // After a failure, the next settlement waits for its interval.
            tokio::select! {
                _ = ticks.tick() => {}
                () = limit.settle_requested.notified(), if failures.is_succeeding() => {}
            }
            let nodes = (args.nodes)();
            let outcome = {
                // The semaphore is never closed.
                let _permit = self.0.settling.acquire().await;
                limit
                    .limit
                    .settle(&*args.store, || self.0.begun.elapsed(), nodes)
                    .await
            };
            let passed = std::mem::replace(&mut passed_since, Instant::now()).elapsed();
            match failures.record(key, outcome) {
                None => limit.limit.continue_without_store(passed, nodes),
                Some(true) if self.0.rates.forget(subject, limit) => return,
                Some(_) => {}
            }
            limit.settled.notify_waiters();
            sleep(SETTLE_PAUSE).await;
        }
    }

    /// Settles shares until they are no longer used.
    async fn settle_shares(
        &self,
        limit_key: &(&'static str, Subject),
        key: &str,
        limit: &Arc<ConcurrencyLimit>,
    ) {
        let args = &self.0.args;
        let lost_after = args.settings.lost_after;
        let mut ticks = self.settlement_ticks();
        let mut failures = SettlementFailures::default();
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                () = limit.settle_requested.notified(), if failures.is_succeeding() => {}
            }
            let outcome = {
                let _permit = self.0.settling.acquire().await;
                let now = || self.0.begun.elapsed();
                limit.settle(&*args.store, now, lost_after).await
            };
            let is_contended = matches!(outcome, Err(Error::Contended(_)));
            match failures.record(key, outcome) {
                // Do not fall back on contention. Other nodes still share the whole limit, so an equal split would
                // exceed it.
                None if is_contended => {}
                None => {
                    let now = self.0.begun.elapsed();
                    let nodes = (args.nodes)();
                    limit.continue_without_store(now, lost_after, nodes).await;
                }
                Some(true) if limit.is_idle() && self.0.concurrency.forget(limit_key, limit) => {
                    return;
                }
                Some(_) => {}
            }
            sleep(SETTLE_PAUSE).await;
        }
    }

    /// The ticks of settlements, with a random phase for each limit, so that they do not all come together.
    fn settlement_ticks(&self) -> tokio::time::Interval {
        let every = self.0.args.settings.settle_interval;
        let mut ticks = interval_at(Instant::now() + every.mul_f64(rand::random()), every);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks
    }

    /// The limit of a record of shares, if this node applies it.
    fn limit_of_record(&self, key: &str) -> Option<Arc<ConcurrencyLimit>> {
        let (kind, subject) = key.strip_prefix(SHARES_PREFIX)?.split_once('/')?;
        let kinds = [LimitKind::Concurrent(0), LimitKind::Queued(0)].map(|what| what.kind());
        let kind = kinds.into_iter().find(|known| *known == kind)?;
        self.0.concurrency.get(&(kind, Subject::of_key(subject)?))
    }

    /// Watches what other nodes hold and need.
    async fn follow_shares(&self) {
        let (_, mut follower) = Follower::start(&self.0.args.store, SHARES_PREFIX).await;
        loop {
            let events = follower.next().await.into_iter();
            let changes = events.flat_map(|event| match event {
                WatchEvent::Changes { changes, .. } => changes,
                WatchEvent::Reset(listing) => {
                    listing.entries.into_iter().map(Change::Put).collect()
                }
            });
            for change in changes {
                let Some(limit) = self.limit_of_record(change.key()) else {
                    continue;
                };
                match change {
                    Change::Put(entry) => limit.on_change(entry.revision, &entry.value),
                    Change::Deleted(_) if limit.is_idle() => {}
                    Change::Deleted(_) => limit.settle_requested.notify_one(),
                }
            }
        }
    }
}

/// The failures to settle one limit.
#[derive(Debug, Default)]
struct SettlementFailures {
    is_failing: bool,
    log: FailureLog,
}

impl SettlementFailures {
    fn is_succeeding(&self) -> bool {
        !self.is_failing
    }

    /// Records a settlement's outcome. Returns whether the limit is idle, or `None` on failure.
    fn record(&mut self, key: &str, outcome: Result<bool, Error>) -> Option<bool> {
        self.is_failing = outcome.is_err();
        match outcome {
            Ok(is_at_rest) => {
                self.log.reset(Instant::now());
                Some(is_at_rest)
            }
            Err(error) => {
                metrics::counter!("hearth_limits_settle_failures_total").increment(1);
                if let Some(FailureSummary { times, seconds }) = self.log.record(Instant::now()) {
                    tracing::warn!(
                        limit = key, %error, times, seconds,
                        "cannot settle a limit with the other nodes; this node applies its part of it"
                    );
                }
                None
            }
        }
    }
}

fn exceeded(subject: &Subject, what: LimitKind) -> LimitExceeded {
    metrics::counter!("hearth_limits_refused_total", "of" => subject.kind(), "limit" => what.kind())
        .increment(1);
    LimitExceeded {
        subject: subject.clone(),
        what,
        rate_limit_status: None,
        retry_after: Duration::from_secs(1),
    }
}

impl<K, T> Default for Table<K, T> {
    fn default() -> Self {
        Self(RwLock::default())
    }
}

impl<K: Clone + Eq + Hash, T> Table<K, T> {
    fn get(&self, key: &K) -> Option<Arc<T>> {
        let table = self.0.read();
        table.get(key).cloned()
    }

    /// Returns the existing item if usable, or inserts one, along with whether it is new. Returns `None` if the table
    /// is full.
    fn make(
        &self,
        key: &K,
        len_max: usize,
        is_usable: impl Fn(&T) -> bool,
        new: impl FnOnce() -> T,
    ) -> Option<(Arc<T>, bool)> {
        let mut table = self.0.write();
        match table.get(key) {
            Some(existing) if is_usable(existing) => return Some((Arc::clone(existing), false)),
            None if table.len() >= len_max => return None,
            _ => {}
        }
        let created = Arc::new(new());
        table.insert(key.clone(), Arc::clone(&created));
        Some((created, true))
    }

    fn has(&self, key: &K, item: &Arc<T>) -> bool {
        self.get(key).is_some_and(|found| Arc::ptr_eq(&found, item))
    }

    /// Removes an item if only the table and its task reference it. Returns whether it was removed.
    fn forget(&self, key: &K, item: &Arc<T>) -> bool {
        let mut table = self.0.write();
        let is_unused = Arc::strong_count(item) == 2;
        if is_unused {
            table.remove(key);
        }
        is_unused
    }
}

#[cfg(test)]
mod tests;
