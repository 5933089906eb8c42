//! The token bucket shared by all nodes, and its logical clock.
//!
//! Node clocks may differ by seconds, so the bucket keeps its own time. A node that reads time `v` knows that it is at
//! least `v + d` once its monotonic clock has advanced by `d`, and writes that lower bound. The bucket's time therefore
//! never runs faster than real time, and a crash loses only the milliseconds that the node had not written yet.

use std::num::NonZeroU32;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// One token, in millionths. In this unit, a rate of N tokens per second adds exactly N per microsecond.
pub(crate) const TOKEN: i64 = 1_000_000;

/// A sustained rate and a burst size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate {
    /// Calls per second.
    pub per_second: NonZeroU32,
    /// The bucket's capacity, in calls.
    pub burst: NonZeroU32,
}

impl Rate {
    /// Raises the burst to at least 1.25 intervals' worth of tokens. A smaller bucket would overflow between
    /// settlements and never reach the rate.
    pub(crate) fn with_burst_for(self, interval: Duration) -> Self {
        let micros = interval.as_micros().saturating_mul(5) / 4;
        let spilled = u128::from(self.per_second.get())
            .saturating_mul(micros)
            .div_ceil(1_000_000);
        let least = u32::try_from(spilled).unwrap_or(u32::MAX);
        Self {
            burst: NonZeroU32::new(least).map_or(self.burst, |least| least.max(self.burst)),
            ..self
        }
    }

    pub(crate) fn capacity(self) -> i64 {
        i64::from(self.burst.get()) * TOKEN
    }

    /// How long it takes to add this amount.
    pub(crate) fn time_to_add(self, amount: i64) -> Duration {
        let micros = u64::try_from(amount).unwrap_or_default();
        Duration::from_micros(micros.div_ceil(self.per_second.get().into()))
    }

    /// The amount refilled in `micros`, capped at the bucket's capacity.
    pub(crate) fn added_in(self, micros: u64) -> i64 {
        let micros = i64::try_from(micros).unwrap_or(i64::MAX);
        i64::from(self.per_second.get())
            .saturating_mul(micros)
            .min(self.capacity())
    }
}

/// The record of a limit in the store. A limit without a record is full.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Bucket {
    /// Distinguishes this record from an earlier one, whose time is unrelated.
    pub(crate) epoch: u64,
    /// The bucket's logical time at which `left` was computed.
    pub(crate) at_micros: u64,
    /// The balance in millionths of a token. Negative if tokens were granted on credit.
    pub(crate) left: i64,
}

impl Bucket {
    pub(crate) fn full(rate: Rate, epoch: u64) -> Self {
        Self {
            epoch,
            at_micros: 0,
            left: rate.capacity(),
        }
    }

    pub(crate) fn refill(&mut self, rate: Rate, to_micros: u64) {
        let passed = to_micros.saturating_sub(self.at_micros);
        self.left = self
            .left
            .saturating_add(rate.added_in(passed))
            .min(rate.capacity());
        self.at_micros = self.at_micros.max(to_micros);
    }

    /// Returns a node's balance or debt to the bucket, then grants up to `wanted` in whole tokens. Returns the change
    /// in the node's balance.
    pub(crate) fn exchange(&mut self, rate: Rate, held: i64, wanted: i64) -> i64 {
        self.left = self.left.saturating_add(held).min(rate.capacity());
        let available = self.left.max(0) / TOKEN * TOKEN;
        let taken = wanted.min(available);
        self.left -= taken;
        taken - held
    }
}

/// One node's lower bound on a record's logical time.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Timeline {
    epoch: u64,
    /// The record's time when this node's clock was at zero.
    origin: i128,
}

impl Timeline {
    /// Updates the bound from a record. `now` must be read after the store's response arrived.
    pub(crate) fn observe(&mut self, epoch: u64, at_micros: u64, now: Duration) {
        // Round `now` up here and down in `at`. Otherwise the time would gain a microsecond each time it passes
        // between nodes.
        let origin = i128::from(at_micros) - rounded_down(now) - 1;
        let is_new = epoch != self.epoch;
        if is_new || origin > self.origin {
            *self = Self { epoch, origin };
        }
    }

    /// The latest time of the record that this node can prove.
    pub(crate) fn at(&self, now: Duration) -> u64 {
        u64::try_from((self.origin + rounded_down(now)).max(0)).unwrap_or(u64::MAX)
    }
}

