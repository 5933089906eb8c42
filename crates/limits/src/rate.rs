//! A rate limit on one node: calls take its tokens, which are settled with the bucket in the store every interval.

use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use protocol::stored::rewrite;
use store::{self, Precondition, Store, retry_on_conflict};
use tokio::sync::Mutex;

use crate::bucket::{Bucket, Rate, TOKEN, Timeline};
use crate::error::Error;
use crate::local_tokens::LocalTokens;
use crate::record;

/// The decision of a limit about a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The call may run.
    Allowed,
    /// The rate limit is exhausted.
    Refused,
    /// This node has no token, but the bucket may have some: the next settlement decides.
    Unknown,
}

/// A rate that holds for all nodes together.
#[derive(Debug)]
pub(crate) struct RateLimit {
    key: String,
    rate: Rate,
    tokens: LocalTokens,
    interval: Duration,
    /// The bucket's balance at the last read; initially full.
    left: AtomicI64,
    /// Whether this node has received its initial tokens, from a settlement or the outage fallback.
    has_begun: AtomicBool,
    settling: Mutex<SettlementState>,
}

/// State used only during settlements.
#[derive(Debug, Default)]
struct SettlementState {
    timeline: Timeline,
    settled_at: Option<Duration>,
}

/// The values for rate limit response headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RateLimitStatus {
    /// The burst size.
    pub limit: NonZeroU32,
    /// This node's estimate of the remaining calls.
    pub remaining: u32,
    /// How long until the bucket is full again, in whole seconds.
    pub reset_seconds: u32,
}

impl RateLimit {
    /// Creates a limit backed by the store record `key` and settled at least every `interval`. The burst is raised to
    /// at least 1.25 intervals' worth of tokens. Until the first settlement, the node spends its share of one interval
    /// on credit.
    pub(crate) fn new(key: String, rate: Rate, interval: Duration, nodes: u32) -> Self {
        let rate = rate.with_burst_for(interval);
        Self {
            tokens: LocalTokens::with_credit(credit(rate, interval, nodes, rate.capacity())),
            left: AtomicI64::new(rate.capacity()),
            has_begun: AtomicBool::new(false),
            settling: Mutex::default(),
            key,
            rate,
            interval,
        }
    }

    /// Decides one call: no lock, no await, no store. If this node has no token, although the bucket had one when it was last
    /// read, the call may try again after a settlement.
    pub(crate) fn try_take(&self) -> Verdict {
        match self.tokens.try_take() {
            true => Verdict::Allowed,
            false if self.left.load(Ordering::Relaxed) >= TOKEN => Verdict::Unknown,
            false => Verdict::Refused,
        }
    }

    /// The values for the response headers.
    pub(crate) fn rate_limit_status(&self) -> RateLimitStatus {
        let available = self
            .tokens
            .held()
            .saturating_add(self.left.load(Ordering::Relaxed));
        let available = available.clamp(0, self.rate.capacity());
        let missing = self.rate.capacity() - available;
        RateLimitStatus {
            limit: self.rate.burst,
            remaining: u32::try_from(available / TOKEN).unwrap_or(u32::MAX),
            reset_seconds: rounded_up(self.rate.time_to_add(missing)),
        }
    }

    /// The minimum delay before a rejected call should retry.
    pub(crate) fn retry_after(&self) -> Duration {
        let owed = TOKEN - self.left.load(Ordering::Relaxed).min(0);
        self.rate.time_to_add(owed).max(self.interval)
    }

    /// Whether to settle early, because this node is running out while the bucket may still have tokens.
    pub(crate) fn is_low(&self) -> bool {
        self.tokens.is_low()
    }

