//! A rate limit on one node: calls take its tokens, which are settled with the bucket in the store every interval.

use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use config::retry_on_conflict;
use config::store::{self, Precondition, Store};
use protocol::stored::rewrite;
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
    /// What the bucket had when this node last read it; full until then.
    left: AtomicI64,
    /// Whether this node has taken something from the bucket, or its part of a full one.
    has_begun: AtomicBool,
    settling: Mutex<SettlementState>,
}

/// What only a settlement needs.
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
    /// A limit whose bucket is the store's record `key`, which each node settles with at least every interval. A burst below what
    /// the rate adds in 1.25 intervals counts as that much. Until the first settlement, the node gives its part of an interval on
    /// credit, which it then owes the bucket.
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

    /// The status for the headers of an answer.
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

    /// How long a refused call has to wait at least.
    pub(crate) fn retry_after(&self) -> Duration {
        let owed = TOKEN - self.left.load(Ordering::Relaxed).min(0);
        self.rate.time_to_add(owed).max(self.interval)
    }

    /// Whether a settlement should not wait for the interval's end, as this node will run out before, although the bucket may
    /// have more.
    pub(crate) fn is_low(&self) -> bool {
        self.tokens.is_low()
    }

    /// Settles with the store what this node gave, and takes what it will need in the next interval at the current demand.
    /// Returns whether the limit is at rest, so that the node may forget it. `now` reads a monotonic clock of this node, whatever
    /// its zero.
    ///
    /// # Errors
    /// When the store cannot be reached, or when too many others changed the bucket meanwhile. The node then holds no more than it may.
    ///
    /// # Cancel safety
    /// Not safe: if it is dropped between the write and its answer, what was returned is held twice.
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
            // Read after the answer, so that this node never takes the bucket's time for later than it is.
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

    /// Adds this node's part of the rate for a time in which the store was unreachable. `passed` is the time since this was last
    /// called, or since the limit was last settled. A limit that was never settled starts with a full bucket, and so this node
    /// starts with its part of that.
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

    /// What the next interval will need. A burst of calls soon after a settlement does not make this node take more than an
    /// interval's part of the rate, which other nodes may need.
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

    /// Writes the bucket if it is still as it was read; a full one has no record.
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