fn rounded_down(now: Duration) -> i128 {
    i128::try_from(now.as_micros()).unwrap_or(i128::MAX / 2)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn rate(per_second: u32, burst: u32) -> Rate {
        Rate {
            per_second: NonZeroU32::new(per_second).unwrap(),
            burst: NonZeroU32::new(burst).unwrap(),
        }
    }

    /// A node of the test: how far its clock is off, and what it knows and holds.
    struct Node {
        ahead: Duration,
        timeline: Timeline,
        held: i64,
    }

    /// One node settles with the bucket.
    fn turn(node: &mut Node, bucket: &mut Bucket, rate: Rate, real: Duration, wanted: i64) {
        let now = real + node.ahead;
        node.timeline.observe(bucket.epoch, bucket.at_micros, now);
        bucket.refill(rate, node.timeline.at(now));
        node.held += bucket.exchange(rate, node.held, wanted * TOKEN);
    }

    proptest! {
        /// Regardless of clock skew, ordering and crashes, nodes never grant more than the burst plus the real-time
        /// refill.
        #[test]
        fn never_more_than_the_rate_allows(
            per_second in 1_u32..5_000,
            burst in 1_u32..5_000,
            ahead in prop::collection::vec(0_u64..10_000_000_000, 3),
            turns in prop::collection::vec((0_usize..3, 0_u64..400_000, 0_i64..2_000, 0_u8..10), 1..200),
        ) {
            let rate = rate(per_second, burst);
            let mut bucket = Bucket::full(rate, 1);
            let mut nodes: Vec<Node> = ahead
                .iter()
                .map(|nanos| Node { ahead: Duration::from_nanos(*nanos), timeline: Timeline::default(), held: 0 })
                .collect();
            let mut real = Duration::ZERO;
            let mut used = 0_i64;
            for (index, micros, wanted, fate) in turns {
                real += Duration::from_nanos(micros * 997);
                let node = &mut nodes[index];
                turn(node, &mut bucket, rate, real, wanted);
                match fate {
                    // The node crashes and is replaced by one with a different clock.
                    0 => *node = Node { ahead: Duration::from_secs(3), timeline: Timeline::default(), held: 0 },
                    // The node spends all or half of its tokens.
                    1..6 => { used += node.held.max(0); node.held = node.held.min(0); }
                    _ => { used += node.held.max(0) / 2; node.held -= node.held.max(0) / 2; }
                }
                let allowed = i128::from(rate.capacity())
                    + i128::from(per_second) * i128::try_from(real.as_micros()).unwrap();
                prop_assert!(i128::from(used) <= allowed, "{used} of {allowed}");
            }
        }

        /// A node whose clock is ahead dies: the others get the whole rate from then on, at once.
        #[test]
        fn death_of_fast_clock_node_starves_nobody(ahead in 1_u64..60, per_second in 10_u32..1_000) {
            let rate = rate(per_second, per_second);
            let mut bucket = Bucket::full(rate, 1);
            let mut fast = Node { ahead: Duration::from_secs(ahead), timeline: Timeline::default(), held: 0 };
            let mut slow = Node { ahead: Duration::ZERO, timeline: Timeline::default(), held: 0 };
            let all = i64::from(u32::MAX);
            turn(&mut fast, &mut bucket, rate, Duration::ZERO, all);
            // The other node first sees a bucket that is two seconds old; then it learns the time of the node that dies.
            let mut real = Duration::from_secs(2);
            slow.timeline.observe(bucket.epoch, bucket.at_micros, real);
            for _ in 0..8 {
                real += Duration::from_millis(250);
                turn(&mut fast, &mut bucket, rate, real, all);
                fast.held = 0;
            }
            let mut given = 0;
            for _ in 0..400 {
                real += Duration::from_millis(10);
                turn(&mut slow, &mut bucket, rate, real, all);
                given += slow.held;
                slow.held = 0;
            }
            // Four seconds' worth, but for the turn that only sees the bucket and a token that is not whole yet.
            prop_assert!(given >= i64::from(per_second) * TOKEN * 39 / 10 - TOKEN, "{given}");
        }
    }

    #[test]
    fn debt_is_repaid_before_tokens_are_given() {
        let rate = rate(10, 5);
        let mut bucket = Bucket::full(rate, 1);
        assert_eq!(bucket.exchange(rate, -8 * TOKEN, 4 * TOKEN), 8 * TOKEN);
        assert_eq!(bucket.left, -3 * TOKEN);
        bucket.refill(rate, 400_000);
        assert_eq!(bucket.exchange(rate, 0, 4 * TOKEN), TOKEN);
    }

    #[test]
    fn new_record_resets_the_timeline() {
        let mut timeline = Timeline::default();
        timeline.observe(1, 1_000_000_000, Duration::from_secs(1));
        let now = Duration::from_secs(2);
        timeline.observe(2, 0, now);
        assert_eq!(timeline.at(now), 0);
    }
}