    /// Reports spent tokens to the store and takes enough for the next interval at the current demand. Returns whether
    /// the limit is idle and can be dropped. `now` is a monotonic clock with any origin.
    ///
    /// # Errors
    /// Fails if the store is unreachable or the bucket is contended. The local balance never grows on failure.
    ///
    /// # Cancel safety
    /// Not safe: if dropped between the write and its response, returned tokens are counted twice.
    pub(crate) async fn settle(
        &self,
        store: &dyn Store,
        now: impl Fn() -> Duration,
        nodes: u32,
    ) -> Result<bool, Error> {
        let mut settling = self.settling.lock().await;
        let demand = self.tokens.take_demand();
        let wanted = self.expected(demand, settling.settled_at, now());
        retry_on_conflict!(&self.key, {
            let (mut bucket, entry) = self.read(store).await?;
            // Read the clock after the response, so that the bucket's time is never overestimated.
            let time = now();
            settling
                .timeline
                .observe(bucket.epoch, bucket.at_micros, time);
            bucket.refill(self.rate, settling.timeline.at(time));
            let change = bucket.exchange(
                self.rate,
                self.tokens.held(),
                wanted.min(self.rate.capacity()),
            );
            let is_at_rest = demand == 0 && bucket.left == self.rate.capacity();
            match self.write(store, entry.as_ref(), &bucket, is_at_rest).await {
                Ok(()) => {
                    self.has_begun.store(true, Ordering::Relaxed);
                    self.tokens.adjust(change);
                    settling.settled_at = Some(time);
                    self.left.store(bucket.left, Ordering::Relaxed);
                    self.tokens
                        .set_credit(credit(self.rate, self.interval, nodes, bucket.left));
                    return Ok(is_at_rest && self.tokens.held() == 0);
                }
                Err(store::Error::Precondition { .. }) => {}
                Err(error) => {
                    // The write may have succeeded. To stay within the limit, treat returned tokens as gone and
                    // requested tokens as not received.
                    self.tokens.adjust(change.min(0));
                    return Err(error.into());
                }
            }
        })
    }

    /// Refills this node's equal share of the rate during a store outage. `passed` is the time since the last call or
    /// settlement. A limit that was never settled starts with its share of a full bucket.
    pub(crate) fn continue_without_store(&self, passed: Duration, nodes: u32) {
        let nodes = i64::from(nodes.max(1));
        let part = (self.rate.capacity() / nodes).max(TOKEN);
        let more = if self.has_begun.swap(true, Ordering::Relaxed) {
            self.rate.added_in(micros(passed)) / nodes
        } else {
            part
        };
        self.tokens.set_credit(0);
        self.left.store(0, Ordering::Relaxed);
        self.tokens.add_up_to(more, part);
    }

    /// Estimates the next interval's demand. The projection is capped, so that a short burst does not hoard tokens that
    /// other nodes need.
    fn expected(&self, demand: i64, settled_at: Option<Duration>, now: Duration) -> i64 {
        let passed = settled_at
            .map_or(self.interval, |at| now.saturating_sub(at))
            .max(Duration::from_millis(1));
        let projected =
            i128::from(demand) * i128::from(micros(self.interval)) / i128::from(micros(passed));
        let part = self.rate.added_in(micros(self.interval));
        let projected = i64::try_from(projected).unwrap_or(i64::MAX);
        projected.min(part.max(demand)).min(self.rate.capacity())
    }

    async fn read(&self, store: &dyn Store) -> Result<(Bucket, Option<store::Entry>), Error> {
        Ok(match record::read(store, &self.key).await? {
            Some((bucket, entry)) => (bucket, Some(entry)),
            None => (Bucket::full(self.rate, rand::random()), None),
        })
    }

    /// Writes the bucket with compare-and-swap. Deletes the record if the bucket is full and idle.
    async fn write(
        &self,
        store: &dyn Store,
        before: Option<&store::Entry>,
        bucket: &Bucket,
        is_at_rest: bool,
    ) -> Result<(), store::Error> {
        let revision = before.map(|entry| entry.revision);
        let as_read = Some(revision.map_or(Precondition::Absent, Precondition::At));
        if is_at_rest {
            if revision.is_some() {
                store.delete(&self.key, as_read).await?;
            }
            return Ok(());
        }
        let value = rewrite(before.map_or(&[][..], |entry| &entry.value), bucket);
        store.put(&self.key, Bytes::from(value), as_read).await?;
        Ok(())
    }
}

/// The credit available until the next settlement: the node's share of the remaining tokens, capped at its share of one
/// interval. At least one token if one remains.
fn credit(rate: Rate, interval: Duration, nodes: u32, left: i64) -> i64 {
    let part = rate.added_in(micros(interval)).min(left) / i64::from(nodes.max(1));
    if left >= TOKEN { part.max(TOKEN) } else { 0 }
}

fn rounded_up(duration: Duration) -> u32 {
    let seconds = duration.as_secs() + u64::from(duration.subsec_nanos() > 0);
    u32::try_from(seconds).unwrap_or(u32::MAX)
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
